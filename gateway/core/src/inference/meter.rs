//! Measures what an inference has used, for its client's quotas and for the usage.

use std::sync::Arc;

use lineside_balancer::{InferCall, InferReply};
use lineside_gateway_upstream::budget::Usage;
use lineside_json::Cursor;
use lineside_wire::{Executed, Fault, GeneratedItem, ModelName, Task, duration, split_tensors};
use memchr::memmem;
use tokio::time::Instant;

use crate::{
    admission::{
        auth::Caller,
        quota::{self, QuotaReservation},
    },
    dispatch::InferenceError,
    gateway::shared::Shared,
    usage::Counts,
};

/// The usual length of a token in English text. Only the end of a generation has the true count of its prompt.
const TOKEN_BYTES: usize = 4;

/// Admits work that counts as so many `requests` to the caller's quotas, if it has any.
pub(super) async fn reserve(
    shared: &Shared,
    caller: &Caller,
    requests: u64,
) -> Result<QuotaReservation, InferenceError> {
    let Some(account) = &caller.account else { return Ok(QuotaReservation::default()) };
    let terms = Arc::clone(&account.terms());
    let reserved = terms.quotas.reserve(&account.name, requests, shared.now_ms()).await;
    reserved.map_err(|fault| InferenceError { limit: Some(quota::LIMIT), ..fault.into() })
}

/// Whether [`reserve`] has anything to do.
#[inline]
pub(super) fn has_quota(caller: &Caller) -> bool {
    caller.account.as_ref().is_some_and(|account| !account.terms().quotas.is_empty())
}

/// Returns what a call with this many `items` has used.
#[inline]
pub(super) fn of_call(call: &InferCall, items: u32, reply: &InferReply) -> Counts {
    let rows = match call.params.inputs.first().map(|input| &input.shape[..]) {
        Some([rows, _, ..]) => *rows,
        Some([texts]) if call.params.task == Some(Task::Embed) => *texts,
        _ => items.into(),
    };
    let rows = rows.max(1);
    // The rows of a batch share its run.
    let compute_us = reply.report.run_us.saturating_mul(rows) / rows.max(reply.report.batch.into());
    let task = call.params.task.and_then(|_| TaskUse::of(reply)).unwrap_or_default();
    Counts { requests: 1, rows: rows.max(task.rows), tokens: task.tokens, compute_us, ..Counts::default() }
}

/// Returns what a failed call is charged: nothing, unless it may have run.
pub(super) fn of_failure(fault: &Fault) -> Usage {
    Usage { requests: (fault.executed != Executed::No).into(), ..Usage::ZERO }
}

impl From<Counts> for Usage {
    fn from(Counts { requests, tokens, compute_us, .. }: Counts) -> Self {
        Self { requests, bytes: 0, tokens, compute_us }
    }
}

/// What only the result of a task tells.
#[derive(Default)]
struct TaskUse {
    /// Of an embedding or a ranking.
    tokens: u64,
    /// Of a table, which only the node parses.
    rows: u64,
}

impl TaskUse {
    fn of(reply: &InferReply) -> Option<Self> {
        let outputs = split_tensors(reply.result.outputs.clone(), &reply.payload).ok()?;
        outputs.iter().find_map(|output| match &*output.name {
            Task::TOKEN_COUNT => {
                let counts = output.bytes.as_chunks().0.iter().map(|it| u64::from(u32::from_le_bytes(*it)));
                Some(Self { tokens: counts.sum(), rows: 0 })
            }
            Task::PREDICTION => {
                let json = output.bytes.get(size_of::<u32>()..)?;
                // This spares other predictions a second parse.
                let tells = json.starts_with(b"{\"rows\"") || memmem::find(json, b"\"tokens\"").is_some();
                tells.then(|| Self::of_prediction(json).ok())?
            }
            _ => None,
        })
    }

    fn of_prediction(json: &[u8]) -> Result<Self, Fault> {
        let mut used = Self::default();
        Cursor::new(json, "").object(|cursor, name| match name {
            b"tokens" => cursor.value().map(|tokens| used.tokens = tokens),
            b"rows" => cursor.array(|cursor| cursor.span().map(|_| used.rows += 1)),
            _ => cursor.span().map(drop),
        })?;
        Ok(used)
    }
}

/// Charges a generation when it is dropped, so that one that is cancelled pays for what it got.
pub(super) struct GenerationMeter {
    shared: Arc<Shared>,
    caller: Caller,
    model: ModelName,
    reservation: QuotaReservation,
    counts: Counts,
    begun: Instant,
}

impl GenerationMeter {
    pub(super) fn new(
        (shared, caller): (&Arc<Shared>, &Caller),
        (model, prompt_bytes): (&ModelName, usize),
        (requests, reservation): (u64, QuotaReservation),
        begun: Instant,
    ) -> Self {
        let counts =
            Counts { requests, rows: 1, tokens: (prompt_bytes / TOKEN_BYTES) as u64, ..Counts::default() };
        Self {
            shared: Arc::clone(shared),
            caller: caller.clone(),
            model: model.clone(),
            reservation,
            counts,
            begun,
        }
    }

    /// Counts the generation's next item.
    pub(super) fn count(&mut self, item: &GeneratedItem) {
        self.counts.compute_us = duration::micros(self.begun.elapsed());
        match &item.end {
            Some(end) => {
                self.counts.tokens = u64::from(end.prompt_tokens) + u64::from(end.completion_tokens);
                // Now, so that the client's next request meets it.
                self.charge();
            }
            None => self.counts.tokens += u64::from(item.token.is_some() || !item.text.is_empty()),
        }
    }

    fn charge(&mut self) {
        let counts = std::mem::take(&mut self.counts);
        if counts.rows > 0 {
            self.reservation.settle(counts.into());
            self.shared.usage.count(&self.caller, self.model.as_str(), counts);
        }
    }
}

impl Drop for GenerationMeter {
    fn drop(&mut self) {
        self.charge();
    }
}
