//! Decides who runs next, and in which row of the cache.
//!
//! ```text
//!   waiting ──seat──> reading: its prompt, chunk by chunk ──> answering: a token in each step ──> free, prefix kept
//! ```
//!
//! Pure state. Rows that answer are always the first ones, so that one run has them all; rows change places to keep it so. A
//! prompt is read in chunks between two steps: small ones while others answer, so that their texts do not stop. A row that
//! is free keeps its tokens until its place is needed: the next message of a conversation only reads what is new.
//!
//! Requests are admitted by their tokens, those of the prompt and the most that the answer may have: the cache is divided into
//! as many rows as the longest text leaves room for, and a text that has begun never runs out of it.

use std::{cmp::Reverse, mem, time::Duration};

use crate::engine::{Capacity, KeptRow, Layout, Next, Resize};

/// Longest pause that reading a prompt makes in the texts of others.
const PAUSE_MAX: Duration = Duration::from_millis(150);

/// Tokens of a chunk while others answer: from so few, and so many until it was measured how long they take.
const CHUNK_MIN: usize = 8;
const CHUNK_FIRST: usize = 32;

/// Tokens of a chunk while nobody answers. More are not faster, and each has logits for the whole vocabulary.
const CHUNK_MAX: usize = 128;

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
pub(crate) struct Wish {
    pub(crate) id: u64,
    /// Not empty.
    pub(crate) prompt: Vec<u32>,
    pub(crate) answer_max: usize,
    pub(crate) caller: u64,
    /// 1 is first, 255 is last; 0 is as 128.
    pub(crate) priority: u8,
}

impl Wish {
    /// Tokens that it may come to have.
    pub(crate) fn tokens(&self) -> usize {
        self.prompt.len() + self.answer_max
    }
}

/// A part of a prompt that is read next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Chunk {
    pub(crate) id: u64,
    pub(crate) row: usize,
    /// Tokens that the row holds before.
    pub(crate) past: usize,
    pub(crate) tokens: Vec<u32>,
    /// The answer begins behind it.
    pub(crate) is_last: bool,
}

/// Two rows that change places, of which the longer one holds so many tokens.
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
    waiting: Vec<Wish>,
    layout: Layout,
    /// As many as the layout has.
    rows: Vec<Row>,
    /// How many rows answer: the first ones.
    answering: usize,
    /// Tokens of a chunk beside answers.
    chunk: usize,
    /// Rows that were taken so far.
    seats: u64,
    /// Chunks so far.
    chunks: u64,
}

/// A place in the cache.
#[derive(Debug, Default)]
struct Row {
    /// Prompt and answer.
    tokens: Vec<u32>,
    /// How many of them the cache holds.
    held: usize,
    /// Who has the row; `None` keeps the tokens for the next turn of a conversation.
    request: Option<Request>,
    /// When it was last taken.
    taken: u64,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    id: u64,
    caller: u64,
    /// Tokens that it may come to have.
    reserved: usize,
    /// Tokens that were known from before.
    known: usize,
}

impl Row {
    /// How many tokens of a prompt it holds. The last ones are read in any case: the answer begins with what follows them.
    fn common(&self, prompt: &[u32]) -> usize {
        let pairs = self.tokens[..self.held].iter().zip(&prompt[..prompt.len().saturating_sub(READ_MIN)]);
        pairs.take_while(|(held, wanted)| held == wanted).count()
    }
}

impl Schedule {
    pub(crate) fn new(limits: Limits) -> Self {
        let layout = limits.cache.usual();
        let rows = (0..layout.rows).map(|_| Row::default()).collect();
        Self {
            limits,
            waiting: Vec::new(),
            layout,
            rows,
            answering: 0,
            chunk: CHUNK_FIRST,
            seats: 0,
            chunks: 0,
        }
    }

    /// Takes a request in.
    ///
    /// # Errors
    /// Too many wait already.
    pub(crate) fn offer(&mut self, wish: Wish) -> Result<(), Wish> {
        if self.waiting.len() >= self.limits.waiting {
            return Err(wish);
        }
        self.waiting.push(wish);
        Ok(())
    }

