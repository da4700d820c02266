//! Decides whether a new certificate or trust list replaces the current one.
//!
//! Several clients in one program may share credentials, each with its own agent, so updates can arrive out of order.

use std::{sync::Arc, time::SystemTime};

use lineside_certs::{Identity, Trust};

/// Returns `current` with the trust list `trust`, or `None` if that list is not newer.
pub(crate) fn with_newer_trust(current: &Identity, trust: &Trust) -> Option<Arc<Identity>> {
    let is_newer = current.trust().stamp().number < trust.stamp().number;
    is_newer.then(|| Arc::new(current.with_trust(trust.clone())))
}

/// Returns `renewed` with the newer of the two trust lists and the revocations of both, or `None` to keep `current`.
pub(crate) fn successor(current: &Identity, renewed: &Identity, now: SystemTime) -> Option<Arc<Identity>> {
    // Another client has already installed a certificate that expires later. Keep it, unless it is not valid yet,
    // which means that its issuer's clock was ahead.
    if renewed.not_after() < current.not_after() && current.not_before() <= now {
        return None;
    }
    let newer = renewed.trust().signed().and_then(|list| current.trust().succeed(list).ok());
    let trust = newer.unwrap_or_else(|| current.trust().clone());
    Some(Arc::new(renewed.with_trust(trust)))
}
