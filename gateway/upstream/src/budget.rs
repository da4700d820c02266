//! Budgets that the cluster as a whole does not exceed: those of upstreams, and the quotas of clients.
//!
//! ```text
//! limit ─► divided among the holders ─► lent between gateways ─► written ahead ─► reserved ─► settled
//!          share, exchange              exchange                 ledger, file
//! ```
//!
//! Each day or month (UTC) a holder takes its share of the limit. From then on budget only moves: a lender has the transfer on
//! its disk before it responds, and a gateway has a request's use on its disk before the request leaves. So a crash or
//! a partition can strand budget, but cannot multiply it. `ledger` and `exchange` are pure, `driver` does the I/O.

mod driver;
mod exchange;
mod file;
mod ledger;
mod limits;
mod messages;
mod report;
mod share;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
mod usage;

use std::{
    collections::BTreeMap,
    hash::{BuildHasher as _, RandomState},
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::{Duration, SystemTime},
};

use lineside_disk::FileWorker;
use lineside_wire::wall_clock;
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

pub use driver::Peers;
use exchange::Exchange;
pub use exchange::Member;
use ledger::{Day, Ledger, LedgerId, Now, Record, Revision};
use limits::{Holders, Terms};
pub use limits::{Kind, Limits};
pub use messages::{BorrowParams, BorrowResult};
use parking_lot::Mutex;
pub use share::Host;
pub use usage::Usage;

use crate::config::UpstreamConfig;

/// Longest wait for another gateway: a round trip and a write to a slow flash card. One that misses it is not waited
/// for again until it has responded.
const BORROW_TIMEOUT: Duration = Duration::from_secs(1);

/// Longest wait for the own disk: the write in progress and the next one.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// One gateway's budgets of one kind. One with a limit admits nothing without [`Self::open`] and
/// [`Self::run`].
#[derive(Default)]
pub struct Budgets {
    by_name: Mutex<BTreeMap<String, Arc<Budget>>>,
    shared: Arc<Shared>,
    worker: FileWorker,
}

/// This gateway's part of one budget. The default has no limits.
pub struct Budget {
    exchange: Mutex<Exchange>,
    shared: Arc<Shared>,
}

/// Why a request does not fit.
#[derive(Clone, Debug)]
pub struct OverBudget {
    /// For an upstream: which setting, how much is left, and what to do.
    pub message: String,
    pub cause: Shortage,
    pub retry_after: Duration,
    /// Whether the request exceeds a whole day's budget, so that no wait helps.
    pub is_too_large: bool,
}

/// What keeps a request from fitting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// The cluster lacks these amounts, until the period ends.
    Spent(Usage),
    /// The gateway of this name may have more, and does not respond.
    Unreachable(String),
    /// The gateways have yet to agree, or requests that run may leave some.
    Pending,
    /// The use cannot be written to the disk.
    Disk,
}

/// A budget as this gateway knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BudgetStatus {
    pub limits: Limits,
    /// By this gateway, today.
    pub used: Usage,
    /// What this gateway can still use today without asking another; 0 where there is no limit.
    pub left: Usage,
    /// What is wrong now, such as a spent budget, and what to do.
    pub problem: Option<String>,
}

/// Reserved use. Dropped unsettled, all of it counts as used.
pub struct BudgetReservation {
    budget: Arc<Budget>,
    day: Day,
    reserved: Usage,
    used: Usage,
}

/// What the budgets of a gateway have in common.
#[derive(Default)]
struct Shared {
    kind: Kind,
    opened: OnceLock<Opened>,
    /// Why the last write failed.
    disk_error: Mutex<Option<String>>,
    /// These two wake the driver.
    save_due: Notify,
    calls_due: Notify,
    /// Wakes the requests that wait for the disk or for another gateway.
    progress: Notify,
}

struct Opened {
    path: PathBuf,
    host: Host,
    /// The day on which the file was found damaged.
    lost: Option<Day>,
    clock: Box<dyn Fn() -> SystemTime + Send + Sync>,
}

/// A request that waits for borrowed budget.
struct Demand<'a>(&'a Budget, Usage);

impl Budgets {
    /// Creates the budgets of one kind, without any.
    #[must_use]
    pub fn new(kind: Kind) -> Self {
        Self { shared: Arc::new(Shared { kind, ..Shared::default() }), ..Self::default() }
    }

    /// Whose budgets these are.
    pub fn kind(&self) -> Kind {
        self.shared.kind
    }

    /// Returns the budget of this upstream, with these limits in force. A name keeps its counts across reloads.
    pub fn of(&self, upstream: &UpstreamConfig) -> Arc<Budget> {
        self.configure(upstream.name.clone(), |_| Terms::from(&upstream.budget))
    }

    /// Returns the budget of the client with this id, with these limits in force. All gateways hold a share.
    pub fn of_client(&self, id: String, limits: Limits) -> Arc<Budget> {
        self.configure(id, |before| Terms { limits, holders: Holders::All(before.holders.names().to_vec()) })
    }

    fn configure(&self, name: String, terms: impl FnOnce(&Terms) -> Terms) -> Arc<Budget> {
        let mut budgets = self.by_name.lock();
        let create = || Arc::new(Budget::new(Arc::clone(&self.shared), None));
        let budget = budgets.entry(name).or_insert_with(create);
        budget.update(|exchange, _| exchange.ledger.configure(terms(exchange.ledger.terms())));
        self.shared.calls_due.notify_one();
        Arc::clone(budget)
    }
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(Arc::default(), None)
    }
}

