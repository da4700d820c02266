//! The memory budget that all runs of a node share.
//!
//! The backend's allocator charges each tensor to the run on its thread, and fails the run when the budget is
//! exhausted. Decoding an image counts as a run too. A failed run frees all that it had, so no run waits while it holds
//! memory, and there is no deadlock.
//!
//! ```text
//!   a tensor does not fit ─┬─ the run alone is above its limit ─▸ too large, permanently
//!                          └─ other runs hold the memory ───────▸ contended: its claim waits, and it runs again
//! ```
//!
//! Claims are granted in order, those of inspections first. A run that begins later leaves them their memory.
//!
//! ONNX Runtime's own limit, an arena's `max_mem`, cannot tell these two cases apart, and counts weights and free
//! regions too.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;

use crate::{backend::RunError, memory::total_bytes};

const MIB: u64 = 1 << 20;

/// The memory that the default budget leaves for the program and its models, before it takes half of the rest.
const BASE_BYTES: u64 = 384 * MIB;

/// The smallest default. It holds a few runs of ResNet-50.
const BUDGET_BYTES_MIN: u64 = 64 * MIB;

/// The budget if the system does not report its memory.
const BUDGET_BYTES_UNKNOWN: u64 = 4 << 30;

/// A run that holds no more than this is not counted, so that a large request does not stall a small model.
const SMALL_RUN_BYTES: u64 = 4 * MIB;

/// Smaller blocks are exempt too. Operators allocate them inside parallel loops, which an error cannot leave safely.
const SMALL_BLOCK_BYTES: u64 = 64 << 10;

thread_local! {
    /// The run on this thread.
    static ACCOUNT: RefCell<Option<Account>> = const { RefCell::new(None) };
}

/// Counts the memory of all runs. Only inspections may use its last quarter.
#[derive(Debug, Default)]
pub struct RunBudget {
    limit: AtomicU64,
    used: AtomicU64,
    /// The bytes of each claim that waits, and their sum.
    waiting: Mutex<BTreeMap<Turn, u64>>,
    waiting_bytes: AtomicU64,
    tickets: AtomicU64,
}

/// A claim's place in the order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    is_ordinary: bool,
    ticket: u64,
}

/// The memory that one request waits for, or has been granted. Empty until one of its runs is contended.
#[derive(Debug, Default)]
pub struct Claim(Mutex<Option<Place>>);

#[derive(Debug)]
struct Place {
    budget: Arc<RunBudget>,
    turn: Turn,
    /// The bytes that count as used. 0 while it waits.
    granted: u64,
}

impl Claim {
    /// Returns whether one of the request's runs has been contended.
    pub fn is_made(&self) -> bool {
        self.0.lock().is_some()
    }

    /// Returns whether the request must not run yet.
    pub fn is_waiting(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|place| place.granted == 0)
    }

    /// Reserves the memory if it is free, and no earlier claim needs it. Returns whether the request may run.
    pub fn try_grant(&self) -> bool {
        let mut place = self.0.lock();
        let Some(Place { budget, turn, granted: granted @ 0 }) = &mut *place else { return true };
        let (waiting, ceiling) = (budget.waiting.lock(), budget.ceiling(!turn.is_ordinary));
        // The limit may have been lowered meanwhile.
        let bytes = waiting[turn].min(ceiling).max(1);
        if budget.try_add(bytes, ceiling.saturating_sub(bytes_before(&waiting, *turn))) {
            *granted = bytes;
            drop(waiting);
            budget.set_waiting(*turn, 0);
        }
        *granted != 0
    }

    /// Waits for `bytes`. A claim keeps its turn, and doubles, since each run shows only the first block that it lacked.
    fn make(&self, budget: &Arc<RunBudget>, is_line: bool, bytes: u64) {
        let mut place = self.0.lock();
        let place = place.get_or_insert_with(|| {
            let turn = Turn { is_ordinary: !is_line, ticket: budget.tickets.fetch_add(1, Relaxed) };
            Place { budget: Arc::clone(budget), turn, granted: 0 }
        });
        let granted = std::mem::take(&mut place.granted);
        budget.set_waiting(place.turn, bytes.max(2 * granted).min(budget.ceiling(is_line)).max(1));
        budget.used.fetch_sub(granted, Relaxed);
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.budget.set_waiting(self.turn, 0);
        self.budget.used.fetch_sub(self.granted, Relaxed);
    }
}

