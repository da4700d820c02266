//! Log messages about the certificate and the trust list.

use std::time::Duration;

use lineside_certs::{Alarm, Identity, TrustDecision};

use crate::persist::WriteReport;

/// Logs that the certificate is close to expiry, or has expired.
pub(crate) fn expiry_alarm(alarm: Alarm, left: Duration) {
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
            "this member's certificate has expired, and peers reject it; retrying until a CA host renews it"
        ),
        Alarm::None => {}
    }
}

/// Logs a successful renewal.
pub(crate) fn renewed(identity: &Identity, valid_for: Duration, was_expired: bool) {
    let holder = identity.holder();
    let serial = &holder.serial;
    let generation = holder.generation;
    let good_for_s = valid_for.as_secs();
    if was_expired {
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

/// Logs a new trust list, and an error if it revokes this member.
pub(crate) fn trust_list(identity: &Identity) {
    let trust = identity.trust();
    tracing::info!(number = trust.stamp().number, issuing = trust.issuing(), "a new trust list is in force");
    if trust.judge(identity.holder()) == TrustDecision::Revoked {
        tracing::error!(
            "this member was revoked: the others reject it; to let the machine back in, move its identity \
             directory away and join again with a token"
        );
    }
}

/// Logs a failed write, or the recovery from one.
pub(crate) fn write_finished(report: WriteReport, error: &str) {
    match report {
        WriteReport::Routine => {}
        WriteReport::Failed(again_in) => tracing::warn!(
            error,
            ?again_in,
            "the certificate, trust list or time could not be saved: the new values are in use, and saving \
             is retried"
        ),
        WriteReport::Recovered => {
            tracing::info!("saved the certificate and trust list after an earlier failure");
        }
    }
}
