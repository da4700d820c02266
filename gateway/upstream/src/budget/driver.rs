//! Writes the ledgers to disk, and carries the calls between gateways.

use std::{
    convert::Infallible,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use lineside_wire::{NodeId, Period};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::{
    BORROW_TIMEOUT, BorrowParams, BorrowResult, Budget, Budgets, Host, Kind, Limits, Member, Opened,
    exchange::Call,
    file::{self, Contents},
    ledger::Now,
    limits::{Holders, Terms},
};

/// How often the member list, the date and the timers are looked at while a budget has a limit.
const TICK: Duration = Duration::from_millis(200);

/// Pause after a failed write, which keeps a full disk from being tried for every request.
const SAVE_RETRY: Duration = Duration::from_secs(1);

/// The cluster, as budgets need it.
pub trait Peers: Sync {
    /// The members, and whether the initial sync has ended. For quotas, each gateway among them is a holder.
    fn members(&self) -> (Arc<[Member]>, bool);

    /// Calls [`Budgets::lend`] on another member; `None` if the call fails.
    fn borrow(
        &self,
        from: NodeId,
        params: &BorrowParams,
    ) -> impl Future<Output = Option<BorrowResult>> + Send;
}

impl Budgets {
    /// Reads the ledgers in `directory`. Blocks, and belongs before the first request. Only the first call counts.
    pub fn open(&self, directory: &Path, host: Host, clock: impl Fn() -> SystemTime + Send + Sync + 'static) {
        let (kind, path) = (self.shared.kind, directory.join(self.shared.kind.file()));
        let today = Now::new(kind.period(), clock(), Instant::now().into_std()).day;
        let Contents { lost, upstreams: mut records } =
            file::load(&path, (kind == Kind::Upstreams).then_some(today));
        let mut budgets = self.by_name.lock();
        if self.shared.opened.set(Opened { path, host, lost, clock: Box::new(clock) }).is_err() {
            return;
        }
        for (name, budget) in budgets.iter() {
            let mut exchange = budget.exchange.lock();
            let terms = exchange.ledger.terms().clone();
            *exchange = self.shared.exchange(records.remove(name));
            exchange.ledger.configure(terms);
        }
        for (name, record) in records {
            budgets.insert(name, Arc::new(Budget::new(Arc::clone(&self.shared), Some(record))));
        }
    }

    /// Writes the file of a gateway that replaces a lost one, of which nobody knows what it has used today.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn count_today_as_used(directory: &Path, now: SystemTime) -> std::io::Result<()> {
        let today = Now::new(Period::Day, now, Instant::now().into_std()).day;
        file::store(
            &directory.join(Kind::Upstreams.file()),
            &Contents { lost: Some(today), ..Contents::default() },
        )
    }

    /// Writes ahead and borrows, until it is dropped.
    pub async fn run(self: &Arc<Self>, peers: &impl Peers) -> Infallible {
        tokio::select! {
            never = self.keep_saved() => never,
            never = self.keep_supplied(peers) => never,
        }
    }

    /// Serves another gateway's call, once the transfer is on the disk.
    ///
    /// # Errors
    /// The ledgers have not been read yet, or cannot be written.
    pub async fn lend(&self, params: &BorrowParams) -> Result<BorrowResult, String> {
        let opened = self.shared.opened.get().ok_or("this gateway is starting")?;
        let Some(budget) = self.by_name.lock().get(&params.upstream).cloned() else {
            return Ok(BorrowResult { lost: opened.lost == Some(params.day), ..BorrowResult::default() });
        };
        let (result, revision) = budget.update(|exchange, now| exchange.lend(params, now.instant));
        budget.saved(revision).await.map(|()| result)
    }

    /// Writes the exact use, so that a clean stop loses nothing.
    pub async fn close(self: &Arc<Self>) {
        for (_, budget) in self.all() {
            budget.exchange.lock().ledger.close();
        }
        self.save().await;
    }

    async fn keep_saved(self: &Arc<Self>) -> Infallible {
        loop {
            if self.save().await {
                self.shared.save_due.notified().await;
            } else {
                sleep(SAVE_RETRY).await;
            }
        }
    }

    /// Writes the file if a ledger needs it. False if that fails.
    async fn save(self: &Arc<Self>) -> bool {
        let Some(opened) = self.shared.opened.get() else { return true };
        let is_due = self.all().iter().any(|(_, budget)| budget.exchange.lock().ledger.needs_save());
        if !is_due && self.shared.disk_error.lock().is_none() {
            return true;
        }
        let budgets = Arc::clone(self);
        let error = self.worker.run(move || budgets.write()).await.err().map(|error| {
            format!("cannot write the budgets ({error}), so none can be used: free space or check the disk")
        });
        let before = std::mem::replace(&mut *self.shared.disk_error.lock(), error.clone());
        if let (None, Some(error)) = (before, &error) {
            tracing::error!(file = %opened.path.display(), error, "budgets cannot be saved");
        }
        self.shared.progress.notify_waiters();
        error.is_none()
    }

    /// Runs on the file worker, which keeps snapshots in order even when a write outlasts its timeout.
    fn write(&self) -> Result<(), String> {
        let Some(opened) = self.shared.opened.get() else { return Ok(()) };
        let mut contents = Contents { lost: opened.lost, ..Contents::default() };
        let mut snapshots = Vec::new();
        for (name, budget) in self.all() {
            let Some(snapshot) = budget.exchange.lock().ledger.snapshot() else { continue };
            contents.upstreams.insert(name, snapshot.record.clone());
            snapshots.push((budget, snapshot));
        }
        file::store(&opened.path, &contents).map_err(|error| error.to_string())?;
        for (budget, snapshot) in snapshots {
            budget.exchange.lock().ledger.mark_saved(&snapshot);
        }
        Ok(())
    }

    async fn keep_supplied(&self, peers: &impl Peers) -> Infallible {
        let mut calls = FuturesUnordered::new();
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let (is_limited, due) = self.poll(peers);
            calls.extend(due.into_iter().map(|call| async move {
                let result = timeout(BORROW_TIMEOUT, peers.borrow(call.to, &call.params)).await;
                (call, result.ok().flatten())
            }));
            tokio::select! {
                Some((call, result)) = calls.next() => {
                    if let Some(budget) = self.by_name.lock().get(&call.params.upstream) {
                        budget.update(|exchange, _| exchange.finish(&call, result));
                    }
                }
                () = self.shared.calls_due.notified() => {}
                _ = tick.tick(), if is_limited => {}
            }
        }
    }

    /// Returns whether any budget has a limit, and the calls that are due.
    fn poll(&self, peers: &impl Peers) -> (bool, Vec<Call>) {
        let (members, is_complete) = peers.members();
        let (mut is_limited, mut calls, kind) = (false, Vec::new(), self.shared.kind);
        let holders = (kind != Kind::Upstreams && is_complete).then(|| {
            Holders::All(members.iter().filter(|it| it.is_gateway).map(|it| it.node.to_string()).collect())
        });
        let mut budgets = self.by_name.lock();
        // Keys come and go, so the file would grow for ever.
        let is_gone = |budget: &Arc<Budget>| {
            Arc::strong_count(budget) == 1 && budget.exchange.lock().ledger.is_unused()
        };
        budgets.retain(|_, budget| kind == Kind::Upstreams || !is_gone(budget));
        for (name, budget) in budgets.iter() {
            budget.at_present(|exchange, now| {
                let terms = exchange.ledger.terms();
                if Arc::strong_count(budget) == 1 {
                    // Nobody has it any more. Its counts stay, in case the name returns.
                    exchange.ledger.configure(Terms { limits: Limits::default(), ..terms.clone() });
                } else if let Some(holders) = holders.as_ref().filter(|holders| **holders != terms.holders) {
                    exchange
                        .ledger
                        .configure(Terms { limits: terms.limits.clone(), holders: holders.clone() });
                }
                exchange.advance(now);
                is_limited |= exchange.ledger.limits().is_any();
                exchange.set_members(Arc::clone(&members), is_complete);
                for mut call in exchange.poll(now.instant) {
                    call.params.upstream.clone_from(name);
                    call.params.kind = kind;
                    calls.push(call);
                }
                if exchange.ledger.needs_save() {
                    self.shared.save_due.notify_one();
                }
            });
        }
        self.shared.progress.notify_waiters();
        (is_limited, calls)
    }

    fn all(&self) -> Vec<(String, Arc<Budget>)> {
        self.by_name.lock().iter().map(|(name, budget)| (name.clone(), Arc::clone(budget))).collect()
    }
}