impl Budget {
    /// Reserves the most that a request can use. Returns at once unless the disk or another gateway is needed.
    /// Cancelled, it reserves nothing.
    pub async fn reserve(self: &Arc<Self>, worst_case: Usage) -> Result<BudgetReservation, OverBudget> {
        let (day, unsaved) = match self.update(|exchange, _| exchange.reserve(worst_case)) {
            Some(reserved) => reserved,
            None => self.borrow(worst_case).await?,
        };
        let mut reservation =
            BudgetReservation { budget: Arc::clone(self), day, reserved: worst_case, used: Usage::ZERO };
        if let Some(revision) = unsaved {
            let rejection = |message| OverBudget {
                message,
                cause: Shortage::Disk,
                retry_after: report::RETRY_SOON,
                is_too_large: false,
            };
            self.saved(revision).await.map_err(rejection)?;
        }
        reservation.used = worst_case;
        Ok(reservation)
    }

    /// Whether tokens are limited, so that a generation needs an upper bound.
    pub(crate) fn limits_tokens(&self) -> bool {
        self.exchange.lock().ledger.limits().tokens.is_some()
    }

    /// Whether requests are being rejected for lack of budget.
    pub fn is_spent(&self) -> bool {
        self.at_present(|exchange, now| exchange.is_spent(now))
    }

    /// What all gateways have used, by their last responses, and when the period ends.
    pub fn used_by_all(&self) -> (Usage, Duration) {
        self.at_present(|exchange, now| {
            let elsewhere = exchange.responses().map(|(_, response)| response.used);
            (elsewhere.chain([exchange.ledger.used()]).sum(), now.until_midnight)
        })
    }

    pub fn status(&self) -> BudgetStatus {
        let mut status = self.at_present(|exchange, now| exchange.status(now));
        if status.limits.is_any() {
            status.problem = self.shared.disk_error.lock().clone().or(status.problem);
        }
        status
    }

    fn new(shared: Arc<Shared>, record: Option<Record>) -> Self {
        Self { exchange: Mutex::new(shared.exchange(record)), shared }
    }

    /// Runs `work` on today's state.
    fn at_present<T>(&self, work: impl FnOnce(&mut Exchange, Now) -> T) -> T {
        let mut exchange = self.exchange.lock();
        let now = self.shared.now();
        exchange.advance(now);
        work(&mut exchange, now)
    }

    /// As [`Self::at_present`], and wakes the driver if that leaves it something to do.
    fn update<T>(&self, work: impl FnOnce(&mut Exchange, Now) -> T) -> T {
        self.at_present(|exchange, now| {
            let result = work(exchange, now);
            if exchange.ledger.needs_save() {
                self.shared.save_due.notify_one();
            }
            if exchange.is_in_need() {
                self.shared.calls_due.notify_one();
            }
            result
        })
    }

    /// Reserves `amount` as soon as other gateways have lent what is missing.
    async fn borrow(&self, amount: Usage) -> Result<(Day, Option<Revision>), OverBudget> {
        let since = Instant::now().into_std();
        if self.at_present(|exchange, _| exchange.may_get(amount, since)) {
            self.update(|exchange, _| exchange.add_demand(amount, since));
            let _demand = Demand(self, amount);
            let attempt = |exchange: &mut Exchange, _| match exchange.reserve(amount) {
                None if exchange.may_get(amount, since) => None,
                outcome => Some(outcome),
            };
            // An attempt must not wake the driver, which would wake this request in turn.
            if let Some(reserved) = self.wait(BORROW_TIMEOUT, || self.at_present(attempt)).await.flatten() {
                return Ok(self.update(|_, _| reserved));
            }
        }
        self.update(|exchange, now| exchange.reserve(amount).ok_or_else(|| exchange.reject(amount, now)))
    }

    /// Waits until `revision` is on the disk.
    async fn saved(&self, revision: Revision) -> Result<(), String> {
        let outcome = || {
            let is_saved = self.exchange.lock().ledger.is_saved(revision);
            if is_saved { Some(Ok(())) } else { self.shared.disk_error.lock().clone().map(Err) }
        };
        let late = || Err(format!("the budget was not written within {SAVE_TIMEOUT:?}: check the disk"));
        self.wait(SAVE_TIMEOUT, outcome).await.unwrap_or_else(late)
    }

    async fn wait<T>(&self, within: Duration, outcome: impl Fn() -> Option<T>) -> Option<T> {
        let waiting = async {
            loop {
                // Created first, so that progress during the check is not missed.
                let progress = self.shared.progress.notified();
                if let Some(outcome) = outcome() {
                    return outcome;
                }
                progress.await;
            }
        };
        timeout(within, waiting).await.ok()
    }
}

impl BudgetReservation {
    /// Counts what was used, also beyond the reservation, and releases the rest.
    pub fn settle(mut self, used: Usage) {
        self.used = used;
    }
}

impl Drop for BudgetReservation {
    fn drop(&mut self) {
        self.budget.update(|exchange, _| exchange.ledger.settle(self.day, self.reserved, self.used));
    }
}

impl Drop for Demand<'_> {
    fn drop(&mut self) {
        self.0.exchange.lock().remove_demand(self.1);
    }
}

impl Shared {
    fn now(&self) -> Now {
        let wall = self.opened.get().map_or_else(wall_clock, |opened| (opened.clock)());
        Now::new(self.kind.period(), wall, Instant::now().into_std())
    }

    fn exchange(&self, record: Option<Record>) -> Exchange {
        let now = self.now();
        let record = record.unwrap_or_else(|| Record::new(LedgerId(RandomState::new().hash_one(())), now));
        let opened = self.opened.get();
        let host = opened.map(|opened| opened.host.clone());
        Exchange::new(Ledger::new(record, host, opened.and_then(|opened| opened.lost), now))
    }
}
