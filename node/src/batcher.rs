//! Dynamic batching: decides which queued requests run next, and which of them together.
//!
//! Pure state: no clock, no lock, no thread. An idle session (a loaded instance of the model) calls [`Batcher::take`].
//! A *request* here is one admitted call. A *sequence* is a series of requests that share a stateful model's state.
//!
//! Batch delay, preferred sizes and priority levels follow Triton's dynamic batcher. Unlike Triton's, the order within
//! a level is by deadline rather than by arrival.
//!
//! **Order.** Requests are ordered by priority, then earliest deadline first (EDF). The first is the *leader* of the
//! next batch, and requests of its shape fill that batch in the same order, up to `max_size` rows. A request that does
//! not fit is skipped for smaller ones, and keeps its position. The requests of clients with a lower priority than the
//! leader's stay out, since they would lengthen its run. Requests of a sequence run one at a time, in arrival order.
//!
//! **Starvation.** The oldest request leads every [`OLDEST_EVERY`]th batch, whatever its priority and deadline. A ready
//! request with `n` older ones therefore runs within `16 × (n + 1)` batches, however many arrive later.
//!
//! **Inspections**, the requests with line priority, come before all that, and run alone. After [`LINE_RUNS_MAX`] in a
//! row, one batch of other requests runs. Only those batches count above.
//!
//! **Batch delay.** A request waits for its batch to fill until `max_delay` or half of its time budget has passed, a
//! preferred size is reached, or another request no longer fits. The delay of one shape never holds up another, and
//! with a delay of zero no request waits while a session is idle.
//!
//! **No adaptive LIFO.** LIFO helps a queue that admits more than it can serve, whose oldest requests are already late.
//! Here admission rejects calls that would miss their deadline, the adaptive limit keeps the delay to half of the time
//! budget, and expired calls never run. All queued requests can thus finish in time, and for those EDF is optimal.

use lineside_wire::{CallPriority, Priority};

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

#[cfg(test)]
mod tests;

use crate::sequence::SequenceId;

/// Interval, in batches, at which the oldest request leads. It delays urgent requests by at most a sixteenth.
const OLDEST_EVERY: u32 = 16;

/// Maximum number of consecutive inspections that other requests wait for.
const LINE_RUNS_MAX: u32 = 15;

/// The level of inspections in a [`Key`]. The priorities follow it.
const LINE_LEVEL: u8 = 0;

/// Maximum number of oversized requests skipped per batch: its last row is not worth a scan of ten thousand requests.
const SKIPPED_MAX: usize = 64;

/// The batching settings of a model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BatchRules {
    /// Maximum rows per batch; 1 disables batching. A larger request runs alone.
    pub(crate) max_size: u64,
    /// How long a request may wait for its batch to fill while a session is idle.
    pub(crate) max_delay: Duration,
    /// Preferred batch sizes in rows, ascending.
    pub(crate) preferred: Vec<u64>,
    /// Number of priority levels; 0 disables priorities.
    pub(crate) levels: u8,
    /// The priority of requests that specify none.
    pub(crate) default_priority: u8,
}

impl Default for BatchRules {
    fn default() -> Self {
        Self { max_size: 1, max_delay: Duration::ZERO, preferred: Vec::new(), levels: 0, default_priority: 0 }
    }
}

impl BatchRules {
    /// Returns the rows of a full batch: the largest preferred size, or else `max_size`.
    pub(crate) fn full_size(&self) -> u64 {
        self.preferred.last().copied().unwrap_or(self.max_size)
    }

    /// The number of levels for each priority of clients.
    pub(crate) fn levels_each(&self) -> u8 {
        self.levels.max(1)
    }

