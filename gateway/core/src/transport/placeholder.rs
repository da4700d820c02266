//! Stands in for the bytes of a body that have not arrived, so that its usual decoder can lay out the payload. Pure.

use std::{ops::Range, sync::LazyLock};

use bytes::Bytes;
use lineside_wire::{Limits, PayloadBuilder};
use memmap2::MmapMut;

/// The mapping behind all placeholders, as long as the largest payload. It is never accessed, so it takes address space
/// but no memory.
static BODY: LazyLock<Bytes> = LazyLock::new(|| {
    // An allocator might write the zeros. Without the mapping, every request is buffered.
    MmapMut::map_anon(Limits::default().payload_bytes_max as usize).map(Bytes::from_owner).unwrap_or_default()
});

/// Returns the placeholder for a range of a body, unless that is too long. It may be sliced, but not copied.
pub fn placeholder(range: Range<usize>) -> Option<Bytes> {
    BODY.get(range).map(|bytes| BODY.slice_ref(bytes))
}

/// Returns where in its body a placeholder begins, or `None` for real bytes.
pub fn offset_of(bytes: &[u8]) -> Option<usize> {
    bytes.as_ptr().addr().checked_sub(BODY.as_ptr().addr()).filter(|offset| *offset < BODY.len())
}

/// The chunks of a payload, of which some are placeholders.
pub(crate) struct Layout(Vec<Bytes>);

impl Layout {
    /// Returns `None` unless the payload has all `expected` bytes of its placeholder. A copy would be sent as zeros.
    pub(crate) fn of(payload: PayloadBuilder, expected: usize) -> Option<Self> {
        let chunks = payload.into_chunks();
        let found: usize = chunks.iter().filter(|chunk| offset_of(chunk).is_some()).map(Bytes::len).sum();
        (found == expected).then_some(Self(chunks))
    }

    /// Returns how many of the payload's first bytes are known, given the `received` start of the body.
    pub(crate) fn available(&self, received: &[u8]) -> usize {
        self.known(received).map(<[u8]>::len).sum()
    }

    /// Copies a range of the available bytes. The body's buffer still grows, so it cannot be shared.
    pub(crate) fn copy(&self, range: Range<usize>, received: &[u8]) -> Bytes {
        let (mut copy, mut start) = (Vec::with_capacity(range.len()), 0);
        for chunk in self.known(received) {
            let within = |at: usize| at.saturating_sub(start).min(chunk.len());
            copy.extend_from_slice(&chunk[within(range.start)..within(range.end)]);
            start += chunk.len();
        }
        copy.into()
    }

    /// Returns the real bytes of each chunk, up to the first that is incomplete.
    fn known<'a>(&'a self, received: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        self.0.iter().scan(true, move |is_complete, chunk| {
            let from =
                offset_of(chunk).map_or(&chunk[..], |offset| received.get(offset..).unwrap_or_default());
            std::mem::replace(is_complete, chunk.len() <= from.len())
                .then(|| &from[..from.len().min(chunk.len())])
        })
    }
}

#[cfg(test)]
mod tests {
    use lineside_testing::seeds;
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn the_available_bytes_are_always_the_start_of_the_real_payload() {
        for seed in seeds(200) {
            let mut rng = StdRng::seed_from_u64(seed);
            let body: Bytes = (0..300).map(|_| rng.random_range(1..=255)).collect();
            let (mut real, mut predicted, mut at) = (PayloadBuilder::new(), PayloadBuilder::new(), 20);
            while at < body.len() {
                let range = at..rng.random_range(at..=body.len());
                real.push(body.slice(range.clone()));
                let is_json = rng.random_bool(0.3);
                at = if is_json { at } else { range.end };
                predicted.push(if is_json { body.slice(range) } else { placeholder(range).unwrap() });
            }
            let (layout, real) = (Layout::of(predicted, 280).unwrap(), real.into_chunks().concat());
            for received in (0..=body.len()).map(|length| &body[..length]) {
                let end = layout.available(received);
                assert_eq!(end == real.len(), received == body, "{seed}");
                let start = rng.random_range(0..=end);
                assert_eq!(layout.copy(start..end, received), real[start..end], "{seed}");
            }
        }
    }

    #[test]
    fn a_copied_or_oversized_placeholder_has_no_layout() {
        let mut payload = PayloadBuilder::new();
        payload.push(placeholder(0..100).unwrap().to_vec().into());
        assert!(Layout::of(payload, 100).is_none() && placeholder(0..usize::MAX).is_none());
    }
}
