//! Enrolment: exchanges a join token for a first certificate.
//!
//! Every attempt sends the same certificate request, which makes retries idempotent: for the same token and request,
//! any CA host (a member with the CA's key) returns the same certificate. A lost response therefore does not waste the
//! token.

mod failure;

use std::{net::SocketAddr, time::Duration};

use lineside_certs::{CertificateRequest, Issued, Token};
use lineside_mesh::JOIN_TIME_MAX;
use lineside_wire::{Enrolled, Role, time::unix_seconds, wall_clock};
use tokio::{
    net::lookup_host,
    time::{Instant, sleep_until, timeout, timeout_at},
};
use tracing::{debug, info, warn};

use failure::NextStep;
pub use failure::{EnrolFailure, TokenFate, Tried, TryError};

/// Timeout for one round over all addresses. Short, because a user is waiting.
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum total wait while rate limited: the default lifetime of a token.
const RATE_LIMIT_TIMEOUT: Duration = lineside_certs::TOKEN_LIFETIME;

/// Shortest rate limit delay that is logged.
const LOGGED_WAIT_MIN: Duration = Duration::from_secs(2);

/// Timeout for one address: the protocol's limit for a join, plus time to close the connection.
const ATTEMPT_TIMEOUT: Duration = JOIN_TIME_MAX.saturating_add(Duration::from_secs(1));

/// Timeout for one DNS lookup, so that a dead name server leaves time for the other addresses.
const DNS_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of addresses tried per host name. A machine usually has one or two.
const ADDRESSES_PER_NAME_MAX: usize = 4;

/// Minimum delay before a retry after rate limiting.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);

/// Largest clock skew from the CA host that causes no warning.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(5 * 60);

/// Requests a first certificate with a join token, trying the token's addresses in order.
///
/// `role` must match the token's role, and a name in the token overrides `name`. Nothing is stored: see
/// [`Identity::store`](lineside_certs::Identity::store) and [`Identity::of`](lineside_certs::Identity::of).
///
/// Completes within 30 s, unless a CA host rate limits this address; it then retries for up to 15 minutes. Dropping the
/// future cancels the enrolment, but the token may already have been used.
///
/// # Errors
/// No usable certificate was issued. [`EnrolFailure::fate`] returns whether the token can still be used.
pub async fn enrol(token: &Token, role: Role, name: &str) -> Result<Issued, EnrolFailure> {
    let request = CertificateRequest::new();
    let mut enrolment =
        Enrolment { token, role, name, request: &request, deadline: Instant::now() + ROUND_TIMEOUT };
    let (address, response) = enrolment.run().await?;
    warn_of_clock_skew(address, response.now);
    let issued = request.complete(&response, Some(token.authority()));
    issued.map_err(|error| EnrolFailure::Answer { address, error })
}

/// Warns of clock skew, which would later disturb certificate validation. `ca_time` is Unix time in seconds.
fn warn_of_clock_skew(address: SocketAddr, ca_time: u64) {
    let local_time = unix_seconds(wall_clock());
    if local_time.abs_diff(ca_time) > CLOCK_SKEW_MAX.as_secs() {
        let ahead_s = i128::from(ca_time) - i128::from(local_time);
        warn!(%address, %ahead_s, "the CA host's clock differs from this machine's: set the one that is wrong");
    }
}

/// The state of one enrolment across its rounds.
struct Enrolment<'a> {
    token: &'a Token,
    role: Role,
    name: &'a str,
    request: &'a CertificateRequest,
    /// The deadline of the current round.
    deadline: Instant,
}

/// The failures of one round over the addresses.
#[derive(Default)]
struct Round {
    failures: Vec<Tried>,
    /// The earliest time at which a rate limited attempt may be retried.
    retry_at: Option<Instant>,
}

impl Round {
    fn retry_after(&mut self, wait: Duration) {
        let at = Instant::now() + wait.max(RETRY_DELAY_MIN);
        self.retry_at = Some(self.retry_at.map_or(at, |earliest| earliest.min(at)));
    }
}

