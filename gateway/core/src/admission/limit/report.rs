//! Reports limits to a client: in response headers, and in the message of a rejection.

use std::{fmt::Write as _, time::Duration};

use governor::Quota;
use http::{HeaderMap, HeaderName, HeaderValue};
use lineside_wire::{Fault, FaultCode};

use super::Limit;
use crate::errors::{Rejection, whole_seconds};

const RATELIMIT: HeaderName = HeaderName::from_static("ratelimit");
const RATELIMIT_POLICY: HeaderName = HeaderName::from_static("ratelimit-policy");
/// The legacy headers, for older clients and proxies. They describe only one limit.
const X_LIMIT: HeaderName = HeaderName::from_static("x-ratelimit-limit");
const X_REMAINING: HeaderName = HeaderName::from_static("x-ratelimit-remaining");
const X_RESET: HeaderName = HeaderName::from_static("x-ratelimit-reset");

/// Maximum jitter of `Retry-After`, as a fraction of the wait, so that clients rejected together do not retry together.
const JITTER_MAX: f64 = 0.2;

impl Limit {
    /// Returns the name used in headers, bodies and messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::ClientBytes => "client-bytes",
            Self::Model => "model",
            Self::FailedKeys => "failed-keys",
        }
    }
}

/// The remaining quota of one limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    pub(super) limit: Limit,
    /// The bucket's capacity.
    burst: u32,
    /// Seconds to refill an empty bucket.
    window: u64,
    /// Tokens available now.
    pub(super) remaining: u32,
    /// Seconds until more tokens are available.
    pub(super) reset_seconds: u64,
}

impl Allowance {
    pub(super) fn new(limit: Limit, quota: Quota, remaining: u32, debt: Duration) -> Self {
        let burst = quota.burst_size().get();
        let reset = if remaining == burst { Duration::ZERO } else { quota.replenish_interval() + debt };
        Self { limit, burst, window: window(quota), remaining, reset_seconds: whole_seconds(reset) }
    }

    pub(super) fn full(limit: Limit, quota: Quota) -> Self {
        Self::new(limit, quota, quota.burst_size().get(), Duration::ZERO)
    }
}

/// Returns the time to refill an empty bucket, in whole seconds.
fn window(quota: Quota) -> u64 {
    whole_seconds(quota.replenish_interval().saturating_mul(quota.burst_size().get()))
}

/// The error for a request that exceeds a rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateLimited {
    pub limit: Limit,
    quota: Quota,
    /// Time until this limit would admit the request.
    pub(super) wait: Duration,
    /// The wait that is reported to the client. It covers the other limits too, and includes jitter.
    pub(super) retry_after: Duration,
}

impl RateLimited {
    pub(super) const fn new(limit: Limit, quota: Quota, wait: Duration) -> Self {
        Self { limit, quota, wait, retry_after: wait }
    }

    /// Extends the reported wait to `wait`.
    pub(super) fn at_least(self, wait: Duration) -> Self {
        Self { retry_after: self.retry_after.max(wait), ..self }
    }

    /// Adds jitter to the reported wait. `random` is from 0 to 1.
    pub(crate) fn with_jitter(self, random: f64) -> Self {
        let jitter = self.retry_after.mul_f64(JITTER_MAX * random.clamp(0.0, 1.0));
        Self { retry_after: self.retry_after + jitter, ..self }
    }

