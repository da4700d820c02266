//! Who has used which model, by the hour.
//!
//! ```text
//! requests ─► counters ─► the present hour ─► a file for each day ─► rows of a query, summed over the gateways
//!                         history             history                report
//! ```

mod counters;
mod history;
mod report;

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use lineside_disk::FileWorker;
use lineside_wire::{Fault, FaultCode};

use counters::Counters;
use history::History;
pub use report::{Counts, QuotaRow, Step, UsageQuery, UsageReport, UsageRow};

use crate::admission::{
    auth::{Auth, Caller},
    limit::ClientKey,
    quota::{QuotaUse, end_of_period},
};

/// How often usage is written. A gateway that is killed loses at most this.
pub const SAVE_INTERVAL: Duration = Duration::from_secs(5);

/// The usage at one gateway.
#[derive(Default)]
pub struct UsageLog {
    counters: Counters,
    history: OnceLock<Arc<History>>,
    /// Two threads, so that a long query delays no write.
    writer: FileWorker,
    reader: FileWorker,
}

impl UsageLog {
    /// Reads the present hour from `directory`. Blocks. Only the first call counts.
    pub fn open(&self, directory: PathBuf) {
        self.history.get_or_init(|| Arc::new(History::open(directory)));
    }

    /// Adds to what `caller` has used of `model`.
    #[inline]
    pub fn count(&self, caller: &Caller, model: &str, counts: Counts) {
        self.counters.add(caller, model, counts);
    }

    /// Writes what has been counted. `is_model` tells the names that clients have invented.
    ///
    /// # Errors
    /// The disk fails. The counts stay in memory.
    pub async fn save(&self, is_model: impl Fn(&str) -> bool, now_ms: u64) -> Result<(), String> {
        let Some(history) = self.collect(is_model, now_ms) else { return Ok(()) };
        let save = move || history.save().map_err(|error| error.to_string());
        self.writer.run(save).await.map_err(|error| error.to_string())
    }

    /// Returns this gateway's part of a report.
    ///
    /// # Errors
    /// The files cannot be read, or the report has too many rows.
    pub async fn report(
        &self,
        query: &UsageQuery,
        auth: &Auth,
        is_model: impl Fn(&str) -> bool,
        now_ms: u64,
    ) -> Result<UsageReport, Fault> {
        let mut report = UsageReport::new(query);
        if let Some(history) = self.collect(is_model, now_ms) {
            let query = query.clone();
            let read = self.reader.run(move || history.rows(&query).map_err(|error| error.to_string())).await;
            let failed =
                |error| Fault::new(FaultCode::Internal, format!("the usage cannot be read: {error}"));
            report.rows = read.map_err(failed)?;
        }
        for (client, name, QuotaUse { quota, here, returns_in, .. }) in quotas(auth) {
            if query.has_client(&client, &name) {
                let returns = end_of_period(now_ms, returns_in);
                report.quotas.push(QuotaRow {
                    client,
                    name,
                    quota,
                    limit: quota.amount,
                    used: here,
                    returns,
                });
            }
        }
        report.check_size()
    }

    fn collect(&self, is_model: impl Fn(&str) -> bool, now_ms: u64) -> Option<Arc<History>> {
        let history = self.history.get()?;
        let mut rows = self.counters.take();
        for row in rows.iter_mut().filter(|row| row.counts.rows == 0 && !is_model(&row.model)) {
            row.model.clear();
        }
        history.add(rows, now_ms / 1000);
        Some(Arc::clone(history))
    }
}

/// Returns the id under which a caller's usage is listed.
pub fn client_of(caller: &Caller) -> String {
    counters::Client::of(caller).to_string()
}

/// Returns the id and the name of every client that has a quota, with each of its quotas.
pub fn quotas(auth: &Auth) -> Vec<(String, String, QuotaUse)> {
    let mut all = Vec::new();
    for (client, account) in auth.keys.load().accounts() {
        let client = match client {
            ClientKey::Peer(node) => counters::Client::Certificate(node),
            _ => counters::Client::Key(account.id),
        };
        all.extend(
            account.terms().quotas.used().map(|used| (client.to_string(), account.name.clone(), used)),
        );
    }
    all
}