impl Enrolment<'_> {
    /// Tries all addresses, and repeats the round while one is rate limited, up to [`RATE_LIMIT_TIMEOUT`].
    async fn run(&mut self) -> Result<(SocketAddr, Enrolled), EnrolFailure> {
        let mut fate = TokenFate::Usable;
        let give_up_at = Instant::now() + RATE_LIMIT_TIMEOUT;
        loop {
            let mut round = Round::default();
            if let Some(success) = self.run_round(&mut round, &mut fate).await? {
                return Ok(success);
            }
            let Some(retry_at) = round.retry_at.filter(|retry_at| *retry_at < give_up_at) else {
                return Err(EnrolFailure::NoAnswer { tries: round.failures, fate });
            };
            let wait = retry_at.saturating_duration_since(Instant::now());
            if wait >= LOGGED_WAIT_MIN {
                info!(
                    wait_s = wait.as_secs() + 1,
                    "too many join attempts from this address; waiting to retry"
                );
            }
            sleep_until(retry_at).await;
            self.deadline = Instant::now() + ROUND_TIMEOUT;
        }
    }

    /// Tries each address once. Returns `None` if all failed, and an error if a CA host rejected the request for good.
    async fn run_round(
        &self,
        round: &mut Round,
        fate: &mut TokenFate,
    ) -> Result<Option<(SocketAddr, Enrolled)>, EnrolFailure> {
        for name in self.token.addresses() {
            let found = match self.resolve(name).await {
                Ok(found) => found,
                Err(error) => {
                    round.failures.push(Tried { address: name.clone(), error });
                    continue;
                }
            };
            for address in found {
                let error = match self.attempt(address).await {
                    Ok(response) => return Ok(Some((address, response))),
                    Err(error) => error,
                };
                debug!(%address, %error, "join attempt failed");
                match &error {
                    TryError::Unresolved(_) | TryError::NoTimeLeft => {}
                    TryError::Late { .. } => *fate = TokenFate::MaybeUsed,
                    TryError::Join(error) => match NextStep::of(error) {
                        NextStep::NextAddress => {}
                        NextStep::NextAddressMaybeUsed => *fate = TokenFate::MaybeUsed,
                        NextStep::RetryAfter(delay) => round.retry_after(delay),
                        NextStep::Abort(fate) => {
                            let error = error.clone();
                            return Err(EnrolFailure::Refused { address, error, fate });
                        }
                    },
                }
                round.failures.push(Tried { address: address.to_string(), error });
            }
        }
        Ok(None)
    }

    async fn resolve(&self, name: &str) -> Result<Vec<SocketAddr>, TryError> {
        let deadline = self.deadline.min(Instant::now() + DNS_TIMEOUT);
        let mut addresses: Vec<SocketAddr> = Vec::new();
        match timeout_at(deadline, lookup_host(name)).await {
            Ok(Ok(found)) => {
                for address in found {
                    if !addresses.contains(&address) && addresses.len() < ADDRESSES_PER_NAME_MAX {
                        addresses.push(address);
                    }
                }
                Ok(addresses)
            }
            Ok(Err(error)) => Err(TryError::Unresolved(error.to_string())),
            Err(_) => Err(TryError::Unresolved("the DNS lookup timed out".to_owned())),
        }
    }

    async fn attempt(&self, address: SocketAddr) -> Result<Enrolled, TryError> {
        let within = ATTEMPT_TIMEOUT.min(self.deadline.saturating_duration_since(Instant::now()));
        if within.is_zero() {
            return Err(TryError::NoTimeLeft);
        }
        let response = lineside_mesh::join(address, self.token, self.role, self.name, self.request);
        match timeout(within, response).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => Err(TryError::Join(error)),
            Err(_) => Err(TryError::Late { within }),
        }
    }
}
