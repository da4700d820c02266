//! Decides which request runs next, and in which slot of the KV cache.
//!
//! ```text
//!   waiting ──admit─> prefill: its prompt, chunk by chunk ──> decode: a token in each step ──> free, prefix kept
//!      ^────────────── paused: it outgrew its reservation, and there is no room ──┘
//! ```
//!
//! Pure state. Decoding slots are always the first ones, so that one run covers them all, and slots are swapped to keep
//! it so. A prompt is prefilled in chunks between two steps. The chunks are small while other requests decode, so that
//! those do not stall. A free slot keeps its tokens until it is needed, so the next turn of a conversation prefills
//! only what is new.
//!
//! Requests are admitted by the tokens that they reserve, which [`growth`] decides: the cache is divided into as many
//! slots as the largest reservation allows.

mod growth;

use std::{cmp::Reverse, mem, time::Duration};

use lineside_node_runtime::backend::{CachedPrefix, Capacity, DecodeInput, Layout, Resize};
use lineside_wire::CallPriority;

pub(crate) use growth::Growth;

/// The longest stall that a prefill chunk may cause in other generations.
const STALL_MAX: Duration = Duration::from_millis(150);

/// The tokens in a chunk while other requests decode: the minimum, and the size before the first measurement.
const CHUNK_MIN: usize = 8;
const CHUNK_FIRST: usize = 32;

/// The tokens in a chunk while no request decodes. Larger chunks are no faster, and each token has logits for the whole
/// vocabulary.
const CHUNK_MAX: usize = 128;

/// While a line runs, the chunk size is divided by this, since a chunk must fit between two parts.
const LINE_CHUNK_DIVISOR: usize = 4;

/// The minimum number of tokens in a prefill run. ONNX Runtime uses a different attention kernel for a single token,
/// which rounds differently. A completion would then depend on how its prompt was chunked, and so on the other callers.
const PREFILL_MIN: usize = 2;

/// One in this many chunks goes to the oldest prompt. The others go to the prompt with the fewest tokens left.
const OLDEST_CHUNK_PERIOD: u64 = 4;

/// The scheduler's limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    pub(crate) cache: Capacity,
    /// The maximum number of queued requests.
    pub(crate) waiting: usize,
}

/// The parts of a request that matter for scheduling.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SlotRequest {
    pub(crate) id: u64,
    /// The prompt, which is not empty.
    pub(crate) prompt: Vec<u32>,
    /// The completion's token limit, of which only a part is reserved at first.
    pub(crate) completion_max: usize,
    pub(crate) caller: u64,
    pub(crate) priority: CallPriority,
}

impl SlotRequest {
    /// Returns the maximum number of tokens that the request can reach.
    fn tokens(&self) -> usize {
        self.prompt.len() + self.completion_max
    }
}

/// The part of a prompt to prefill next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Chunk {
    pub(crate) id: u64,
    pub(crate) slot: usize,
    /// The number of tokens that the slot already holds.
    pub(crate) past: usize,
    pub(crate) tokens: Vec<u32>,
    /// Whether the chunk ends the prompt, so that decoding starts after it.
    pub(crate) is_last: bool,
}

/// A swap of two slots, the longer of which holds `tokens` tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Swap {
    pub(crate) one: usize,
    pub(crate) other: usize,
    pub(crate) tokens: usize,
}

/// The scheduling state of a model's requests.
#[derive(Debug)]
pub(crate) struct Schedule {
    limits: Limits,
    waiting: Vec<Waiting>,
    layout: Layout,
    /// One entry for each slot of the layout.
    slots: Vec<Slot>,
    /// The number of decoding slots, which are the first ones.
    decoding: usize,
    /// The tokens in a chunk while other requests decode.
    chunk: usize,
    /// Whether an inspection may begin during a chunk.
    expects_part: bool,
    /// The number of admissions so far.
    admissions: u64,
    /// The number of chunks so far.
    chunks: u64,
}

