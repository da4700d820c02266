//! Decides who runs next, and in which slot of the KV cache.
//!
//! ```text
//!   waiting ──seat──> prefill: its prompt, chunk by chunk ──> decode: a token in each step ──> free, prefix kept
//!      ^────────────── paused: it outgrew its reservation, and there is no room ──┘
//! ```
//!
//! Pure state. Slots that answer are always the first ones, so that one run has them all; slots change places to keep it so. A
//! prompt is read in chunks between two steps: small ones while others answer, so that their texts do not stop. A slot that
//! is free keeps its tokens until its place is needed: the next message of a conversation only reads what is new.
//!
//! Requests are admitted by the tokens that they reserve, which [`growth`] decides: the cache is divided into as many slots as
//! the largest reservation leaves room for.

mod growth;

use std::{cmp::Reverse, mem, time::Duration};

use lineside_node_runtime::backend::{CachedPrefix, Capacity, DecodeInput, Layout, Resize};

pub(crate) use growth::Growth;

/// Longest pause that reading a prompt makes in the texts of others.
const PAUSE_MAX: Duration = Duration::from_millis(150);

/// Tokens of a chunk while others answer: from so few, and so many until it was measured how long they take.
const CHUNK_MIN: usize = 8;
const CHUNK_FIRST: usize = 32;

/// Tokens of a chunk while nobody answers. More are not faster, and each has logits for the whole vocabulary.
const CHUNK_MAX: usize = 128;

/// While a line runs, a chunk is this fraction of one beside answers: it must fit between two parts.
const LINE_CHUNK_DIVISOR: usize = 4;

/// Fewest tokens that are read in one run. ONNX Runtime attends to a single one by other code, which rounds otherwise: an answer
/// would depend on how its prompt was cut, and so on the other callers.
const READ_MIN: usize = 2;

/// The priority of requests that name none: in the middle, so that there is something behind them.
const USUAL_PRIORITY: u8 = 128;

/// One of so many chunks is of the prompt that has waited longest; the others are of the one with the fewest tokens left.
const OLDEST_EVERY: u64 = 4;

/// What there is room for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    pub(crate) cache: Capacity,
    /// Requests that wait.
    pub(crate) waiting: usize,
}

/// A request, as far as it matters for its turn.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SlotRequest {
    pub(crate) id: u64,
    /// Not empty.
    pub(crate) prompt: Vec<u32>,
    /// An upper bound, of which only a part is reserved at first.
    pub(crate) answer_max: usize,
    pub(crate) caller: u64,
    /// 1 is first, 255 is last; 0 is as 128.
    pub(crate) priority: u8,
}

impl SlotRequest {
    /// Tokens that it may come to have.
    fn tokens(&self) -> usize {
        self.prompt.len() + self.answer_max
    }
}

/// A part of a prompt that is read next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Chunk {
    pub(crate) id: u64,
    pub(crate) slot: usize,
    /// Tokens that the slot holds before.
    pub(crate) past: usize,
    pub(crate) tokens: Vec<u32>,
    /// The answer begins behind it.
    pub(crate) is_last: bool,
}

/// Two slots that change places, of which the longer one holds so many tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Swap {
    pub(crate) one: usize,
    pub(crate) other: usize,
    pub(crate) tokens: usize,
}

/// All requests of a model.
#[derive(Debug)]
pub(crate) struct Schedule {
    limits: Limits,
    waiting: Vec<Waiting>,
    layout: Layout,
    /// As many as the layout has.
    slots: Vec<Slot>,
    /// How many slots answer: the first ones.
    answering: usize,
    /// Tokens of a chunk beside answers.
    chunk: usize,
    /// Whether an inspection may begin during a chunk.
    expects_part: bool,
    /// Slots that were taken so far.
    seats: u64,
    /// Chunks so far.
    chunks: u64,
}

/// A request without a slot.
#[derive(Debug)]
struct Waiting {
    wish: SlotRequest,
    /// Tokens that its slot must have room for.
    reserved: usize,
    /// What it was before it paused.
    paused: Option<Request>,
}

/// A place in the cache.
#[derive(Debug, Default)]
struct Slot {
    /// Prompt and answer.
    tokens: Vec<u32>,
    /// How many of them the cache holds.
    held: usize,
    /// Who has the slot; `None` keeps the tokens for the next turn of a conversation.
    request: Option<Request>,
    /// When it was last taken.
    taken: u64,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    id: u64,
    caller: u64,
    /// Tokens that it may come to have.
    tokens_max: usize,
    /// Tokens that every layout has room for while it runs.
    reserved: usize,
    /// Tokens that were known from an earlier request.
    known: usize,
    was_paused: bool,
}

