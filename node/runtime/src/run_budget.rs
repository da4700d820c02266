//! The memory budget that all runs of a node share.
//!
//! The backend's allocator charges each tensor to the run on its thread, and fails the run when the budget is
//! exhausted. Decoding an image counts as a run too. A failed run frees all that it had, so no run waits while it holds
//! memory, and there is no deadlock.
//!
//! ```text
//!   a tensor does not fit ─┬─ the run alone is above its limit ─▸ too large, permanently
//!                          └─ other runs hold the memory ───────▸ wait, reserve what it needed, run again
//!                                                                   └─ no time left ─▸ contended
//! ```
//!
//! ONNX Runtime's own limit, an arena's `max_mem`, cannot tell these two cases apart, and counts weights and free
//! regions too.

use std::{
    cell::RefCell,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use crate::{backend::RunError, memory::total_bytes};

const MIB: u64 = 1 << 20;

/// The memory that the default budget leaves for the program and its models, before it takes half of the rest.
const BASE_BYTES: u64 = 384 * MIB;

/// The smallest default. It holds a few runs of ResNet-50.
const BUDGET_BYTES_MIN: u64 = 64 * MIB;

/// The budget if the system does not report its memory.
const BUDGET_BYTES_UNKNOWN: u64 = 4 << 30;

/// A run that holds no more than this is never failed, so that a large request does not stall a small model.
const SMALL_RUN_BYTES: u64 = 4 * MIB;

/// Smaller blocks are exempt too. Operators allocate them inside parallel loops, which an error cannot leave safely.
const SMALL_BLOCK_BYTES: u64 = 64 << 10;

/// How often a waiting run polls for free memory. Runs that exhaust a budget take far longer.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The prefixes of the error messages. [`RunError`] cannot gain a variant, and its text is also exchanged with isolated
/// processes.
const TOO_LARGE: &str = "it needs more memory than one run may take";
const CONTENDED: &str = "other runs hold the node's memory";

thread_local! {
    /// The run on this thread.
    static ACCOUNT: RefCell<Option<Account>> = const { RefCell::new(None) };
}

/// Why a run did not get its memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Shortage {
    /// The run exceeds its limit on its own.
    TooLarge,
    /// The run would fit without the other runs.
    Contended,
}

impl Shortage {
    /// Returns the shortage that an error of [`RunBudget::run`] reports, if any.
    pub fn of(error: &RunError) -> Option<Self> {
        match error {
            RunError::Failed(text) if text.starts_with(TOO_LARGE) => Some(Self::TooLarge),
            RunError::Failed(text) if text.starts_with(CONTENDED) => Some(Self::Contended),
            _ => None,
        }
    }
}

/// Counts the memory of all runs. Only inspections may use its last quarter.
#[derive(Debug)]
pub struct RunBudget {
    limit: AtomicU64,
    used: AtomicU64,
}