/// A request without a slot.
#[derive(Debug)]
struct Waiting {
    slot_request: SlotRequest,
    /// The tokens that the request's slot must be able to hold.
    reserved: usize,
    /// The request's state before it paused, if it did.
    paused: Option<Request>,
}

/// A slot of the KV cache.
#[derive(Debug, Default)]
struct Slot {
    /// The prompt and the completion.
    tokens: Vec<u32>,
    /// How many of the tokens are in the KV cache.
    cached: usize,
    /// The request that occupies the slot. With `None`, the slot keeps its tokens for a conversation's next turn.
    request: Option<Request>,
    /// The sequence number of the slot's last admission.
    admitted_at: u64,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    id: u64,
    caller: u64,
    /// The maximum number of tokens that the request can reach.
    tokens_max: usize,
    /// The tokens that every layout must be able to hold while the request runs.
    reserved: usize,
    /// The prompt tokens that were reused from an earlier request.
    reused: usize,
    was_paused: bool,
}

impl Slot {
    /// Returns how many leading tokens of `prompt` the slot holds. The prompt's last tokens are always prefilled, since
    /// their logits start the completion.
    fn common_prefix(&self, prompt: &[u32]) -> usize {
        let pairs =
            self.tokens[..self.cached].iter().zip(&prompt[..prompt.len().saturating_sub(PREFILL_MIN)]);
        pairs.take_while(|(cached, wanted)| cached == wanted).count()
    }
}

impl Schedule {
    pub(crate) fn new(limits: Limits) -> Self {
        let layout = limits.cache.usual();
        let slots = (0..layout.slots).map(|_| Slot::default()).collect();
        Self {
            limits,
            waiting: Vec::new(),
            layout,
            slots,
            decoding: 0,
            chunk: CHUNK_FIRST,
            expects_part: false,
            admissions: 0,
            chunks: 0,
        }
    }

    /// Queues a request.
    ///
    /// # Errors
    /// The queue is full. Each priority of clients has places of its own, so none can lock out another.
    pub(crate) fn offer(&mut self, slot_request: SlotRequest) -> Result<(), SlotRequest> {
        let is_alike = |other: &&Waiting| other.slot_request.priority.client == slot_request.priority.client;
        if self.waiting.iter().filter(is_alike).count() >= self.limits.waiting {
            return Err(slot_request);
        }
        let reserved = slot_request.first_reservation(self.limits.cache);
        self.waiting.push(Waiting { slot_request, reserved, paused: None });
        Ok(())
    }