fn bytes_before(waiting: &BTreeMap<Turn, u64>, turn: Turn) -> u64 {
    waiting.range(..turn).map(|(_, bytes)| bytes).sum()
}

impl RunBudget {
    /// Creates a budget of `limit` bytes. By default it follows the memory of the machine or its cgroup.
    pub fn new(limit: Option<u64>) -> Arc<Self> {
        let budget = Self::default();
        budget.set_limit(limit);
        Arc::new(budget)
    }

    /// Changes the limit for the runs that begin from now on.
    pub fn set_limit(&self, limit: Option<u64>) {
        let default = || total_bytes().map_or(BUDGET_BYTES_UNKNOWN, default_limit);
        self.limit.store(limit.unwrap_or_else(default), Relaxed);
    }

    /// Returns the limit of the budget that the run on this thread is charged to.
    pub fn current_limit() -> Option<u64> {
        ACCOUNT.with_borrow(|account| account.as_ref().map(|account| account.limit))
    }

    /// Calls `run` within the budget. The runs of a request that has made its `claim` must follow one another.
    ///
    /// # Errors
    /// [`RunError::OverBudget`], or [`RunError::Contended`], after which the claim waits. Any other failure of `run`
    /// is the inner result.
    pub fn run<T, E>(
        self: &Arc<Self>,
        is_line: bool,
        claim: &Claim,
        run: impl FnOnce() -> Result<T, E>,
    ) -> Result<Result<T, E>, RunError> {
        let (result, needed) = Account::new(self, is_line, claim).charge(run);
        let Some(needed) = needed.filter(|_| result.is_err()) else { return Ok(result) };
        let ceiling = self.ceiling(is_line);
        if ceiling < needed {
            return Err(RunError::OverBudget { needed, limit: ceiling });
        }
        claim.make(self, is_line, needed);
        Err(RunError::Contended)
    }

    /// Returns how far a run may fill the budget.
    fn ceiling(&self, is_line: bool) -> u64 {
        let limit = self.limit.load(Relaxed);
        if is_line { limit } else { limit - limit / 4 }
    }

    fn try_add(&self, bytes: u64, ceiling: u64) -> bool {
        let add = |used: u64| used.checked_add(bytes).filter(|sum| *sum <= ceiling);
        bytes == 0 || self.used.try_update(Relaxed, Relaxed, add).is_ok()
    }

    /// Sets the bytes that a claim waits for, and with 0 ends its wait.
    fn set_waiting(&self, turn: Turn, bytes: u64) {
        let mut waiting = self.waiting.lock();
        if bytes == 0 {
            waiting.remove(&turn)
        } else {
            waiting.insert(turn, bytes)
        };
        self.waiting_bytes.store(waiting.values().sum(), Relaxed);
    }
}

fn default_limit(total_bytes: u64) -> u64 {
    (total_bytes.saturating_sub(BASE_BYTES) / 2).max(BUDGET_BYTES_MIN)
}

/// Charges a block to the run on this thread, if there is one. Returns `false` if it must not be allocated.
#[must_use]
pub fn try_charge(bytes: u64) -> bool {
    // A thread's destructors may still use the backend.
    let charged =
        ACCOUNT.try_with(|account| account.borrow_mut().as_mut().is_none_or(|it| it.try_allocate(bytes)));
    charged.unwrap_or(true)
}

/// Credits a freed block to the run on this thread, if there is one.
pub(crate) fn credit(bytes: u64) {
    let _ = ACCOUNT.try_with(|account| account.borrow_mut().iter_mut().for_each(|it| it.release(bytes)));
}

/// One run's share of the budget, until it is dropped. Its outputs then count in the limits for responses.
#[derive(Debug)]
struct Account {
    budget: Arc<RunBudget>,
    limit: u64,
    /// How far this run may fill the budget.
    ceiling: u64,
    /// What the claims that were waiting when it began need of that.
    claimed_by_others: u64,
    /// What its own claim has reserved.
    granted: u64,
    held: u64,
    /// The bytes that the run would have held with the block that was rejected.
    needed: Option<u64>,
}

