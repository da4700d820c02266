//! Which of two identities of one process takes the place of the other. Pure.

use std::{sync::Arc, time::SystemTime};

use lineside_certs::{Identity, Trust};

/// The identity going by this list, where the one that it goes by is older: several clients of one program may share
/// credentials, and each brings what it hears.
pub(crate) fn trusting(present: &Identity, trust: &Trust) -> Option<Arc<Identity>> {
    let is_newer = present.trust().stamp().number < trust.stamp().number;
    is_newer.then(|| Arc::new(present.with_trust(trust.clone())))
}

/// A renewed identity going by the newer of both trust lists, with all that either took back. `None` where the present
/// one lasts longer, as after another client with the same credentials was faster; unless its time has not begun,
/// because it was signed by a clock that was ahead.
pub(crate) fn successor(present: &Identity, renewed: &Identity, now: SystemTime) -> Option<Arc<Identity>> {
    if renewed.not_after() < present.not_after() && present.not_before() <= now {
        return None;
    }
    let newer = renewed.trust().signed().and_then(|list| present.trust().succeed(list).ok());
    let trust = newer.unwrap_or_else(|| present.trust().clone());
    Some(Arc::new(renewed.with_trust(trust)))
}