    /// Returns whether no request is queued or running.
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.slots.iter().all(|slot| slot.request.is_none())
    }

    /// Returns how many of a request's prompt tokens were reused from an earlier request.
    pub(crate) fn reused_tokens(&self, id: u64) -> usize {
        self.find(id).and_then(|slot| self.slots[slot].request).map_or(0, |request| request.reused)
    }

    /// Changes the layout for the next queued request, if it needs another one and the running requests allow it.
    #[must_use]
    pub(crate) fn resize_for_next(&mut self) -> Option<Resize> {
        let next = &self.waiting[self.next_in_turn()?];
        let needed = self.running().map(|request| request.reserved).fold(next.reserved, usize::max);
        // The prefixes in free slots are truncated only if their length leaves too few slots.
        let with_prefixes = self.slots.iter().map(|slot| slot.cached).fold(needed, usize::max);
        let mut layouts =
            [with_prefixes, needed].into_iter().map(|longest| self.limits.cache.layout(longest));
        let layout = layouts.find(|layout| self.running().count() < layout.slots)?;
        (layout != self.layout).then(|| self.resize(layout))
    }

    /// Changes to a layout that fits all running requests. Of the free slots, the next request's prefix is kept first.
    fn resize(&mut self, layout: Layout) -> Resize {
        let continued =
            self.next_in_turn().and_then(|next| self.slot_for(&self.waiting[next].slot_request.prompt));
        let continued = continued.filter(|at| self.slots[*at].cached > 0);
        let mut slots: Vec<(usize, Slot)> = mem::take(&mut self.slots).into_iter().enumerate().collect();
        slots.sort_by_key(|(at, slot)| {
            Reverse((slot.request.is_some(), Some(*at) == continued, slot.admitted_at))
        });
        slots.truncate(layout.slots);
        // Restore the order, so that the decoding slots stay first.
        slots.sort_by_key(|(at, _)| *at);
        slots.iter_mut().for_each(|(_, slot)| slot.cached = slot.cached.min(layout.slot_tokens));
        let kept = slots.iter().map(|(at, slot)| CachedPrefix { slot: *at, tokens: slot.cached }).collect();
        self.slots.extend(slots.into_iter().map(|(_, slot)| slot));
        self.slots.resize_with(layout.slots, Slot::default);
        self.layout = layout;
        Resize { layout, kept }
    }

    pub(crate) const fn expect_part(&mut self, is_expected: bool) {
        self.expects_part = is_expected;
    }

    /// Admits the requests that fit, and returns the next chunk to prefill, if any.
    pub(crate) fn next_chunk(&mut self) -> Option<Chunk> {
        while self.admit() {}
        let prefilling =
            self.slots.iter().enumerate().skip(self.decoding).filter(|(_, slot)| slot.request.is_some());
        self.chunks += 1;
        let slot = if self.chunks.is_multiple_of(OLDEST_CHUNK_PERIOD) {
            prefilling.min_by_key(|(_, slot)| slot.admitted_at)
        } else {
            prefilling.min_by_key(|(_, slot)| (slot.tokens.len() - slot.cached, slot.admitted_at))
        };
        let (at, slot) = slot?;
        let size = match self.decoding {
            _ if self.expects_part => (self.chunk / LINE_CHUNK_DIVISOR).max(CHUNK_MIN),
            0 => CHUNK_MAX,
            _ => self.chunk,
        };
        let all = slot.tokens.len();
        let end = if all <= slot.cached + size { all } else { (slot.cached + size).min(all - PREFILL_MIN) };
        Some(Chunk {
            id: slot.request?.id,
            slot: at,
            past: slot.cached,
            tokens: slot.tokens[slot.cached..end].to_vec(),
            is_last: end == all,
        })
    }

    /// Records that a chunk was prefilled, and how long that took.
    pub(crate) fn record_prefill(&mut self, chunk: &Chunk, took: Duration) {
        let count = chunk.tokens.len();
        self.slots[chunk.slot].cached += count;
        // Small chunks take longer per token, so they do not predict larger ones.
        if count >= CHUNK_MIN {
            let per_token = took.as_secs_f64() / count as f64;
            let fitting = STALL_MAX.as_secs_f64() / per_token.max(1e-6);
            let measured = (fitting as usize).clamp(CHUNK_MIN, CHUNK_MAX);
            // Shrink at once but grow slowly: callers notice a stall that is too long, but not one that is shorter than
            // necessary.
            self.chunk = measured.min((self.chunk * 3 + measured).div_ceil(4));
        }
    }

    /// Records a completion's first token, which follows the last chunk, and moves its slot among the decoding ones.
    #[must_use]
    pub(crate) fn start_decoding(&mut self, id: u64, token: u32) -> Option<Swap> {
        let slot = self.find(id)?;
        self.slots[slot].tokens.push(token);
        self.decoding += 1;
        self.swap(slot, self.decoding - 1)
    }

    /// Returns each decoding request's ID and its input for the next step.
    pub(crate) fn step(&self) -> Vec<(u64, DecodeInput)> {
        let next = |slot: &Slot| {
            Some((slot.request?.id, DecodeInput { token: *slot.tokens.last()?, past: slot.cached }))
        };
        self.slots[..self.decoding].iter().filter_map(next).collect()
    }

    /// Records that a step has run for all decoding slots.
    pub(crate) fn record_step(&mut self) {
        self.slots[..self.decoding].iter_mut().for_each(|slot| slot.cached += 1);
    }

    /// Appends the next token of a completion.
    pub(crate) fn push_token(&mut self, id: u64, token: u32) {
        if let Some(slot) = self.find(id) {
            self.slots[slot].tokens.push(token);
        }
    }

    /// Removes a request, whether it is queued or running, and frees its slot.
    #[must_use]
    pub(crate) fn end(&mut self, id: u64) -> Option<Swap> {
        self.waiting.retain(|waiting| waiting.slot_request.id != id);
        let slot = self.find(id)?;
        self.slots[slot].request = None;
        if slot >= self.decoding {
            return None;
        }
        self.decoding -= 1;
        self.swap(slot, self.decoding)
    }

    /// Discards the prefixes in free slots, which a failed run may have corrupted.
    pub(crate) fn clear_prefixes(&mut self) {
        self.slots.iter_mut().filter(|slot| slot.request.is_none()).for_each(|slot| slot.cached = 0);
    }

    /// Returns whether any slot has tokens in the KV cache.
    pub(crate) fn has_cached_tokens(&self) -> bool {
        self.slots.iter().any(|slot| slot.cached > 0)
    }

    fn find(&self, id: u64) -> Option<usize> {
        self.slots.iter().position(|slot| slot.request.is_some_and(|request| request.id == id))
    }

    fn swap(&mut self, one: usize, other: usize) -> Option<Swap> {
        if one == other {
            return None;
        }
        self.slots.swap(one, other);
        let tokens = self.slots[one].cached.max(self.slots[other].cached);
        (tokens > 0).then_some(Swap { one, other, tokens })
    }

    fn running(&self) -> impl Iterator<Item = Request> {
        self.slots.iter().filter_map(|slot| slot.request)
    }

    /// Returns the index of the queued request that is next.
    fn next_in_turn(&self) -> Option<usize> {
        // Paused requests resume in order, before any priority: their callers have a part of the response.
        let paused = self.waiting.iter().position(|waiting| waiting.paused.is_some());
        let turn = |(at, Waiting { slot_request, .. }): &(usize, &Waiting)| {
            let of_caller = self.running().filter(|request| request.caller == slot_request.caller).count();
            (slot_request.priority.lowered().at_turn(self.admissions as u32), of_caller, *at)
        };
        paused.or_else(|| self.waiting.iter().enumerate().min_by_key(turn).map(|(at, _)| at))
    }

    /// Admits the next request to a slot. Returns `false` if there is no request, or no capacity for it.
    fn admit(&mut self) -> bool {
        let Some(at) = self.next_in_turn() else { return false };
        let next = &self.waiting[at];
        // No request may overtake one that waits for longer slots, which would otherwise starve.
        let fits = next.reserved <= self.layout.slot_tokens;
        let Some(slot) = self.slot_for(&next.slot_request.prompt).filter(|_| fits) else { return false };
        let Waiting { slot_request, reserved, paused } = self.waiting.remove(at);
        let reused = self.slots[slot].common_prefix(&slot_request.prompt);
        let request = Request {
            id: slot_request.id,
            caller: slot_request.caller,
            tokens_max: slot_request.tokens(),
            reserved,
            reused: paused.map_or(reused, |paused| paused.reused),
            was_paused: paused.is_some(),
        };
        self.admissions += 1;
        self.slots[slot] = Slot {
            tokens: slot_request.prompt,
            cached: reused,
            request: Some(request),
            admitted_at: self.admissions,
        };
        true
    }

    /// Returns the free slot that holds the longest prefix of a prompt, or else the least recently used one.
    fn slot_for(&self, prompt: &[u32]) -> Option<usize> {
        let free = || self.slots.iter().enumerate().filter(|(_, slot)| slot.request.is_none());
        // A short common prefix, such as a greeting, is not worth evicting another caller's long conversation.
        let continued =
            free().filter(|(_, slot)| slot.cached > 0 && slot.common_prefix(prompt) * 2 >= slot.cached);
        let continued = continued.max_by_key(|(_, slot)| slot.common_prefix(prompt));
        let slot = continued.or_else(|| free().min_by_key(|(_, slot)| (slot.cached > 0, slot.admitted_at)));
        slot.map(|(at, _)| at)
    }
}

#[cfg(test)]
mod tests;