    /// Describes the exceeded limit and the remedy.
    fn message(&self) -> String {
        let name = self.limit.name();
        let burst = self.quota.burst_size();
        let per_second = 1e9 / self.quota.replenish_interval().as_nanos().max(1) as f64;
        // The interval is in whole nanoseconds, which distorts the fractions of high rates.
        let rate = if per_second < 100.0 { (per_second * 1e4).round() / 1e4 } else { per_second.round() };
        match self.limit {
            Limit::Client => format!(
                "too many requests from this client: the limit \"{name}\" allows {rate} a second and {burst} at once, \
                 and counts each text or document; wait, or raise gateway.rate_per_second or the client's own rate \
                 (`lineside keys update`, `lineside certs update`)"
            ),
            Limit::ClientBytes => format!(
                "too many bytes from this client: the limit \"{name}\" allows {rate} bytes a second; wait, send \
                 smaller requests (binary tensors are shorter than JSON), or raise gateway.bytes_per_second"
            ),
            Limit::Model => format!(
                "too many inferences of this model by all clients together: the limit \"{name}\" allows {rate} a \
                 second; wait, send more rows in one request, or raise gateway.model_rate_per_second"
            ),
            Limit::FailedKeys => format!(
                "too many invalid API keys from this address: the limit \"{name}\" allows {burst} a minute; \
                 `lineside keys list` on the CA host shows the valid ones"
            ),
        }
    }
}

impl From<RateLimited> for Fault {
    fn from(limited: RateLimited) -> Self {
        // Round up: a retry that is a fraction of a millisecond early would be rejected again.
        let wait = limited.retry_after.as_nanos().div_ceil(1_000_000);
        let wait = u64::try_from(wait).unwrap_or(u64::MAX);
        Self::new(FaultCode::RateLimited, limited.message()).retry_after_ms(wait)
    }
}

impl From<RateLimited> for Rejection {
    fn from(limited: RateLimited) -> Self {
        let mut rejection = Self::from(Fault::from(limited));
        rejection.limit = Some(limited.limit.name());
        rejection
    }
}

/// The remaining quota of each limit that a request was charged to, in the order of the charges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Allowances([Option<Allowance>; 4]);

impl Allowances {
    /// Records the result of a charge, replacing an earlier one of the same limit, and passes its error on.
    pub fn note(&mut self, result: Result<Allowance, RateLimited>) -> Result<(), RateLimited> {
        let allowance = match result {
            Ok(allowance) => allowance,
            Err(RateLimited { limit, quota, wait, .. }) => {
                let reset_seconds = whole_seconds(wait);
                Allowance { remaining: 0, reset_seconds, ..Allowance::full(limit, quota) }
            }
        };
        if let Some(slot) =
            self.0.iter_mut().find(|slot| slot.is_none_or(|existing| existing.limit == allowance.limit))
        {
            *slot = Some(allowance);
        }
        result.map(drop)
    }

    /// Returns whether no limit was charged.
    pub const fn is_empty(&self) -> bool {
        self.0[0].is_none()
    }

    /// Writes the two headers of draft-ietf-httpapi-ratelimit-headers-10, with one item per limit.
    ///
    /// With `legacy`, also writes `X-RateLimit-*` for the limit with the smallest remaining fraction.
    pub fn write(&self, headers: &mut HeaderMap, legacy: bool) {
        let mut policies = String::new();
        let mut states = String::new();
        for allowance in self.0.iter().flatten() {
            let Allowance { limit, burst, window, remaining, reset_seconds } = *allowance;
            let name = limit.name();
            let comma = if policies.is_empty() { "" } else { ", " };
            let unit = match limit {
                Limit::ClientBytes => ";qu=\"content-bytes\"",
                Limit::Client | Limit::Model | Limit::FailedKeys => "",
            };
            let _never_fails = write!(policies, "{comma}\"{name}\";q={burst};w={window}{unit}");
            let _never_fails = write!(states, "{comma}\"{name}\";r={remaining};t={reset_seconds}");
        }
        if policies.is_empty() {
            return;
        }
        let value = |text: String| HeaderValue::try_from(text).expect("digits, names and quotes are legal");
        headers.insert(RATELIMIT_POLICY, value(policies));
        headers.insert(RATELIMIT, value(states));
        let fraction = |allowance: &&Allowance| {
            u64::from(allowance.remaining) * u64::from(u32::MAX) / u64::from(allowance.burst.max(1))
        };
        if let Some(tightest) = self.0.iter().flatten().min_by_key(fraction).filter(|_| legacy) {
            headers.insert(X_LIMIT, tightest.burst.into());
            headers.insert(X_REMAINING, tightest.remaining.into());
            headers.insert(X_RESET, tightest.reset_seconds.into());
        }
    }
}
