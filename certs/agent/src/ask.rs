//! What is asked of other members: a trust list, a new certificate.

use std::time::Duration;

use lineside_certs::{CertificateRequest, Identity, Issued};
use lineside_mesh::{CallFailure, Destination, Mesh, Outbound};
use lineside_wire::{Empty, Enrolled, Fault, FaultCode, RenewParams, SignedTrust, decode_part, method};
use serde::Serialize;
use tokio::time::{sleep, timeout};

use crate::LocalAuthority;

/// Longest wait for a trust list. A revocation is to be everywhere within five seconds, and others can be asked.
const LIST_WITHIN: Duration = Duration::from_secs(2);

/// Longest wait for a renewal: the authority may have eight before it, on a slow disk.
const RENEW_WITHIN: Duration = Duration::from_secs(10);

/// How often a member with the key is asked that is only busy.
const BUSY_MAX: u32 = 3;

/// Longest pause before a busy one is asked again.
const PAUSE_MAX_MS: u64 = 5_000;

/// How much longer than it was told a member waits at most, in parts: those that were turned away together do not come back
/// together.
const PAUSE_SPREAD: f64 = 1.0;

/// Asks a member for the trust list that it goes by.
pub(crate) async fn fetch(mesh: &Mesh, from: Destination) -> Result<SignedTrust, String> {
    let call = Outbound::new(method::TRUST_GET, Empty {});
    let answer = timeout(LIST_WITHIN, mesh.call(from, call)).await;
    let reply = answer.map_err(|_| format!("no response within {LIST_WITHIN:?}"))?;
    let reply = reply.map_err(|error| error.to_string())?;
    decode_part(&reply.result).map_err(|fault| fault.message)
}

/// Asks for a new certificate: the authority in this process, else members with its key, in this order.
pub(crate) async fn renew(
    present: &Identity,
    authority: Option<&dyn LocalAuthority>,
    mesh: &Mesh,
    holders: &[Destination],
) -> Result<Issued, String> {
    // A fresh key each time: one that was in a request whose answer was lost is never used.
    let request = CertificateRequest::new();
    let params = RenewParams { csr: request.csr().to_vec().into() };
    let here = authority.map(|authority| authority.renew(present.holder().clone(), params.clone()));
    let holders = Holders { method: method::CERTS_RENEW, mesh, holders };
    let use_it = |answer| request.renew(present, &answer).map_err(|error| error.to_string());
    holders.ask(here, &params, use_it).await
}

/// Members with the authority's key, and what is asked of them.
#[derive(Clone, Copy)]
pub struct Holders<'a> {
    /// `certs.renew` or `certs.web`.
    pub method: &'static str,
    /// By which they are reached.
    pub mesh: &'a Mesh,
    /// In the order in which they are asked.
    pub holders: &'a [Destination],
}

impl Holders<'_> {
    /// The first answer that can be used: of the authority in this process, where it was asked, else of the others.
    ///
    /// # Errors
    /// What each of them said.
    pub async fn ask<P: Serialize + Clone, T>(
        &self,
        here: Option<impl Future<Output = Result<Enrolled, Fault>>>,
        params: &P,
        use_it: impl Fn(Enrolled) -> Result<T, String>,
    ) -> Result<T, String> {
        let mut reasons = Vec::new();
        if let Some(here) = here {
            let answer = timeout(RENEW_WITHIN, here).await.map_or_else(
                |_| Err(format!("the local CA: no response within {RENEW_WITHIN:?}; check its disk")),
                |answer| answer.map_err(|fault| fault.to_string()),
            );
            match answer.and_then(&use_it) {
                Ok(issued) => return Ok(issued),
                Err(reason) => reasons.push(reason),
            }
        }
        for holder in self.holders {
            let answer = timeout(RENEW_WITHIN, self.ask_one(*holder, params)).await;
            let answer = answer
                .unwrap_or_else(|_| Err(format!("{}: no response within {RENEW_WITHIN:?}", holder.node)));
            match answer.and_then(&use_it) {
                Ok(issued) => return Ok(issued),
                Err(reason) => reasons.push(reason),
            }
        }
        Err(reasons.join("; "))
    }

    /// Asks one member, again when it is only busy.
    async fn ask_one<P: Serialize + Clone>(
        &self,
        holder: Destination,
        params: &P,
    ) -> Result<Enrolled, String> {
        let mut tries = 0;
        loop {
            tries += 1;
            match self.mesh.call(holder, Outbound::new(self.method, params.clone())).await {
                Ok(reply) => return decode_part(&reply.result).map_err(|fault| fault.message),
                Err(CallFailure::Fault { fault, .. })
                    if fault.code == FaultCode::Busy && tries < BUSY_MAX =>
                {
                    let pause =
                        Duration::from_millis(fault.retry_after_ms.unwrap_or(1_000).min(PAUSE_MAX_MS));
                    sleep(pause.mul_f64(1.0 + PAUSE_SPREAD * rand::random::<f64>())).await;
                }
                Err(error) => return Err(error.to_string()),
            }
        }
    }
}
