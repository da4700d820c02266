//! Calls that fetch a trust list or request a certificate.

use std::time::Duration;

use lineside_certs::{CertificateRequest, Identity, Issued, roles};
use lineside_mesh::{CallFailure, Destination, Mesh, Outbound};
use lineside_wire::{
    Empty, Enrolled, Fault, FaultCode, PayloadBuilder, RenewParams, SignedTrust, TrustSignature, decode_part,
    method,
};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::LocalAuthority;

/// Timeout for fetching a trust list. Leaves time to try another peer within the five seconds that a revocation may
/// take to spread.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for a renewal at one CA, which may have eight queued requests and a slow disk.
const RENEW_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of attempts at a busy CA host.
const ATTEMPTS_MAX: u32 = 3;

/// Retry delay if a busy CA host specifies none.
const RETRY_AFTER_MS_DEFAULT: u64 = 1_000;

/// Cap on the retry delay that a busy CA host can request.
const RETRY_AFTER_MS_MAX: u64 = 5_000;

/// Maximum jitter as a fraction of the retry delay, so that members rejected together do not retry together.
const RETRY_JITTER: f64 = 1.0;

/// The params of `trust.merge`, whose payload is the list's document.
#[derive(Debug, Serialize, Deserialize)]
pub struct Offer {
    /// The list's signatures.
    pub signatures: Vec<TrustSignature>,
}

/// Why a call about trust has brought nothing to install.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TrustCallError {
    /// No member gave a result.
    #[error("{0}")]
    Failed(String),
    /// The result is not valid for this member.
    #[error("{0}")]
    Rejected(String),
}

/// Fetches a peer's current trust list, without verifying it.
pub(crate) async fn fetch_trust_list(mesh: &Mesh, from: Destination) -> Result<SignedTrust, TrustCallError> {
    let call = Outbound::new(method::TRUST_GET, Empty {});
    let response = timeout(FETCH_TIMEOUT, mesh.call(from, call)).await;
    let reply =
        response.map_err(|_| TrustCallError::Failed(format!("no response within {FETCH_TIMEOUT:?}")))?;
    let reply = reply.map_err(|error| TrustCallError::Failed(error.to_string()))?;
    decode_part(&reply.result).map_err(|fault| TrustCallError::Failed(fault.message))
}

/// Has a CA host merge the revocations of a superseded list.
pub(crate) async fn offer(mesh: &Mesh, to: Destination, list: &SignedTrust) -> Result<(), TrustCallError> {
    // As the payload: a list can be longer than a request's document may be.
    let mut payload = PayloadBuilder::new();
    payload.push(list.document.to_vec().into());
    let call = Outbound {
        payload,
        ..Outbound::new(roles::TRUST_MERGE, Offer { signatures: list.signatures.clone() })
    };
    let response = timeout(RENEW_TIMEOUT, mesh.call(to, call)).await;
    let reply =
        response.map_err(|_| TrustCallError::Failed(format!("no response within {RENEW_TIMEOUT:?}")))?;
    reply.map(drop).map_err(|error| TrustCallError::Failed(error.to_string()))
}

/// Requests a new certificate from the local CA, if any, and then from each of `ca_hosts` in order.
pub(crate) async fn renew(
    current: &Identity,
    local_ca: Option<&dyn LocalAuthority>,
    mesh: &Mesh,
    ca_hosts: &[Destination],
) -> Result<Issued, TrustCallError> {
    // Each renewal generates a new key, so that a key whose response was lost is never used.
    let request = CertificateRequest::new();
    let params = RenewParams { csr: request.csr().to_vec().into() };
    let local = local_ca.map(|local_ca| local_ca.renew(current.holder().clone(), params.clone()));
    let holders = Holders { method: method::CERTS_RENEW, mesh, holders: ca_hosts };
    let validate = |response| {
        request.renew(current, &response).map_err(|error| TrustCallError::Rejected(error.to_string()))
    };
    holders.ask(local, &params, validate).await
}

/// The CA hosts (holders of the CA's key) to request a certificate from.
#[derive(Clone, Copy)]
pub struct Holders<'a> {
    /// `certs.renew` or `certs.web`.
    pub method: &'static str,
    /// The transport for the calls.
    pub mesh: &'a Mesh,
    /// The CA hosts, in the order in which they are tried.
    pub holders: &'a [Destination],
}

impl Holders<'_> {
    /// Returns the first response that `validate` accepts. Awaits `local`, the request to the local CA, before calling
    /// the CA hosts.
    ///
    /// # Errors
    /// Every attempt failed. The message lists the reasons.
    pub async fn ask<P: Serialize + Clone, T>(
        &self,
        local: Option<impl Future<Output = Result<Enrolled, Fault>>>,
        params: &P,
        validate: impl Fn(Enrolled) -> Result<T, TrustCallError>,
    ) -> Result<T, TrustCallError> {
        let mut reasons = Vec::new();
        if let Some(local) = local {
            let response = timeout(RENEW_TIMEOUT, local).await.map_or_else(
                |_| Err(format!("the local CA: no response within {RENEW_TIMEOUT:?}; check its disk")),
                |response| response.map_err(|fault| fault.to_string()),
            );
            match response.map_err(TrustCallError::Failed).and_then(&validate) {
                Ok(issued) => return Ok(issued),
                Err(reason) => reasons.push(reason.to_string()),
            }
        }
        for ca_host in self.holders {
            let response = timeout(RENEW_TIMEOUT, self.call_with_retry(*ca_host, params)).await;
            let response = response.unwrap_or_else(|_| {
                Err(TrustCallError::Failed(format!("{}: no response within {RENEW_TIMEOUT:?}", ca_host.node)))
            });
            match response.and_then(&validate) {
                Ok(issued) => return Ok(issued),
                Err(reason) => reasons.push(reason.to_string()),
            }
        }
        Err(TrustCallError::Failed(reasons.join("; ")))
    }

    /// Calls one CA host, and retries while it is busy.
    async fn call_with_retry<P: Serialize + Clone>(
        &self,
        ca_host: Destination,
        params: &P,
    ) -> Result<Enrolled, TrustCallError> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            match self.mesh.call(ca_host, Outbound::new(self.method, params.clone())).await {
                Ok(reply) => {
                    return decode_part(&reply.result).map_err(|fault| TrustCallError::Failed(fault.message));
                }
                Err(CallFailure::Fault { fault, .. })
                    if fault.code == FaultCode::Busy && attempts < ATTEMPTS_MAX =>
                {
                    let delay = Duration::from_millis(
                        fault.retry_after_ms.unwrap_or(RETRY_AFTER_MS_DEFAULT).min(RETRY_AFTER_MS_MAX),
                    );
                    sleep(delay.mul_f64(1.0 + RETRY_JITTER * rand::random::<f64>())).await;
                }
                Err(error) => return Err(TrustCallError::Failed(error.to_string())),
            }
        }
    }
}
