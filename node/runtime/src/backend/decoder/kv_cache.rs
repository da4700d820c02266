//! One buffer for the keys and values of all slots, and views of it for each run.
//!
//! Each layer has a buffer `[slots, heads, tokens, head size]`. Slot `r` alone and slots `0..n` are contiguous in it, so a run
//! for either gets a view, bound as what the model takes *and* as what it gives: the attention then appends in place. Memory
//! that no token has reached is reserved and takes no room.
//!
//! `unsafe` code: `ort` clones a borrowed tensor that is bound as an input, so the views are bound by ONNX Runtime's own
//! functions.

#![expect(
    unsafe_code,
    reason = "`ort` has no safe way to bind one piece of memory as an input and as an output"
)]

use std::{ffi::CString, io, slice};

use half::f16;
use memmap2::{MmapMut, MmapRaw};
use ort::{
    AsPointer, Error,
    memory::MemoryInfo,
    session::{IoBinding, Session},
    value::{DynValueRefMut, PrimitiveTensorElementType, Shape, TensorElementType, TensorRefMut},
};

use super::{CacheTensor, Layout, Resize};

/// Keys and values of all layers.
pub(super) struct KvCache {
    buffers: Vec<Buffer>,
    /// What all slots together may have.
    tokens: usize,
    layout: Layout,
}

/// Keys or values of one layer.
struct Buffer {
    tensor: CacheTensor,
    past: CString,
    present: CString,
    /// Pages of the system, which go back to it at once; the allocator would keep them.
    memory: MmapRaw,
}

impl Buffer {
    fn new(tensor: &CacheTensor, tokens: usize) -> io::Result<Self> {
        let memory = MmapMut::map_anon(tokens * tensor.token_bytes())?;
        // A huge page for the first token of each head would have a few short texts take the memory of all. A system that
        // refuses has none.
        #[cfg(target_os = "linux")]
        let _ = memory.advise(memmap2::Advice::NoHugePage);
        let name = |name: &str| CString::new(name).expect("ONNX Runtime gave the name as a C string");
        Ok(Self {
            past: name(&tensor.past),
            present: name(&tensor.present),
            tensor: tensor.clone(),
            memory: memory.into(),
        })
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: the pages are this process's alone and live as long as `self`. `&mut self` keeps runs away, which alone use
        // the views.
        unsafe { slice::from_raw_parts_mut(self.memory.as_mut_ptr(), self.memory.len()) }
    }

    /// Bytes of one token in one head.
    fn head_token_bytes(&self) -> usize {
        self.tensor.token_bytes() / self.tensor.heads
    }

    /// Where a head of a slot begins, in bytes.
    fn offset(&self, layout: Layout, slot: usize, head: usize) -> usize {
        (slot * self.tensor.heads + head) * layout.slot_tokens * self.head_token_bytes()
    }
}

/// What a run of certain slots reads and writes. Dropped before the cache that it was made of.
pub(super) struct Binding {
    pub(super) io: IoBinding,
    _views: Vec<DynValueRefMut<'static>>,
}

impl KvCache {
    /// Reserves the memory of so many tokens.
    pub(super) fn new(tensors: &[CacheTensor], tokens: usize, layout: Layout) -> io::Result<Self> {
        assert!(layout.slots * layout.slot_tokens <= tokens, "{layout:?} in {tokens} tokens");
        let buffers = tensors.iter().map(|tensor| Buffer::new(tensor, tokens)).collect::<io::Result<_>>()?;
        Ok(Self { buffers, tokens, layout })
    }

    pub(super) fn layout(&self) -> Layout {
        self.layout
    }

    /// Binds the cache of `count` slots from `first` on. The logits are made anew by each run.
    pub(super) fn bind(
        &self,
        session: &Session,
        logits: &str,
        first: usize,
        count: usize,
    ) -> ort::Result<Binding> {
        assert!(first + count <= self.layout.slots, "rows {first} and {count} more, of {:?}", self.layout);
        let mut io = session.create_binding()?;
        // `ort` gives the outputs the names that it knows, in their order: its own must come first.
        io.bind_output_to_device(logits, &MemoryInfo::default())?;
        let mut views = Vec::with_capacity(self.buffers.len());
        for buffer in &self.buffers {
            let view = match buffer.tensor.element {
                TensorElementType::Float16 => self.view::<f16>(buffer, first, count)?,
                _ => self.view::<f32>(buffer, first, count)?,
            };
            // So that `ort` knows of it: it counts what comes back.
            io.bind_output_to_device(buffer.tensor.present.as_str(), &MemoryInfo::default())?;
            let binding = io.ptr_mut();
            // SAFETY: binding, names and view live, and the view stays as long as the binding.
            unsafe {
                let api = ort::api();
                Error::result_from_status((api.BindInput)(binding, buffer.past.as_ptr(), view.ptr()))?;
                Error::result_from_status((api.BindOutput)(binding, buffer.present.as_ptr(), view.ptr()))?;
            }
            views.push(view);
        }
        Ok(Binding { io, _views: views })
    }

