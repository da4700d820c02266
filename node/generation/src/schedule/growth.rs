//! Reserves the KV cache as generations grow: `max_tokens` is an upper bound that most never reach.
//!
//! A request first reserves the default share. When it has filled its reservation, that doubles, as far as longer slots
//! leave room for all running requests. If they do not, the request that outgrew its reservation pauses: it returns to
//! the queue with its tokens as its prompt, and resumes with twice the reservation. Its slot keeps the prefix unless
//! the space is needed meanwhile.
//!
//! - A reservation is never taken away, so a request that stays within its first one never pauses.
//! - Paused requests resume in order, before any new one starts. The running ones end or pause in turn, and a lone request has
//!   room for the whole context, so every pause ends.
//! - Each pause doubles the reservation, so all repeated prefills of a request are less than twice its final length.

use lineside_node_runtime::backend::{Capacity, Resize};

use super::{Schedule, SlotRequest, Swap, Waiting};

/// A prompt that nearly fills the default share, or exceeds it, reserves this fraction of a share for its completion.
const HEADROOM_DIVISOR: usize = 4;

/// A reservation grows by at least this fraction: each new layout moves the whole cache. From eight slots to seven is enough.
const GROWTH_MIN_DIVISOR: usize = 8;

/// A larger reservation, and what the decoder has to do for it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Growth {
    pub(crate) id: u64,
    /// The number of slots that the new reservation displaces.
    pub(crate) displaced: usize,
    /// Present if the slots become longer.
    pub(crate) resize: Option<Resize>,
    /// Present if the request pauses, and its slot must move out of the decoding ones.
    pub(crate) swap: Option<Swap>,
}

impl SlotRequest {
    /// Returns the number of slots that the request's first reservation displaces.
    pub(crate) fn displaced(&self, cache: Capacity) -> usize {
        displaced(cache, self.first_reservation(cache))
    }

    pub(super) fn first_reservation(&self, cache: Capacity) -> usize {
        let share = cache.usual().slot_tokens;
        (self.prompt.len() + share.div_ceil(HEADROOM_DIVISOR)).max(share).min(self.tokens())
    }
}

impl Schedule {
    /// Grows or pauses one request whose next token exceeds its reservation. Call it after each step until it returns `None`.
    #[must_use]
    pub(crate) fn grow(&mut self) -> Option<Growth> {
        let (at, mut request) = self.slots[..self.decoding].iter().enumerate().find_map(|(at, slot)| {
            let request = slot.request?;
            (request.reserved < slot.tokens.len().min(request.tokens_max)).then_some((at, request))
        })?;
        let (id, cache) = (request.id, self.limits.cache);
        let doubled = (2 * request.reserved).min(request.tokens_max);
        let least = (request.reserved + request.reserved.div_ceil(GROWTH_MIN_DIVISOR)).min(doubled);
        let slot_tokens_max = cache.tokens / self.running().count();
        if slot_tokens_max < least {
            let prompt = self.slots[at].tokens.clone();
            let completion_max = request.tokens_max - prompt.len();
            let slot_request =
                SlotRequest { id, prompt, completion_max, caller: request.caller, priority: 0.into() };
            let swap = self.end(id);
            self.waiting.push(Waiting { slot_request, reserved: doubled, paused: Some(request) });
            return Some(Growth { id, displaced: displaced(cache, doubled), resize: None, swap });
        }
        request.reserved = doubled.min(slot_tokens_max);
        self.slots[at].request = Some(request);
        let is_too_short = self.layout.slot_tokens < request.reserved;
        let resize = is_too_short.then(|| self.resize(cache.layout(request.reserved)));
        Some(Growth { id, displaced: displaced(cache, request.reserved), resize, swap: None })
    }

    /// Returns the requests that have begun their completion and now wait for space in the KV cache, or prefill it
    /// again.
    pub(crate) fn paused(&self) -> impl Iterator<Item = u64> {
        let waiting = self.waiting.iter().filter_map(|waiting| waiting.paused);
        let prefilling = self.slots[self.decoding..].iter().filter_map(|slot| slot.request);
        waiting.chain(prefilling.filter(|request| request.was_paused)).map(|request| request.id)
    }
}

fn displaced(cache: Capacity, reserved: usize) -> usize {
    cache.usual().slots - cache.layout(reserved).slots
}