    /// Maps a call's priorities to its level, 0 the highest: by that of its client, and then by the requested one.
    ///
    /// An unspecified or out-of-range priority falls back to `default_priority`, and then to the lowest. A model without
    /// levels of its own has those of the clients, of which a call may ask for a lower one.
    pub(crate) fn level(&self, priority: CallPriority) -> u8 {
        if self.levels == 0 {
            return priority.lowered() as u8;
        }
        let is_valid = |level: &u8| (1..=self.levels).contains(level);
        let own =
            [priority.requested, self.default_priority].into_iter().find(is_valid).unwrap_or(self.levels);
        priority.client as u8 * self.levels + own - 1
    }

    /// Returns the client's priority that a level belongs to.
    pub(crate) fn client_priority(&self, level: u8) -> Priority {
        Priority::ALL[usize::from(level / self.levels_each())]
    }
}

/// A queued request: the caller's data, `job`, which the batcher never reads, and its scheduling metadata.
#[derive(Clone, Debug)]
pub(crate) struct WaitingRequest<J> {
    pub(crate) job: J,
    pub(crate) meta: RequestMeta,
}

/// The properties of a request that ordering and batching depend on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RequestMeta {
    /// The first dimension of the inputs.
    pub(crate) rows: u64,
    /// The remaining dimensions, which must be equal within a batch. With `None`, the request runs alone.
    pub(crate) shape: Option<Arc<[u64]>>,
    pub(crate) priority: CallPriority,
    /// Whether the request has line priority.
    pub(crate) is_line: bool,
    pub(crate) arrived: Instant,
    pub(crate) deadline: Instant,
    /// The sequence id. Requests of one sequence run in order and unbatched.
    pub(crate) sequence: Option<Arc<SequenceId>>,
}

/// The next action of an idle session.
#[derive(Debug)]
pub(crate) enum BatchDecision<J> {
    /// Run these requests as one batch.
    Run(Vec<WaitingRequest<J>>),
    /// Wait until a batch delay ends at this time, or another request arrives.
    WaitUntil(Instant),
    /// Wait until a request arrives or a sequence advances.
    Idle,
}

/// The scheduling order: fields are compared from top to bottom.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    level: u8,
    deadline: Instant,
    id: u64,
}

/// A request in the batcher.
#[derive(Debug)]
struct Item<J> {
    request: WaitingRequest<J>,
    key: Key,
    /// The end of the request's batch delay.
    delay_end: Instant,
}

impl<J> Item<J> {
    fn rows(&self) -> u64 {
        self.request.meta.rows.max(1)
    }
}

/// The queued requests of one model version.
#[derive(Debug)]
pub(crate) struct Batcher<J> {
    rules: BatchRules,
    /// The id of the next request. Ids ascend in arrival order.
    next_id: u64,
    /// Number of batches taken, wrapping. Inspections do not count.
    batches: u32,
    /// Inspections in a row that were taken while other requests were ready.
    line_runs: u32,
    /// Requests that are not blocked by their sequence, by id.
    ready: BTreeMap<u64, Item<J>>,
    /// Index of `ready`: deadlines and ids for each priority level.
    by_level: BTreeMap<u8, BTreeSet<(Instant, u64)>>,
    /// Index of the batchable requests in `ready`.
    by_shape: HashMap<Arc<[u64]>, BTreeSet<Key>>,
    /// Index of `ready` by the end of the batch delay. Empty without a delay.
    by_delay_end: BTreeSet<(Instant, u64)>,
    /// Shapes that gained a request since the last check for a full batch. Empty without a delay.
    dirty_shapes: BTreeSet<Arc<[u64]>>,
    /// For each sequence with a ready or running request, the requests that are blocked behind it.
    sequences: HashMap<Arc<SequenceId>, VecDeque<Item<J>>>,
}

impl<J> Batcher<J> {
    pub(crate) fn new(mut rules: BatchRules) -> Self {
        rules.max_size = rules.max_size.max(1);
        rules.preferred.retain(|size| (1..=rules.max_size).contains(size));
        rules.preferred.sort_unstable();
        Self {
            rules,
            next_id: 0,
            batches: 0,
            line_runs: 0,
            ready: BTreeMap::new(),
            by_level: BTreeMap::new(),
            by_shape: HashMap::new(),
            by_delay_end: BTreeSet::new(),
            dirty_shapes: BTreeSet::new(),
            sequences: HashMap::new(),
        }
    }

