//! What people read in the log about a certificate and the trust list.

use std::time::Duration;

use lineside_certs::{Alarm, Identity, TrustDecision};

use crate::saving::WriteNews;

/// Tells of a certificate that nears its end.
pub(crate) fn alarm(alarm: Alarm, left: Duration) {
    let left_s = left.as_secs();
    match alarm {
        Alarm::Warn => tracing::warn!(
            left_s,
            "three quarters of this member's certificate lifetime have passed and it was not renewed: check \
             that a CA host is running and reachable"
        ),
        Alarm::Error => tracing::error!(
            left_s,
            "this member's certificate expires soon, and other members will then reject it: start a CA host"
        ),
        Alarm::Expired => tracing::error!(
            "this member's certificate has expired, and the others reject it: it requests a new one until a CA host issues it"
        ),
        Alarm::None => {}
    }
}

/// Tells of a new certificate.
pub(crate) fn renewed(identity: &Identity, good_for: Duration, was_over: bool) {
    let holder = identity.holder();
    let serial = &holder.serial;
    let generation = holder.generation;
    let good_for_s = good_for.as_secs();
    if was_over {
        tracing::warn!(
            serial,
            generation,
            good_for_s,
            "the CA renewed the expired certificate: this member is back"
        );
    } else {
        tracing::info!(serial, generation, good_for_s, "the certificate was renewed");
    }
}

/// Tells of a new trust list, and of what it says of this member.
pub(crate) fn trust(identity: &Identity) {
    let trust = identity.trust();
    tracing::info!(number = trust.stamp().number, issuing = trust.issuing(), "a new trust list is in force");
    if trust.judge(identity.holder()) == TrustDecision::Revoked {
        tracing::error!(
            "this member was revoked: the others reject it; to let the machine back in, move its identity \
             directory away and join again with a token"
        );
    }
}

/// Tells of what could not be written, and that it is written now.
pub(crate) fn written(told: WriteNews, error: &str) {
    match told {
        WriteNews::Nothing => {}
        WriteNews::Failed(again_in) => tracing::warn!(
            error,
            ?again_in,
            "the certificate, trust list or time could not be saved: the new values are in use, and saving \
             is retried"
        ),
        WriteNews::Mended => tracing::info!("what could not be written before is on the disk now"),
    }
}