impl RunBudget {
    /// Creates a budget of `limit` bytes. By default it follows the memory of the machine or its cgroup.
    pub fn new(limit: Option<u64>) -> Arc<Self> {
        let budget = Self { limit: AtomicU64::new(0), used: AtomicU64::new(0) };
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

    /// Calls `run` within the budget. If other runs hold the memory, it waits and retries, unless `may_wait` returns
    /// `false` first.
    ///
    /// # Errors
    /// One for each [`Shortage`]. Any other failure of `run` is the inner result.
    pub fn run<T, E>(
        self: &Arc<Self>,
        is_line: bool,
        may_wait: impl Fn() -> bool,
        mut run: impl FnMut() -> Result<T, E>,
    ) -> Result<Result<T, E>, RunError> {
        let mut account = Account::new(self, is_line);
        loop {
            let (result, needed) = account.charge(&mut run);
            let Some(needed) = needed.filter(|_| result.is_err()) else {
                return Ok(result);
            };
            account = Account::new(self, is_line);
            if account.ceiling < needed {
                return Err(RunError::Failed(format!(
                    "{TOO_LARGE} (at least {} MiB, and the limit is {} MiB): send fewer rows or a smaller input, or \
                     raise node.run_memory_max",
                    needed.div_ceil(MIB),
                    account.ceiling / MIB
                )));
            }
            while !account.try_reserve(needed) {
                if !may_wait() {
                    let text = format!("{CONTENDED} (node.run_memory_max); try again shortly");
                    return Err(RunError::Failed(text));
                }
                thread::sleep(POLL_INTERVAL);
            }
        }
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

/// One run's share of the budget: the larger of `held` and `reserved`, until it is dropped. Its outputs then count in the
/// limits for responses.
#[derive(Debug)]
struct Account {
    budget: Arc<RunBudget>,
    limit: u64,
    /// How far this run may fill the budget.
    ceiling: u64,
    held: u64,
    reserved: u64,
    /// The bytes that the run would have held with the block that was rejected.
    needed: Option<u64>,
}

impl Account {
    fn new(budget: &Arc<RunBudget>, is_line: bool) -> Self {
        let limit = budget.limit.load(Relaxed);
        let ceiling = if is_line { limit } else { limit - limit / 4 };
        Self { budget: Arc::clone(budget), limit, ceiling, held: 0, reserved: 0, needed: None }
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

    fn charged(&self) -> u64 {
        self.held.max(self.reserved)
    }

    fn try_add(&self, bytes: u64, ceiling: u64) -> bool {
        let add = |used: u64| used.checked_add(bytes).filter(|sum| *sum <= ceiling);
        bytes == 0 || self.budget.used.try_update(Relaxed, Relaxed, add).is_ok()
    }

    fn try_reserve(&mut self, bytes: u64) -> bool {
        let has_capacity = self.try_add(bytes, self.ceiling);
        self.reserved = if has_capacity { bytes } else { 0 };
        has_capacity
    }

    fn try_allocate(&mut self, bytes: u64) -> bool {
        let held = self.held.saturating_add(bytes);
        // Small blocks are exempt only up to the limit, since a loop can accumulate any number of them.
        let is_exempt = held <= SMALL_RUN_BYTES || (bytes < SMALL_BLOCK_BYTES && held <= self.limit);
        let ceiling = if is_exempt { u64::MAX } else { self.ceiling };
        let has_capacity = self.try_add(held.saturating_sub(self.charged()), ceiling);
        if has_capacity {
            self.held = held;
        } else {
            self.needed = Some(held);
        }
        has_capacity
    }

    fn release(&mut self, bytes: u64) {
        let before = self.charged();
        // The block may be from before the run, or from another thread.
        self.held = self.held.saturating_sub(bytes);
        self.budget.used.fetch_sub(before - self.charged(), Relaxed);
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.charged(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proptest::prelude::*;

    use super::*;

    /// Simulates a run that allocates blocks of these sizes, in MiB.
    fn allocates(blocks: &[u64]) -> Result<(), RunError> {
        let has_all = blocks.iter().all(|block| try_charge(block * MIB));
        has_all.ok_or_else(|| RunError::Failed("std::bad_alloc".to_owned()))
    }

    fn holding(budget: &Arc<RunBudget>, mebibytes: u64) -> Account {
        let mut other = Account::new(budget, false);
        assert!(other.try_allocate(mebibytes * MIB));
        other
    }

    #[test]
    fn only_a_run_that_is_too_large_by_itself_fails_permanently() {
        let budget = RunBudget::new(Some(100 * MIB));
        let shortage = |is_line, blocks| budget.run(is_line, || false, || allocates(blocks)).err();
        let shortage = |is_line, blocks| shortage(is_line, blocks).map(|error| Shortage::of(&error).unwrap());
        assert_eq!(
            [shortage(false, &[40, 35]), shortage(false, &[40, 36])],
            [None, Some(Shortage::TooLarge)]
        );
        let other = holding(&budget, 75);
        assert_eq!(shortage(false, &[5]), Some(Shortage::Contended));
        assert_eq!(shortage(false, &[76]), Some(Shortage::TooLarge));
        assert_eq!(
            [shortage(false, &[2, 2]), shortage(true, &[25])],
            [None, None],
            "a small run, and a part"
        );
        drop(other);
        assert_eq!(budget.used.load(Relaxed), 0);
    }

    #[test]
    fn a_contended_run_holds_nothing_while_it_waits_and_then_has_its_memory() {
        let budget = RunBudget::new(Some(100 * MIB));
        let (other, attempts) = (Cell::new(Some(holding(&budget, 40))), Cell::new(0));
        let may_wait = || budget.used.load(Relaxed) == 40 * MIB && other.take().is_some();
        let ran = budget.run(false, may_wait, || {
            attempts.set(attempts.get() + 1);
            assert!(attempts.get() == 1 || !Account::new(&budget, false).try_allocate(16 * MIB));
            allocates(&[30, 30])
        });
        assert_eq!((ran, attempts.get(), budget.used.load(Relaxed)), (Ok(Ok(())), 2, 0));
    }

    #[test]
    fn a_panic_and_a_model_error_leave_nothing_charged() {
        let budget = RunBudget::new(Some(100 * MIB));
        let panics = || allocates(&[9]).map(|()| panic!("a defect"));
        assert!(crate::backend::guarded(|| budget.run::<(), _>(false, || true, panics)).is_err());
        let error = RunError::Failed("a wrong shape".to_owned());
        assert_eq!(
            budget.run(false, || true, || allocates(&[9]).and(Err::<(), _>(error.clone()))),
            Ok(Err(error))
        );
        assert_eq!((budget.used.load(Relaxed), RunBudget::current_limit()), (0, None));
    }

    #[test]
    fn the_default_follows_the_memory() {
        assert_eq!([256, 1024, 8192].map(|total| default_limit(total * MIB) / MIB), [64, 320, 3904]);
    }

    proptest! {
        #[test]
        fn runs_stay_within_the_budget_and_leave_the_inspections_reserve(
            events in prop::collection::vec((0..4_usize, any::<bool>(), 5..60_u64), 0..200),
        ) {
            let budget = RunBudget::new(Some(100 * MIB));
            let mut runs: Vec<_> = (0..4).map(|_| (Account::new(&budget, false), Vec::new())).collect();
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
                prop_assert!(Account::new(&budget, true).try_allocate(25 * MIB));
            }
            drop(runs);
            prop_assert_eq!(budget.used.load(Relaxed), 0);
        }
    }
}