    pub(crate) fn push(&mut self, mut request: WaitingRequest<J>) {
        let meta = &mut request.meta;
        // Dropping the shape makes a request run alone, as it must in a sequence or if it fills a batch by itself.
        let alone = meta.is_line || meta.sequence.is_some() || self.rules.full_size() <= meta.rows;
        meta.shape = meta.shape.take().filter(|_| !alone);
        let level = if meta.is_line { LINE_LEVEL } else { self.rules.level(meta.priority).saturating_add(1) };
        let key = Key { level, deadline: meta.deadline, id: self.next_id };
        self.next_id += 1;
        let item = Item { delay_end: delay_end(meta, self.rules.max_delay), key, request };
        let Some(sequence) = &item.request.meta.sequence else { return self.insert_ready(item) };
        match self.sequences.get_mut(sequence) {
            Some(blocked) => blocked.push_back(item),
            None => {
                self.sequences.insert(Arc::clone(sequence), VecDeque::new());
                self.insert_ready(item);
            }
        }
    }

    /// Returns whether a new request may skip the batcher, because [`Self::take`] would return it alone and at once.
    pub(crate) fn can_bypass(&self, meta: &RequestMeta) -> bool {
        let waits = meta.shape.is_some() && !self.rules.max_delay.is_zero();
        self.ready.is_empty() && meta.sequence.is_none() && !waits
    }

    /// Removes and returns the next batch, if one is due.
    pub(crate) fn take(&mut self, now: Instant) -> BatchDecision<J> {
        let Some(leader) = self.next_leader() else { return BatchDecision::Idle };
        let batch = self
            .batch_led_by(leader, now)
            .or_else(|| self.overdue_batch(now))
            .or_else(|| self.full_batch(now))
            // A request that waits for its batch to fill never delays an inspection, even if it is next.
            .or_else(|| self.by_level.get(&LINE_LEVEL)?.first().map(|(_, id)| vec![*id]));
        match (batch, self.by_delay_end.first()) {
            (Some(ids), _) => {
                let batch: Vec<_> = ids.into_iter().filter_map(|id| self.remove_ready(id)).collect();
                if batch.first().is_some_and(|first| first.meta.is_line) {
                    let overtakes = self.first_of_others().is_some();
                    self.line_runs = if overtakes { self.line_runs.saturating_add(1) } else { 0 };
                } else {
                    (self.batches, self.line_runs) = (self.batches.wrapping_add(1), 0);
                }
                BatchDecision::Run(batch)
            }
            (None, Some((delay_end, _))) => BatchDecision::WaitUntil(*delay_end),
            (None, None) => unreachable!("every delayed request is in `by_delay_end`"),
        }
    }

    /// Unblocks the next request of `sequence`, after the previous one has finished.
    pub(crate) fn advance_sequence(&mut self, sequence: &SequenceId) {
        let Some(blocked) = self.sequences.get_mut(sequence) else { return };
        match blocked.pop_front() {
            Some(next) => self.insert_ready(next),
            None => drop(self.sequences.remove(sequence)),
        }
    }

    /// Removes the requests that match `predicate`, and returns them in arrival order.
    pub(crate) fn remove(
        &mut self,
        mut predicate: impl FnMut(&J, &RequestMeta) -> bool,
    ) -> Vec<WaitingRequest<J>> {
        let mut is_match = |item: &Item<J>| predicate(&item.request.job, &item.request.meta);
        // Blocked requests first, because removing a ready request unblocks its successor.
        let mut removed: Vec<(u64, WaitingRequest<J>)> = Vec::new();
        for blocked in self.sequences.values_mut() {
            if blocked.iter().any(&mut is_match) {
                let (matched, kept): (VecDeque<_>, VecDeque<_>) = blocked.drain(..).partition(&mut is_match);
                *blocked = kept;
                removed.extend(matched.into_iter().map(|item| (item.key.id, item.request)));
            }
        }
        let matched: Vec<u64> =
            self.ready.iter().filter(|(_, item)| is_match(item)).map(|(id, _)| *id).collect();
        for id in matched {
            let Some(request) = self.remove_ready(id) else { continue };
            if let Some(sequence) = &request.meta.sequence {
                self.advance_sequence(sequence);
            }
            removed.push((id, request));
        }
        removed.sort_unstable_by_key(|(id, _)| *id);
        removed.into_iter().map(|(_, request)| request).collect()
    }