    /// Whether nothing waits and nothing runs.
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.rows.iter().all(|row| row.request.is_none())
    }

    /// Tokens of a request's prompt that were known from an earlier one.
    pub(crate) fn known(&self, id: u64) -> usize {
        self.find(id).and_then(|row| self.rows[row].request).map_or(0, |request| request.known)
    }

    /// Divides the cache for the request whose turn it is, where it should be otherwise and the running texts allow it.
    #[must_use]
    pub(crate) fn make_room(&mut self) -> Option<Resize> {
        let next = &self.waiting[self.next_in_turn()?];
        let needed = self.running().map(|request| request.reserved).fold(next.tokens(), usize::max);
        // What free rows keep is cut only where their length is in the way.
        let with_kept = self.rows.iter().map(|row| row.held).fold(needed, usize::max);
        let mut layouts = [with_kept, needed].into_iter().map(|longest| self.limits.cache.layout(longest));
        let layout = layouts.find(|layout| self.running().count() < layout.rows)?;
        if layout == self.layout {
            return None;
        }
        let continued = self.row_for(&next.prompt).filter(|at| self.rows[*at].held > 0);
        let mut rows: Vec<(usize, Row)> = mem::take(&mut self.rows).into_iter().enumerate().collect();
        rows.sort_by_key(|(at, row)| Reverse((row.request.is_some(), Some(*at) == continued, row.taken)));
        rows.truncate(layout.rows);
        // Those that answer stay the first ones.
        rows.sort_by_key(|(at, _)| *at);
        rows.iter_mut().for_each(|(_, row)| row.held = row.held.min(layout.row_tokens));
        let kept = rows.iter().map(|(at, row)| KeptRow { row: *at, tokens: row.held }).collect();
        self.rows.extend(rows.into_iter().map(|(_, row)| row));
        self.rows.resize_with(layout.rows, Row::default);
        self.layout = layout;
        Some(Resize { layout, kept })
    }

    /// The part of a prompt that is read now, if there is one to be read.
    pub(crate) fn next_chunk(&mut self) -> Option<Chunk> {
        while self.seat() {}
        let reading =
            self.rows.iter().enumerate().skip(self.answering).filter(|(_, row)| row.request.is_some());
        self.chunks += 1;
        let row = if self.chunks.is_multiple_of(OLDEST_EVERY) {
            reading.min_by_key(|(_, row)| row.taken)
        } else {
            reading.min_by_key(|(_, row)| (row.tokens.len() - row.held, row.taken))
        };
        let (at, row) = row?;
        let size = if self.answering > 0 { self.chunk } else { CHUNK_MAX };
        let all = row.tokens.len();
        let end = if all <= row.held + size { all } else { (row.held + size).min(all - READ_MIN) };
        Some(Chunk {
            id: row.request?.id,
            row: at,
            past: row.held,
            tokens: row.tokens[row.held..end].to_vec(),
            is_last: end == all,
        })
    }

    /// Notes that a chunk was read, and how long that took.
    pub(crate) fn was_read(&mut self, chunk: &Chunk, took: Duration) {
        let count = chunk.tokens.len();
        self.rows[chunk.row].held += count;
        // Few tokens take longer each: they say nothing about many.
        if count >= CHUNK_MIN {
            let per_token = took.as_secs_f64() / count as f64;
            let fitting = PAUSE_MAX.as_secs_f64() / per_token.max(1e-6);
            let measured = (fitting as usize).clamp(CHUNK_MIN, CHUNK_MAX);
            // Too long a pause is heard at once, a shorter one than needed by nobody.
            self.chunk = measured.min((self.chunk * 3 + measured).div_ceil(4));
        }
    }

    /// The first token of an answer, behind the last chunk: its row is among those that answer from now on.
    #[must_use]
    pub(crate) fn begin(&mut self, id: u64, token: u32) -> Option<Swap> {
        let row = self.find(id)?;
        self.rows[row].tokens.push(token);
        self.answering += 1;
        self.swap(row, self.answering - 1)
    }

    /// What each answering row reads in the next step, and whose it is.
    pub(crate) fn step(&self) -> Vec<(u64, Next)> {
        let next = |row: &Row| Some((row.request?.id, Next { token: *row.tokens.last()?, past: row.held }));
        self.rows[..self.answering].iter().filter_map(next).collect()
    }

    /// Notes that a step was run, for all rows that answer.
    pub(crate) fn was_stepped(&mut self) {
        self.rows[..self.answering].iter_mut().for_each(|row| row.held += 1);
    }

    /// The next token of an answer.
    pub(crate) fn answer(&mut self, id: u64, token: u32) {
        if let Some(row) = self.find(id) {
            self.rows[row].tokens.push(token);
        }
    }

    /// Ends a request, wherever it is. Its row is free for the next one.
    #[must_use]
    pub(crate) fn end(&mut self, id: u64) -> Option<Swap> {
        self.waiting.retain(|wish| wish.id != id);
        let row = self.find(id)?;
        self.rows[row].request = None;
        if row >= self.answering {
            return None;
        }
        self.answering -= 1;
        self.swap(row, self.answering)
    }

    /// Forgets what free rows keep: a failed run may have left anything there.
    pub(crate) fn forget(&mut self) {
        self.rows.iter_mut().filter(|row| row.request.is_none()).for_each(|row| row.held = 0);
    }

    /// Whether free rows keep something.
    pub(crate) fn keeps(&self) -> bool {
        self.rows.iter().any(|row| row.held > 0)
    }

    fn find(&self, id: u64) -> Option<usize> {
        self.rows.iter().position(|row| row.request.is_some_and(|request| request.id == id))
    }

    fn swap(&mut self, one: usize, other: usize) -> Option<Swap> {
        if one == other {
            return None;
        }
        self.rows.swap(one, other);
        let tokens = self.rows[one].held.max(self.rows[other].held);
        (tokens > 0).then_some(Swap { one, other, tokens })
    }

    fn running(&self) -> impl Iterator<Item = Request> {
        self.rows.iter().filter_map(|row| row.request)
    }

    /// The place of the waiting request whose turn it is.
    fn next_in_turn(&self) -> Option<usize> {
        let turn = |(at, wish): &(usize, &Wish)| {
            let of_caller = self.running().filter(|request| request.caller == wish.caller).count();
            let rank = if wish.priority == 0 { USUAL_PRIORITY } else { wish.priority };
            (rank, of_caller, *at)
        };
        self.waiting.iter().enumerate().min_by_key(turn).map(|(at, _)| at)
    }

    /// Gives the next request a row, if there is one.
    fn seat(&mut self) -> bool {
        let Some(at) = self.next_in_turn() else { return false };
        let next = &self.waiting[at];
        // Nobody passes one that waits for longer rows: it would wait for ever.
        let fits = next.tokens() <= self.layout.row_tokens;
        let Some(row) = self.row_for(&next.prompt).filter(|_| fits) else { return false };
        let wish = self.waiting.remove(at);
        let known = self.rows[row].common(&wish.prompt);
        let request = Request { id: wish.id, caller: wish.caller, reserved: wish.tokens(), known };
        self.seats += 1;
        self.rows[row] = Row { tokens: wish.prompt, held: known, request: Some(request), taken: self.seats };
        true
    }

    /// The free row that holds most of a prompt; else the one that was not taken for the longest time.
    fn row_for(&self, prompt: &[u32]) -> Option<usize> {
        let free = || self.rows.iter().enumerate().filter(|(_, row)| row.request.is_none());
        // A common greeting is not worth a long conversation of somebody else.
        let continued = free().filter(|(_, row)| row.held > 0 && row.common(prompt) * 2 >= row.held);
        let continued = continued.max_by_key(|(_, row)| row.common(prompt));
        let row = continued.or_else(|| free().min_by_key(|(_, row)| (row.held > 0, row.taken)));
        row.map(|(at, _)| at)
    }
}

#[cfg(test)]
mod tests;
