//! The quotas of clients. Each is a [budget](lineside_gateway_upstream::budget) of which every gateway holds a share.
//!
//! Tokens and compute time are known only afterwards. So a request is admitted while any is left, and then charged what
//! it has used: a quota is exceeded by at most the requests that were running when it ran out.

use std::{sync::Arc, time::Duration};

use lineside_certs::ApiKeyId;
use lineside_gateway_upstream::budget::{
    Budget, BudgetReservation, Budgets, Kind, Limits, OverBudget, Shortage, Usage,
};
use lineside_wire::{Fault, FaultCode, Period, Quota, QuotaUnit, time};

/// The name of the limit in a rejection.
pub(crate) const LIMIT: &str = "quota";

/// `Retry-After` while more may turn up before the period ends.
const RETRY_SOON: Duration = Duration::from_secs(5);

/// The ledgers of all clients at one gateway, for each [`Period`].
pub struct Quotas([Arc<Budgets>; 2]);

/// One client's quotas, by period.
#[derive(Default)]
pub(crate) struct ClientQuotas(Vec<(Vec<Quota>, Arc<Budget>)>);

/// A request's claim on its client's quotas. Dropped unsettled, it counts as one request.
#[derive(Default)]
pub(crate) struct QuotaReservation(Vec<BudgetReservation>);

/// How much of a quota is used.
pub struct QuotaUse {
    pub quota: Quota,
    /// By this gateway.
    pub here: u64,
    /// By all gateways, as of a few seconds ago.
    pub everywhere: u64,
    /// The time until the period ends.
    pub returns_in: Duration,
}

impl Default for Quotas {
    fn default() -> Self {
        Self(Period::ALL.map(|period| Arc::new(Budgets::new(Kind::Quotas(period)))))
    }
}

impl Quotas {
    /// The ledgers, which the member opens, runs and closes.
    pub const fn budgets(&self) -> &[Arc<Budgets>] {
        &self.0
    }

    /// Puts a client's sorted `quotas` in force. What it has used in this period stays.
    pub(crate) fn of(&self, client: [u8; 8], quotas: &[Quota]) -> ClientQuotas {
        let budget = |quotas: &[Quota]| {
            let limit = |unit| quotas.iter().find(|quota| quota.unit == unit).map(|quota| quota.amount);
            let [requests, tokens, compute_us] =
                [QuotaUnit::Requests, QuotaUnit::Tokens, QuotaUnit::Compute].map(limit);
            let limits = Limits { requests, tokens, compute_us, bytes: None };
            (
                quotas.to_vec(),
                self.0[quotas[0].period as usize].of_client(ApiKeyId(client).to_string(), limits),
            )
        };
        ClientQuotas(quotas.chunk_by(|one, other| one.period == other.period).map(budget).collect())
    }
}

impl ClientQuotas {
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Admits work that counts as so many `requests`. Waits only for the disk, or for another gateway that may lend.
    ///
    /// # Errors
    /// `RATE_LIMITED`, with the time at which the quota returns.
    pub(crate) async fn reserve(
        &self,
        client: &str,
        requests: u64,
        now_ms: u64,
    ) -> Result<QuotaReservation, Fault> {
        let mut reserved = QuotaReservation::default();
        // The month first: a client that has spent both must not be told to return tomorrow.
        for (quotas, budget) in self.0.iter().rev() {
            match budget.reserve(Usage { requests, bytes: 0, tokens: 1, compute_us: 1 }).await {
                Ok(reservation) => reserved.0.push(reservation),
                Err(over) => {
                    reserved.settle(Usage::ZERO);
                    return Err(rejection(client, (quotas, budget.used_by_all().0), over, now_ms));
                }
            }
        }
        Ok(reserved)
    }

    pub(crate) fn used(&self) -> impl Iterator<Item = QuotaUse> {
        self.0.iter().flat_map(|(quotas, budget)| {
            let (here, (everywhere, returns_in)) = (budget.status().used, budget.used_by_all());
            quotas.iter().map(move |&quota| {
                let [here, everywhere] = [here, everywhere].map(|usage| part(usage, quota.unit));
                QuotaUse { quota, here, everywhere, returns_in }
            })
        })
    }
}

impl QuotaReservation {
    /// Charges what was used, and releases the rest.
    pub(crate) fn settle(&mut self, used: Usage) {
        self.0.drain(..).for_each(|reservation| reservation.settle(used));
    }
}

const fn part(usage: Usage, unit: QuotaUnit) -> u64 {
    match unit {
        QuotaUnit::Requests => usage.requests,
        QuotaUnit::Tokens => usage.tokens,
        QuotaUnit::Compute => usage.compute_us,
    }
}

fn rejection(client: &str, (quotas, used): (&[Quota], Usage), over: OverBudget, now_ms: u64) -> Fault {
    let (message, wait) = match over.cause {
        Shortage::Spent(lacking) => {
            let quota = quotas.iter().find(|quota| part(lacking, quota.unit) > 0).unwrap_or(&quotas[0]);
            let returns = time::text(end_of_period(now_ms, over.retry_after) * 1000);
            // The tenth allows for counts that are on their way.
            let is_stranded = part(used, quota.unit) < quota.amount - quota.amount / 10;
            let what = if is_stranded { "all that the present gateways hold of" } else { "up" };
            let text = format!(
                "{client:?} has used {what} its quota {quota}, which returns at {returns}: wait, or have it raised with \
                 --quota of `lineside keys update` or `lineside certs update`"
            );
            (text, over.retry_after)
        }
        Shortage::Unreachable(other) => {
            let text = format!(
                "{client:?} has used up this gateway's share of its quota, and the gateway {other} has the rest but does \
                 not respond: call that gateway, or start it"
            );
            (text, RETRY_SOON)
        }
        Shortage::Pending => {
            (format!("this gateway has none of the quota of {client:?} at the moment: try again"), RETRY_SOON)
        }
        Shortage::Disk => {
            (format!("the quota of {client:?} cannot be counted: {}", over.message), RETRY_SOON)
        }
    };
    Fault::new(FaultCode::RateLimited, message).retry_after_ms(wait.as_millis() as u64 + 1)
}

/// Returns the end of a period in seconds since 1970. It is rounded to a minute, since its two parts are of two clocks.
pub fn end_of_period(now_ms: u64, left: Duration) -> u64 {
    (now_ms / 1000 + left.as_secs() + 30) / 60 * 60
}