    fn view<T: PrimitiveTensorElementType + std::fmt::Debug + 'static>(
        &self,
        buffer: &Buffer,
        first: usize,
        count: usize,
    ) -> ort::Result<DynValueRefMut<'static>> {
        let CacheTensor { heads, head_size, .. } = buffer.tensor;
        let shape = [count, heads, self.layout.slot_tokens, head_size]
            .map(|dim| i64::try_from(dim).unwrap_or(i64::MAX));
        let offset = buffer.offset(self.layout, first, 0);
        // SAFETY: `bind` has checked that the slots lie in the buffer, which outlives every binding.
        let view = unsafe {
            let start = buffer.memory.as_mut_ptr().add(offset);
            TensorRefMut::<T>::from_raw(MemoryInfo::default(), start.cast(), Shape::new(shape))?
        };
        Ok(view.into_dyn())
    }

    /// Lets the first `tokens` tokens of two slots change places.
    pub(super) fn swap(&mut self, one: usize, other: usize, tokens: usize) {
        let layout = self.layout;
        assert!(
            one.max(other) < layout.slots && tokens <= layout.slot_tokens,
            "{one} and {other}, {tokens} tokens"
        );
        if one == other {
            return;
        }
        for buffer in &mut self.buffers {
            let used = tokens * buffer.head_token_bytes();
            for head in 0..buffer.tensor.heads {
                let [first, second] =
                    [one.min(other), one.max(other)].map(|slot| buffer.offset(layout, slot, head));
                let (before, behind) = buffer.bytes_mut().split_at_mut(second);
                before[first..first + used].swap_with_slice(&mut behind[..used]);
            }
        }
    }

    /// Moves what is kept to its place in another layout, within the same memory. Earlier bindings are of the wrong shape.
    pub(super) fn resize(&mut self, Resize { layout, kept }: &Resize) {
        assert!(layout.slots * layout.slot_tokens <= self.tokens, "{layout:?} in {} tokens", self.tokens);
        for buffer in &mut self.buffers {
            let mut moves = Vec::with_capacity(kept.len() * buffer.tensor.heads);
            for (slot, kept) in kept.iter().enumerate() {
                for head in 0..buffer.tensor.heads {
                    let from = buffer.offset(self.layout, kept.slot, head);
                    let used = kept.tokens * buffer.head_token_bytes();
                    moves.push((from..from + used, buffer.offset(*layout, slot, head)));
                }
            }
            // The heads keep their order, so in this one none is overwritten before it has moved.
            let down = moves.iter().filter(|(from, to)| *to < from.start);
            let up = moves.iter().rev().filter(|(from, to)| from.start < *to);
            for (from, to) in down.chain(up) {
                buffer.bytes_mut().copy_within(from.clone(), *to);
            }
        }
        self.layout = *layout;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{
        super::{CachedPrefix, Capacity},
        *,
    };

    const HEADS: usize = 3;
    const CAPACITY: Capacity = Capacity { slots: 6, context: 60, tokens: 60 };

    /// The first tokens of a head, of four bytes each.
    fn head(cache: &mut KvCache, slot: usize, head: usize, tokens: usize) -> &mut [u32] {
        let at = cache.buffers[0].offset(cache.layout, slot, head);
        bytemuck::cast_slice_mut(&mut cache.buffers[0].bytes_mut()[at..at + 4 * tokens])
    }

    fn marks(slot: usize, head: usize, tokens: usize) -> Vec<u32> {
        (0..tokens).map(|token| u32::try_from(slot * 10_000 + head * 100 + token).unwrap()).collect()
    }

    proptest! {
        #[test]
        fn what_is_kept_is_the_same_in_every_other_layout(
            longest in [1..=60_usize, 1..=60],
            lengths in proptest::collection::vec(proptest::option::of(0..=60_usize), 6),
        ) {
            let [before, layout] = longest.map(|longest| CAPACITY.layout(longest));
            let (past, present) = ("past".to_owned(), "present".to_owned());
            let tensor = CacheTensor { past, present, heads: HEADS, head_size: 1, element: TensorElementType::Float32 };
            let mut cache = KvCache::new(&[tensor], CAPACITY.tokens, before).unwrap();
            for (slot, at) in (0..before.slots).flat_map(|slot| (0..HEADS).map(move |at| (slot, at))) {
                head(&mut cache, slot, at, before.slot_tokens).copy_from_slice(&marks(slot, at, before.slot_tokens));
            }
            let longest = before.slot_tokens.min(layout.slot_tokens);
            let kept = (0..before.slots).filter_map(|slot| Some(CachedPrefix { slot, tokens: lengths[slot]?.min(longest) }));
            let kept: Vec<_> = kept.take(layout.slots).collect();

            cache.resize(&Resize { layout, kept: kept.clone() });
            for (now, CachedPrefix { slot, tokens }) in kept.into_iter().enumerate() {
                for at in 0..HEADS {
                    prop_assert_eq!(head(&mut cache, now, at, tokens).to_vec(), marks(slot, at, tokens));
                }
            }
        }
    }
}