impl Account {
    fn new(budget: &Arc<RunBudget>, is_line: bool, claim: &Claim) -> Self {
        let last = Turn { is_ordinary: !is_line, ticket: u64::MAX };
        let (turn, granted) = claim.0.lock().as_ref().map_or((last, 0), |place| (place.turn, place.granted));
        let has_waiters = budget.waiting_bytes.load(Relaxed) != 0;
        Self {
            budget: Arc::clone(budget),
            limit: budget.limit.load(Relaxed),
            ceiling: budget.ceiling(is_line),
            claimed_by_others: if has_waiters { bytes_before(&budget.waiting.lock(), turn) } else { 0 },
            granted,
            held: 0,
            needed: None,
        }
    }

    /// Charges this thread's blocks to the account while `run` lasts. Also returns `needed`.
    fn charge<T>(self, run: impl FnOnce() -> T) -> (T, Option<u64>) {
        struct CloseOnDrop;
        impl Drop for CloseOnDrop {
            fn drop(&mut self) {
                ACCOUNT.set(None);
            }
        }
        ACCOUNT.set(Some(self));
        let _open = CloseOnDrop;
        (run(), ACCOUNT.with_borrow(|account| account.as_ref()?.needed))
    }

    /// Returns what counts as used while the run holds so much.
    const fn charged(&self, held: u64) -> u64 {
        if held <= SMALL_RUN_BYTES { 0 } else { held.saturating_sub(self.granted) }
    }

    fn try_allocate(&mut self, bytes: u64) -> bool {
        let held = self.held.saturating_add(bytes);
        // Small blocks are exempt only up to the limit, since a loop can accumulate any number of them.
        let is_exempt = bytes < SMALL_BLOCK_BYTES && held <= self.limit;
        // A claim that has been granted since is part of what is used.
        let claimed = self.claimed_by_others.min(self.budget.waiting_bytes.load(Relaxed));
        let ceiling = if is_exempt { u64::MAX } else { self.ceiling.saturating_sub(claimed) };
        let has_capacity = self.budget.try_add(self.charged(held) - self.charged(self.held), ceiling);
        if has_capacity {
            self.held = held;
        } else {
            self.needed = Some(held);
        }
        has_capacity
    }