    /// Removes the newest request of the highest `rank`. Requests ranked `None` are exempt.
    pub(crate) fn shed_by<R: Ord>(
        &mut self,
        rank: impl Fn(&J, &RequestMeta) -> Option<R>,
    ) -> Option<WaitingRequest<J>> {
        // Requests of a sequence are never shed: their successors depend on them.
        let candidates = self.ready.iter().filter(|(_, item)| item.request.meta.sequence.is_none());
        let ranked =
            candidates.filter_map(|(id, item)| Some((rank(&item.request.job, &item.request.meta)?, *id)));
        let (_, id) = ranked.max()?;
        self.remove_ready(id)
    }

    /// Counts the ready requests that would run before a new one with this priority and deadline.
    pub(crate) fn count_ahead(&self, priority: CallPriority, deadline: Instant) -> usize {
        let key = Key { level: self.rules.level(priority).saturating_add(1), deadline, id: self.next_id };
        self.ready.values().filter(|item| item.key < key).count()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.sequences.values().all(VecDeque::is_empty)
    }

    /// Returns the number of queued requests.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.ready.len() + self.sequences.values().map(VecDeque::len).sum::<usize>()
    }

    /// Returns the earliest deadline of all queued requests.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let ready = self.by_level.values().filter_map(|level| level.first()).map(|(deadline, _)| *deadline);
        let blocked = self.sequences.values().flatten().map(|item| item.request.meta.deadline);
        ready.chain(blocked).min()
    }

    pub(crate) fn rules(&self) -> &BatchRules {
        &self.rules
    }

    /// Lowers the maximum batch size to `rows`.
    pub(crate) fn limit_batch_size(&mut self, rows: u64) {
        self.rules.max_size = rows.clamp(1, self.rules.max_size);
        let max = self.rules.max_size;
        self.rules.preferred.retain(|size| *size <= max);
    }

    /// Disables the batch delay, for when no more requests can arrive.
    pub(crate) fn disable_delay(&mut self) {
        self.rules.max_delay = Duration::ZERO;
    }

    /// Returns the id of the request that leads the next batch.
    fn next_leader(&self) -> Option<u64> {
        let (level, requests) = self.by_level.first_key_value()?;
        let first = requests.first().map(|(_, id)| *id);
        if *level == LINE_LEVEL && self.line_runs < LINE_RUNS_MAX {
            return first;
        }
        if self.batches % OLDEST_EVERY == OLDEST_EVERY - 1 {
            let oldest = self.ready.iter().find(|(_, item)| item.key.level != LINE_LEVEL);
            return oldest.map(|(id, _)| *id).or(first);
        }
        if *level == LINE_LEVEL { self.first_of_others().or(first) } else { first }
    }

    /// Returns the id of the first ready request that is not an inspection.
    fn first_of_others(&self) -> Option<u64> {
        let (_, requests) = self.by_level.range(LINE_LEVEL + 1..).next()?;
        requests.first().map(|(_, id)| *id)
    }

    /// Returns the ids of the batch that `leader` leads, or `None` if it should wait for more requests.
    fn batch_led_by(&self, leader: u64, now: Instant) -> Option<Vec<u64>> {
        let BatchRules { max_delay, preferred, .. } = &self.rules;
        let first = self.ready.get(&leader)?;
        let max = self.rules.full_size();
        let mut ids = vec![leader];
        let Some(shape) = first.request.meta.shape.as_ref().filter(|_| first.rows() < max) else {
            return Some(ids);
        };
        let mut rows = first.rows();
        let mut delay_end = first.delay_end;
        let mut skipped = 0;
        // The number of requests in the longest prefix of the batch that has a preferred size.
        let mut preferred_len = preferred.binary_search(&rows).is_ok().then_some(1);
        let client_priority = |key: &Key| self.rules.client_priority(key.level - 1);
        for key @ Key { id, .. } in
            self.by_shape.get(shape).into_iter().flatten().filter(|key| key.id != leader)
        {
            if rows == max || skipped == SKIPPED_MAX || client_priority(&first.key) < client_priority(key) {
                break;
            }
            let Some(other) = self.ready.get(id) else { continue };
            if max - rows < other.rows() {
                skipped += 1;
                continue;
            }
            ids.push(*id);
            (rows, delay_end) = (rows + other.rows(), delay_end.min(other.delay_end));
            if preferred.binary_search(&rows).is_ok() {
                preferred_len = Some(ids.len());
            }
        }
        if let Some(preferred_len) = preferred_len {
            ids.truncate(preferred_len);
            return Some(ids);
        }
        // A request that did not fit shows that waiting would not grow the batch by much.
        let full = rows == max || skipped > 0;
        (full || max_delay.is_zero() || delay_end <= now).then_some(ids)
    }

    /// Returns the batch of the request whose batch delay ended first, if any has ended.
    fn overdue_batch(&self, now: Instant) -> Option<Vec<u64>> {
        let (delay_end, id) = self.by_delay_end.first()?;
        if *delay_end <= now { self.batch_led_by(*id, now) } else { None }
    }

    /// Returns a full batch of any shape, even if requests of other shapes are ahead of it.
    fn full_batch(&mut self, now: Instant) -> Option<Vec<u64>> {
        while let Some(shape) = self.dirty_shapes.first() {
            let first = self.by_shape.get(shape).and_then(BTreeSet::first);
            if let Some(batch) = first.and_then(|key| self.batch_led_by(key.id, now)) {
                return Some(batch);
            }
            self.dirty_shapes.pop_first();
        }
        None
    }

    /// Adds a request to `ready` and its indexes.
    fn insert_ready(&mut self, item: Item<J>) {
        let Key { level, deadline, id } = item.key;
        self.by_level.entry(level).or_default().insert((deadline, id));
        let shape = &item.request.meta.shape;
        if let Some(shape) = shape {
            self.by_shape.entry(Arc::clone(shape)).or_default().insert(item.key);
        }
        if !self.rules.max_delay.is_zero() {
            self.by_delay_end.insert((item.delay_end, id));
            self.dirty_shapes.extend(shape.clone());
        }
        self.ready.insert(id, item);
    }

    /// Removes a request from `ready` and its indexes.
    fn remove_ready(&mut self, id: u64) -> Option<WaitingRequest<J>> {
        let item = self.ready.remove(&id)?;
        let Key { level, deadline, .. } = item.key;
        if let Some(index) = self.by_level.get_mut(&level) {
            index.remove(&(deadline, id));
            if index.is_empty() {
                self.by_level.remove(&level);
            }
        }
        if let Some(shape) = &item.request.meta.shape
            && let Some(index) = self.by_shape.get_mut(shape)
        {
            index.remove(&item.key);
            if index.is_empty() {
                self.by_shape.remove(shape);
                self.dirty_shapes.remove(shape);
            }
        }
        self.by_delay_end.remove(&(item.delay_end, id));
        Some(item.request)
    }
}

/// Returns the end of a request's batch delay, which leaves at least half of its time budget for the run.
fn delay_end(meta: &RequestMeta, max_delay: Duration) -> Instant {
    let half = meta.deadline.saturating_duration_since(meta.arrived) / 2;
    match meta.shape {
        Some(_) => meta.arrived + max_delay.min(half),
        None => meta.arrived,
    }
}