impl Slot {
    /// How many tokens of a prompt it holds. The last ones are read in any case: the answer begins with what follows them.
    fn common(&self, prompt: &[u32]) -> usize {
        let pairs = self.tokens[..self.held].iter().zip(&prompt[..prompt.len().saturating_sub(READ_MIN)]);
        pairs.take_while(|(held, wanted)| held == wanted).count()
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
            answering: 0,
            chunk: CHUNK_FIRST,
            expects_part: false,
            seats: 0,
            chunks: 0,
        }
    }

    /// Takes a request in.
    ///
    /// # Errors
    /// Too many wait already.
    pub(crate) fn offer(&mut self, wish: SlotRequest) -> Result<(), SlotRequest> {
        if self.waiting.len() >= self.limits.waiting {
            return Err(wish);
        }
        let reserved = wish.first_reservation(self.limits.cache);
        self.waiting.push(Waiting { wish, reserved, paused: None });
        Ok(())
    }

    /// Whether nothing waits and nothing runs.
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.slots.iter().all(|slot| slot.request.is_none())
    }

    /// Tokens of a request's prompt that were known from an earlier one.
    pub(crate) fn known(&self, id: u64) -> usize {
        self.find(id).and_then(|slot| self.slots[slot].request).map_or(0, |request| request.known)
    }

    /// Divides the cache for the request whose turn it is, where it should be otherwise and the running texts allow it.
    #[must_use]
    pub(crate) fn make_room(&mut self) -> Option<Resize> {
        let next = &self.waiting[self.next_in_turn()?];
        let needed = self.running().map(|request| request.reserved).fold(next.reserved, usize::max);
        // What free slots keep is cut only where their length is in the way.
        let with_kept = self.slots.iter().map(|slot| slot.held).fold(needed, usize::max);
        let mut layouts = [with_kept, needed].into_iter().map(|longest| self.limits.cache.layout(longest));
        let layout = layouts.find(|layout| self.running().count() < layout.slots)?;
        (layout != self.layout).then(|| self.resize(layout))
    }

    /// Changes to a layout that has room for all that run. Of the free slots, the next request's prefix is kept first.
    fn resize(&mut self, layout: Layout) -> Resize {
        let continued = self.next_in_turn().and_then(|next| self.slot_for(&self.waiting[next].wish.prompt));
        let continued = continued.filter(|at| self.slots[*at].held > 0);
        let mut slots: Vec<(usize, Slot)> = mem::take(&mut self.slots).into_iter().enumerate().collect();
        slots.sort_by_key(|(at, slot)| Reverse((slot.request.is_some(), Some(*at) == continued, slot.taken)));
        slots.truncate(layout.slots);
        // Those that answer stay the first ones.
        slots.sort_by_key(|(at, _)| *at);
        slots.iter_mut().for_each(|(_, slot)| slot.held = slot.held.min(layout.slot_tokens));
        let kept = slots.iter().map(|(at, slot)| CachedPrefix { slot: *at, tokens: slot.held }).collect();
        self.slots.extend(slots.into_iter().map(|(_, slot)| slot));
        self.slots.resize_with(layout.slots, Slot::default);
        self.layout = layout;
        Resize { layout, kept }
    }

    pub(crate) const fn expect_part(&mut self, is_expected: bool) {
        self.expects_part = is_expected;
    }

    /// The part of a prompt that is read now, if there is one to be read.
    pub(crate) fn next_chunk(&mut self) -> Option<Chunk> {
        while self.seat() {}
        let reading =
            self.slots.iter().enumerate().skip(self.answering).filter(|(_, slot)| slot.request.is_some());
        self.chunks += 1;
        let slot = if self.chunks.is_multiple_of(OLDEST_EVERY) {
            reading.min_by_key(|(_, slot)| slot.taken)
        } else {
            reading.min_by_key(|(_, slot)| (slot.tokens.len() - slot.held, slot.taken))
        };
        let (at, slot) = slot?;
        let size = match self.answering {
            _ if self.expects_part => (self.chunk / LINE_CHUNK_DIVISOR).max(CHUNK_MIN),
            0 => CHUNK_MAX,
            _ => self.chunk,
        };
        let all = slot.tokens.len();
        let end = if all <= slot.held + size { all } else { (slot.held + size).min(all - READ_MIN) };
        Some(Chunk {
            id: slot.request?.id,
            slot: at,
            past: slot.held,
            tokens: slot.tokens[slot.held..end].to_vec(),
            is_last: end == all,
        })
    }

    /// Notes that a chunk was read, and how long that took.
    pub(crate) fn was_read(&mut self, chunk: &Chunk, took: Duration) {
        let count = chunk.tokens.len();
        self.slots[chunk.slot].held += count;
        // Few tokens take longer each: they say nothing about many.
        if count >= CHUNK_MIN {
            let per_token = took.as_secs_f64() / count as f64;
            let fitting = PAUSE_MAX.as_secs_f64() / per_token.max(1e-6);
            let measured = (fitting as usize).clamp(CHUNK_MIN, CHUNK_MAX);
            // Too long a pause is heard at once, a shorter one than needed by nobody.
            self.chunk = measured.min((self.chunk * 3 + measured).div_ceil(4));
        }
    }

    /// The first token of an answer, behind the last chunk: its slot is among those that answer from now on.
    #[must_use]
    pub(crate) fn begin(&mut self, id: u64, token: u32) -> Option<Swap> {
        let slot = self.find(id)?;
        self.slots[slot].tokens.push(token);
        self.answering += 1;
        self.swap(slot, self.answering - 1)
    }

    /// What each answering slot reads in the next step, and whose it is.
    pub(crate) fn step(&self) -> Vec<(u64, DecodeInput)> {
        let next = |slot: &Slot| {
            Some((slot.request?.id, DecodeInput { token: *slot.tokens.last()?, past: slot.held }))
        };
        self.slots[..self.answering].iter().filter_map(next).collect()
    }

    /// Notes that a step was run, for all slots that answer.
    pub(crate) fn was_stepped(&mut self) {
        self.slots[..self.answering].iter_mut().for_each(|slot| slot.held += 1);
    }

    /// The next token of an answer.
    pub(crate) fn answer(&mut self, id: u64, token: u32) {
        if let Some(slot) = self.find(id) {
            self.slots[slot].tokens.push(token);
        }
    }

    /// Ends a request, wherever it is. Its slot is free for the next one.
    #[must_use]
    pub(crate) fn end(&mut self, id: u64) -> Option<Swap> {
        self.waiting.retain(|waiting| waiting.wish.id != id);
        let slot = self.find(id)?;
        self.slots[slot].request = None;
        if slot >= self.answering {
            return None;
        }
        self.answering -= 1;
        self.swap(slot, self.answering)
    }

    /// Forgets what free slots keep: a failed run may have left anything there.
    pub(crate) fn forget(&mut self) {
        self.slots.iter_mut().filter(|slot| slot.request.is_none()).for_each(|slot| slot.held = 0);
    }

    /// Whether free slots keep something.
    pub(crate) fn keeps(&self) -> bool {
        self.slots.iter().any(|slot| slot.held > 0)
    }

    fn find(&self, id: u64) -> Option<usize> {
        self.slots.iter().position(|slot| slot.request.is_some_and(|request| request.id == id))
    }

    fn swap(&mut self, one: usize, other: usize) -> Option<Swap> {
        if one == other {
            return None;
        }
        self.slots.swap(one, other);
        let tokens = self.slots[one].held.max(self.slots[other].held);
        (tokens > 0).then_some(Swap { one, other, tokens })
    }

    fn running(&self) -> impl Iterator<Item = Request> {
        self.slots.iter().filter_map(|slot| slot.request)
    }

    /// The place of the waiting request whose turn it is.
    fn next_in_turn(&self) -> Option<usize> {
        // Paused requests resume in order, before any priority: their callers have a part of the response.
        let paused = self.waiting.iter().position(|waiting| waiting.paused.is_some());
        let turn = |(at, Waiting { wish, .. }): &(usize, &Waiting)| {
            let of_caller = self.running().filter(|request| request.caller == wish.caller).count();
            let rank = if wish.priority == 0 { USUAL_PRIORITY } else { wish.priority };
            (rank, of_caller, *at)
        };
        paused.or_else(|| self.waiting.iter().enumerate().min_by_key(turn).map(|(at, _)| at))
    }

    /// Gives the next request a slot, if there is one.
    fn seat(&mut self) -> bool {
        let Some(at) = self.next_in_turn() else { return false };
        let next = &self.waiting[at];
        // Nobody passes one that waits for longer slots: it would wait for ever.
        let fits = next.reserved <= self.layout.slot_tokens;
        let Some(slot) = self.slot_for(&next.wish.prompt).filter(|_| fits) else { return false };
        let Waiting { wish, reserved, paused } = self.waiting.remove(at);
        let known = self.slots[slot].common(&wish.prompt);
        let request = Request {
            id: wish.id,
            caller: wish.caller,
            tokens_max: wish.tokens(),
            reserved,
            known: paused.map_or(known, |paused| paused.known),
            was_paused: paused.is_some(),
        };
        self.seats += 1;
        self.slots[slot] =
            Slot { tokens: wish.prompt, held: known, request: Some(request), taken: self.seats };
        true
    }

    /// The free slot that holds most of a prompt; else the one that was not taken for the longest time.
    fn slot_for(&self, prompt: &[u32]) -> Option<usize> {
        let free = || self.slots.iter().enumerate().filter(|(_, slot)| slot.request.is_none());
        // A common greeting is not worth a long conversation of somebody else.
        let continued = free().filter(|(_, slot)| slot.held > 0 && slot.common(prompt) * 2 >= slot.held);
        let continued = continued.max_by_key(|(_, slot)| slot.common(prompt));
        let slot = continued.or_else(|| free().min_by_key(|(_, slot)| (slot.held > 0, slot.taken)));
        slot.map(|(at, _)| at)
    }
}

#[cfg(test)]
mod tests;
