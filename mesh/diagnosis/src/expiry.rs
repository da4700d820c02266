//! Diagnostics about what expires and is not renewed by itself: API keys, an HTTPS certificate and the CA.
//!
//! All times are Unix times in seconds.

use std::ops::Range;

use lineside_wire::{Diagnostic, Severity, problem::DIAGNOSTICS_PER_SUBJECT_MAX};

use super::{member_diagnostic, subject, wording::rough_duration};

const DAY: u64 = 24 * 3600;

/// How long before and after its expiry a key is reported: time enough to bring a new one to its client.
const KEY_NOTICE: u64 = 7 * DAY;

/// How long before its expiry an HTTPS certificate is a warning, and a problem.
const HTTPS_NOTICE: [u64; 2] = [30 * DAY, 3 * DAY];

/// The same for the CA. Its rotation must reach every member and client, also those that are seldom on.
const CA_NOTICE: [u64; 2] = [180 * DAY, 30 * DAY];

/// Reports the keys that expire within a week, or have expired within the last. Each key is its expiry, id and name.
///
/// They are warnings, because a key may be meant to expire.
#[must_use]
pub fn api_keys(keys: impl IntoIterator<Item = (u64, String, String)>, now: u64) -> Vec<Diagnostic> {
    let mut keys: Vec<_> =
        keys.into_iter().filter(|(expires, ..)| expires.abs_diff(now) <= KEY_NOTICE).collect();
    keys.sort_by_cached_key(|(expires, id, _)| (expires.abs_diff(now), id.clone()));
    keys.dedup();
    let remedy = "on the CA host, create a new key for its client, then run";
    let mut messages: Vec<_> = keys
        .iter()
        .map(|(expires, id, name)| {
            format!(
                "the API key {name:?} ({id}) {}: {remedy} `lineside keys revoke {id}`",
                when(*expires, now)
            )
        })
        .collect();
    if messages.len() > DIAGNOSTICS_PER_SUBJECT_MAX {
        let more = messages.drain(DIAGNOSTICS_PER_SUBJECT_MAX - 1..).count();
        messages.push(format!("{more} more API keys expire soon, or have expired: see `lineside keys list`"));
    }
    messages
        .into_iter()
        .map(|message| member_diagnostic(Severity::Warning, subject::API_KEYS, message))
        .collect()
}

/// Reports a gateway's HTTPS certificate, which is from the operator's files or from the cluster's CA.
#[must_use]
pub fn https_certificate(validity: Range<u64>, is_from_files: bool, now: u64) -> Option<Diagnostic> {
    // A short-lived certificate is renewed with a third or half of its life left, which is no reason to warn.
    let lifetime = validity.end.saturating_sub(validity.start);
    let notice = [HTTPS_NOTICE[0].min(lifetime / 4), HTTPS_NOTICE[1].min(lifetime / 10)];
    let severity = severity(validity.end, notice, now)?;
    let remedy = if is_from_files {
        "write a new one to `gateway.tls_certificate` and `gateway.tls_key`"
    } else {
        "it is renewed automatically once a CA host is running"
    };
    let message = format!("its HTTPS certificate {}: {remedy}", when(validity.end, now));
    Some(member_diagnostic(severity, subject::HTTPS_CERTIFICATE, message))
}

/// Reports a gateway that still waits for its first HTTPS certificate.
#[must_use]
pub fn no_https_certificate() -> Diagnostic {
    let message = "it has no HTTPS certificate, so only plain HTTP works: start a CA host, with the passphrase if its \
                   key has one";
    member_diagnostic(Severity::Warning, subject::HTTPS_CERTIFICATE, message.to_owned())
}

/// Reports the certificate of the CA that issues.
#[must_use]
pub fn ca_certificate(expires: u64, now: u64) -> Option<Diagnostic> {
    let severity = severity(expires, CA_NOTICE, now)?;
    let message = format!(
        "the cluster's CA {}, and every certificate with it: run `lineside certs rotate` on the CA host",
        when(expires, now)
    );
    Some(member_diagnostic(severity, subject::CA_CERTIFICATE, message))
}

fn severity(expires: u64, [warning, problem]: [u64; 2], now: u64) -> Option<Severity> {
    let left = expires.saturating_sub(now);
    (left <= warning).then_some(if left <= problem { Severity::Problem } else { Severity::Warning })
}

fn when(expires: u64, now: u64) -> String {
    let time = rough_duration(expires.abs_diff(now));
    if now < expires { format!("expires in {time}") } else { format!("expired {time} ago") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000;

    fn messages(expiries: &[u64]) -> Vec<String> {
        let keys = expiries.iter().map(|expires| (*expires, expires.to_string(), "mes".to_owned()));
        api_keys(keys, NOW).into_iter().map(|diagnostic| diagnostic.message).collect()
    }

    #[test]
    fn key_is_reported_once_for_a_week_before_and_after_its_expiry() {
        let found = messages(&[NOW + 8 * DAY, NOW - 3 * DAY, NOW + 3600, NOW + 3600, NOW - 8 * DAY]);
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].starts_with("the API key \"mes\" (1800003600) expires in 60m"), "{found:?}");
        assert!(found[1].contains("expired 3d ago"), "{found:?}");
    }

    #[test]
    fn keys_beyond_the_limit_of_diagnostics_are_counted() {
        let found = messages(&Vec::from_iter(NOW..NOW + 20));
        assert_eq!(found.len(), DIAGNOSTICS_PER_SUBJECT_MAX);
        assert!(found[7].starts_with("13 more API keys"), "{found:?}");
    }

    #[test]
    fn certificates_warn_then_degrade_by_their_lifetime() {
        let https = |lifetime: u64, left: u64| {
            https_certificate(NOW + left - lifetime..NOW + left, true, NOW).map(|found| found.severity)
        };
        let expected = [None, Some(Severity::Warning), Some(Severity::Problem), Some(Severity::Problem)];
        assert_eq!([31, 30, 3, 0].map(|days| https(365 * DAY, days * DAY)), expected);
        assert_eq!([8, 6, 2, 0].map(|hours| https(DAY, hours * 3600)), expected);
        let ca = |days| ca_certificate(NOW + days * DAY, NOW).map(|found| found.severity);
        assert_eq!([181, 180, 30, 0].map(ca), expected);
    }
}