    fn release(&mut self, bytes: u64) {
        // The block may be from before the run, or from another thread.
        let held = self.held.saturating_sub(bytes);
        let freed = self.charged(self.held) - self.charged(held);
        if freed != 0 {
            self.budget.used.fetch_sub(freed, Relaxed);
        }
        self.held = held;
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.release(self.held);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Simulates a run that allocates blocks of these sizes, in MiB.
    fn allocates(blocks: &[u64]) -> Result<(), RunError> {
        let has_all = blocks.iter().all(|block| try_charge(block * MIB));
        has_all.ok_or_else(|| RunError::Failed("std::bad_alloc".to_owned()))
    }

    fn holding(budget: &Arc<RunBudget>, mebibytes: u64) -> Account {
        let mut other = Account::new(budget, false, &Claim::default());
        assert!(other.try_allocate(mebibytes * MIB));
        other
    }

    #[test]
    fn only_a_run_that_is_too_large_by_itself_fails_permanently() {
        let budget = RunBudget::new(Some(100 * MIB));
        let shortage = |is_line, blocks| budget.run(is_line, &Claim::default(), || allocates(blocks)).err();
        let shortage = |is_line, blocks| {
            shortage(is_line, blocks).map(|error| {
                if matches!(error, RunError::OverBudget { .. }) { "too large" } else { "contended" }
            })
        };
        assert_eq!([shortage(false, &[40, 35]), shortage(false, &[40, 36])], [None, Some("too large")]);
        let other = holding(&budget, 75);
        assert_eq!(shortage(false, &[5]), Some("contended"));
        assert_eq!(shortage(false, &[76]), Some("too large"));
        assert_eq!(
            [shortage(false, &[2, 2]), shortage(true, &[25])],
            [None, None],
            "a small run, and a part"
        );
        drop(other);
        assert_eq!(budget.used.load(Relaxed), 0);
    }

    #[test]
    fn a_contended_run_holds_nothing_while_it_waits_and_no_later_run_takes_its_memory() {
        let (budget, claim) = (RunBudget::new(Some(100 * MIB)), Claim::default());
        let mut earlier = holding(&budget, 40);
        assert!(budget.run(false, &claim, || allocates(&[30, 30])).is_err());
        assert_eq!((budget.used.load(Relaxed), claim.try_grant()), (40 * MIB, false));
        assert!(earlier.try_allocate(10 * MIB), "a run that has begun may finish");
        let later = |is_line, block| budget.run(is_line, &Claim::default(), || allocates(&[block])).is_ok();
        assert_eq!([later(false, 5), later(false, 4), later(true, 50)], [false, true, true]);
        drop(earlier);
        assert!(claim.try_grant());
        assert_eq!(budget.run(false, &claim, || allocates(&[30, 30])), Ok(Ok(())));
        drop(claim);
        assert_eq!((budget.used.load(Relaxed), budget.waiting_bytes.load(Relaxed)), (0, 0));
    }

    #[test]
    fn a_panic_and_a_model_error_leave_nothing_charged() {
        let budget = RunBudget::new(Some(100 * MIB));
        let panics = || allocates(&[9]).map(|()| panic!("a defect"));
        assert!(crate::backend::guarded(|| budget.run::<(), _>(false, &Claim::default(), panics)).is_err());
        let error = RunError::Failed("a wrong shape".to_owned());
        assert_eq!(
            budget.run(false, &Claim::default(), || allocates(&[9]).and(Err::<(), _>(error.clone()))),
            Ok(Err(error))
        );
        assert_eq!((budget.used.load(Relaxed), RunBudget::current_limit()), (0, None));
    }

    #[test]
    fn the_default_follows_the_memory() {
        assert_eq!([256, 1024, 8192].map(|total| default_limit(total * MIB) / MIB), [64, 320, 3904]);
    }

    proptest! {
        /// Requests begin one a tick, and hold their blocks for some ticks. A flood never ends.
        #[test]
        fn a_request_runs_within_the_time_of_those_before_it(
            blocks in prop::collection::vec(5..25_u64, 1..=3),
            flood in (5..30_u64, 2..6_usize),
            begins_at in 0..10_usize,
        ) {
            let (budget, (flood_block, ticks)) = (RunBudget::new(Some(100 * MIB)), flood);
            let (mut queued, mut running) = (Vec::new(), Vec::<(usize, Account, Claim)>::new());
            let mut started_at = None;
            for now in 0..200 {
                running.retain(|(ends_at, ..)| now < *ends_at);
                queued.push((now == begins_at, Claim::default()));
                // The newest asks first, so only the budget keeps the order.
                for (is_own, claim) in queued.extract_if(.., |_| true).collect::<Vec<_>>().into_iter().rev() {
                    let mut account = claim.try_grant().then(|| Account::new(&budget, false, &claim));
                    let needs = if is_own { &blocks[..] } else { &[flood_block] };
                    let has_all = |account: &mut Account| needs.iter().all(|block| account.try_allocate(block * MIB));
                    if let Some(account) = account.take_if(has_all) {
                        started_at = started_at.or(is_own.then_some(now));
                        running.push((now + ticks, account, claim));
                        continue;
                    }
                    if let Some(needed) = account.take().and_then(|account| account.needed) {
                        claim.make(&budget, false, needed);
                    }
                    queued.insert(0, (is_own, claim));
                }
                prop_assert!(running.iter().map(|(_, account, _)| account.held).sum::<u64>() <= 75 * MIB);
            }
            prop_assert!(started_at.is_some_and(|at| at <= (begins_at + blocks.len() + 1) * (ticks + 1)), "{started_at:?}");
        }

        #[test]
        fn runs_stay_within_the_budget_and_leave_the_inspections_reserve(
            events in prop::collection::vec((0..4_usize, any::<bool>(), 5..60_u64), 0..200),
        ) {
            let budget = RunBudget::new(Some(100 * MIB));
            let mut runs: Vec<_> = (0..4).map(|_| (Account::new(&budget, false, &Claim::default()), Vec::new())).collect();
            for (run, is_freed, block) in events {
                let before: u64 = runs.iter().flat_map(|(_, blocks)| blocks).sum();
                let (account, blocks) = &mut runs[run];
                if is_freed {
                    account.release(blocks.pop().unwrap_or(0) * MIB);
                } else {
                    let is_taken = account.try_allocate(block * MIB);
                    prop_assert_eq!(is_taken, before + block <= 75);
                    blocks.extend(is_taken.then_some(block));
                }
                prop_assert!(Account::new(&budget, true, &Claim::default()).try_allocate(25 * MIB));
            }
            drop(runs);
            prop_assert_eq!(budget.used.load(Relaxed), 0);
        }
    }
}
