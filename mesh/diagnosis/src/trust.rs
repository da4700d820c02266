//! Diagnostics about certificates, trust lists, clock skew and duplicate identities.

use std::time::Duration;

use lineside_wire::{MemberRow, MemberState, NodeId, Standing};

use super::{ClusterDiagnostic, alive, label, subject, wording::duration};

/// Largest clock skew that is not reported.
pub const CLOCK_APART_MAX: Duration = Duration::from_secs(5 * 60);

/// Default lifetime of a member's certificate. It caps the baseline of [`overdue_certificates`], because earlier
/// releases issued longer ones.
const LIFETIME_SECONDS: u64 = 14 * 24 * 3600;

/// A renewal is overdue when the remaining validity is below the baseline divided by this.
const OVERDUE_DIVISOR: u64 = 4;

/// Time within which a new trust list should reach every member.
const PROPAGATION_TIME_MAX: Duration = Duration::from_secs(10);

/// Returns the problems of certificates, trust lists and identities. `now` is Unix time in seconds.
pub(super) fn problems(rows: &[MemberRow], now: u64) -> Vec<ClusterDiagnostic> {
    let mut found = overdue_certificates(rows, now);
    found.extend(stale_trust_lists(rows));
    found.extend(duplicate_identities(rows));
    found
}

/// Reports that no CA host is running, once every running member has described its certificate.
pub(super) fn no_ca_host(rows: &[MemberRow]) -> Option<ClusterDiagnostic> {
    let mut present = rows.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present)).peekable();
    present.peek()?;
    let lacks_ca = |member: &MemberState| member.certificate_expires != 0 && !member.authority;
    present.all(|row| row.member.as_ref().is_some_and(lacks_ca)).then(|| {
        let was_host = |row: &&MemberRow| row.state != Standing::Revoked.as_str() && row.member.as_ref().is_some_and(|member| member.authority);
        let host = rows.iter().find(was_host).map_or_else(|| "one".to_owned(), |row| label(rows, row));
        let message = format!(
            "no CA host is running, so certificates are not renewed, and no machine, key or setting can be added or \
             revoked. Start {host}, or restore its backup (docs/operations/machine-loss.md)"
        );
        ClusterDiagnostic::warning(subject::CA_HOST, message)
    })
}

/// Reports certificates whose renewal is overdue.
///
/// The baseline is the longest remaining validity in the cluster. Without a CA host, all certificates age together, so
/// the baseline is the default lifetime.
fn overdue_certificates(rows: &[MemberRow], now: u64) -> Vec<ClusterDiagnostic> {
    let left = |member: &MemberState| member.certificate_expires.saturating_sub(now);
    let known = || alive(rows).filter(|(_, member)| member.certificate_expires != 0);
    let has_ca_host = known().any(|(_, member)| member.authority);
    let longest = known().map(|(_, member)| left(member)).max().unwrap_or(0).min(LIFETIME_SECONDS);
    let baseline = if has_ca_host { longest } else { LIFETIME_SECONDS };
    let overdue = known().filter(|(_, member)| left(member) < baseline / OVERDUE_DIVISOR);
    let found = overdue.map(|(row, member)| {
        let name = label(rows, row);
        let remaining = duration(left(member));
        let remedy = if has_ca_host {
            "its log says why it was not renewed"
        } else {
            "it is renewed automatically once a CA host is running"
        };
        let message = match left(member) {
            0 => format!("the certificate of {name} has expired: if its clock is right, let it join again"),
            _ => format!("the certificate of {name} expires in {remaining}: {remedy}"),
        };
        ClusterDiagnostic::problem(subject::CERTIFICATE, message).with_member(row)
    });
    found.collect()
}

/// Reports members whose trust list is older than the newest in the cluster.
fn stale_trust_lists(rows: &[MemberRow]) -> Vec<ClusterDiagnostic> {
    let present = rows.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
    let newest = present.filter_map(|row| Some(row.member.as_ref()?.trust.number)).max().unwrap_or(0);
    let stale = alive(rows).filter(|(_, member)| (1..newest).contains(&member.trust.number));
    let found = stale.map(|(row, member)| {
        let message = format!(
            "{} uses trust list version {}, but the newest is {newest}: if this lasts more than \
             {PROPAGATION_TIME_MAX:?}, see its log",
            label(rows, row),
            member.trust.number
        );
        ClusterDiagnostic::problem(subject::TRUST, message).with_member(row)
    });
    found.collect()
}

/// Reports clocks that differ from the majority, including that of the responding member. Without a majority, as when
/// two members disagree, the responding member's clock is the reference.
pub(super) fn clock_skew(rows: &[MemberRow], answered_by: NodeId) -> Vec<ClusterDiagnostic> {
    let ahead_ms = |row: &MemberRow| if row.node == answered_by { Some(0) } else { row.clock_ahead_ms };
    let known: Vec<_> = alive(rows).filter_map(|(row, _)| Some((row, ahead_ms(row)?))).collect();
    let majority = agreed(known.iter().map(|(_, ahead_ms)| *ahead_ms).collect());
    let skews = known.iter().map(|(row, ahead_ms)| (*row, ahead_ms.saturating_sub(majority.unwrap_or(0))));
    let found = skews.filter(|(_, skew_ms)| is_apart(*skew_ms)).map(|(row, skew_ms)| {
        let name = label(rows, row);
        let skew =
            format!("{}{}", if skew_ms > 0 { '+' } else { '-' }, duration(skew_ms.unsigned_abs() / 1000));
        let message = if majority.is_some() {
            format!("the clock of {name} is wrong: it differs by {skew} from those of most members; set it")
        } else {
            format!(
                "the clock of {name} differs by {skew} from the answering member's: set the one that is wrong"
            )
        };
        ClusterDiagnostic::problem(subject::CLOCK, message).with_member(row)
    });
    found.collect()
}

/// Returns the median of these clock offsets, in milliseconds, if more than half of them, and at least two, are within
/// [`CLOCK_APART_MAX`] of it.
#[must_use]
pub fn agreed(mut clocks: Vec<i64>) -> Option<i64> {
    clocks.sort_unstable();
    // Any such majority includes the median.
    let median = *clocks.get(clocks.len() / 2)?;
    let agree = clocks.iter().filter(|clock| !is_apart(clock.saturating_sub(median))).count();
    (agree >= 2 && clocks.len() < 2 * agree).then_some(median)
}

/// Returns whether a clock skew exceeds [`CLOCK_APART_MAX`].
#[must_use]
pub fn is_apart(ahead_ms: i64) -> bool {
    u128::from(ahead_ms.unsigned_abs()) > CLOCK_APART_MAX.as_millis()
}

/// Reports identities that are in use at two addresses.
fn duplicate_identities(rows: &[MemberRow]) -> Vec<ClusterDiagnostic> {
    let duplicates = rows.iter().filter_map(|row| Some((row, row.double?)));
    let found = duplicates.map(|(row, other)| {
        let message = format!(
            "{} runs twice, at {} and {other}, with one identity, as after copying a disk: on one of them \
             stop it, move its identity directory away, and let it join again (`lineside token create`)",
            label(rows, row),
            row.address
        );
        ClusterDiagnostic::problem(subject::IDENTITY, message).with_member(row)
    });
    found.collect()
}

#[cfg(test)]
mod tests {
    use lineside_wire::testing as rows;

    use super::*;

    const NOW: u64 = 1_800_000_000;
    const DAY: u64 = 24 * 3600;

    fn row(name: &str, days_left: u64, trust: u64) -> MemberRow {
        let mut row = rows::row(name, Vec::new());
        let member = row.member.as_mut().expect("it said something");
        member.certificate_expires = NOW + days_left * DAY;
        member.trust.number = trust;
        row
    }

    fn troubles(rows: &[MemberRow], now: u64) -> Vec<String> {
        problems(rows, now).into_iter().map(|problem| problem.message).collect()
    }

    fn clock_skew(rows: &[MemberRow], answered_by: NodeId) -> Vec<String> {
        super::clock_skew(rows, answered_by).into_iter().map(|problem| problem.message).collect()
    }

    fn held(mut row: MemberRow) -> MemberRow {
        row.member.as_mut().expect("it said something").authority = true;
        row
    }

    #[test]
    fn members_whose_certificates_and_lists_are_fresh_are_in_no_trouble() {
        let rows = [held(row("press", 14, 3)), row("weld", 8, 3), row("old", 365, 3)];
        assert_eq!(troubles(&rows, NOW), [""; 0]);
    }

    #[test]
    fn a_certificate_that_was_not_renewed_as_the_others_were_is_named() {
        let found = troubles(&[held(row("press", 12, 3)), row("weld", 2, 3), row("paint", 0, 3)], NOW);
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].contains("weld expires in 2d") && found[0].contains("log"), "{found:?}");
        assert!(found[1].contains("paint has expired"), "{found:?}");
    }

    #[test]
    fn certificates_of_seconds_are_measured_by_each_other() {
        let seconds = |name, left| {
            let mut row = row(name, 0, 3);
            row.member.as_mut().expect("it said something").certificate_expires = NOW + left;
            row
        };
        assert_eq!(troubles(&[held(seconds("press", 20)), seconds("weld", 10)], NOW), [""; 0]);
    }

    #[test]
    fn without_a_holder_of_the_key_everybody_is_named_in_time() {
        let found = troubles(&[row("press", 3, 3), row("weld", 4, 3)], NOW);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(
            found[0].contains("press expires in 3d: it is renewed") && found[0].contains("CA host"),
            "{found:?}"
        );
    }

    #[test]
    fn an_old_list_a_wrong_clock_and_a_copied_disk_are_named_with_what_helps() {
        let mut rows = [held(row("press", 14, 4)), row("weld", 14, 3), row("paint", 14, 4)];
        rows[1].clock_ahead_ms = Some(-720_000);
        rows[2].double = Some(([10, 0, 0, 9], 7443).into());
        let found = troubles(&rows, NOW);
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].contains("weld uses trust list version 3, but the newest is 4"), "{found:?}");
        assert!(found[1].contains("paint runs twice") && found[1].contains("10.0.0.9:7443"), "{found:?}");
        let found = clock_skew(&rows, rows[0].node);
        assert!(found.len() == 1 && found[0].contains("clock of weld differs by -12m"), "{found:?}");
    }

    #[test]
    fn the_clock_that_is_wrong_is_named_whoever_answers() {
        let mut rows = [row("press", 14, 4), row("weld", 14, 4), row("paint", 14, 4)];
        // By the clock of press, which is a month ahead, the others are a month behind.
        let month_ms = 30 * 24 * 3_600_000;
        rows[1].clock_ahead_ms = Some(-month_ms);
        rows[2].clock_ahead_ms = Some(200 - month_ms);
        let found = clock_skew(&rows, rows[0].node);
        assert!(found.len() == 1 && found[0].contains("clock of press is wrong"), "{found:?}");
        rows[0].clock_ahead_ms = Some(month_ms);
        rows[1].clock_ahead_ms = None;
        rows[2].clock_ahead_ms = Some(7);
        let found = clock_skew(&rows, rows[1].node);
        assert!(found.len() == 1 && found[0].contains("clock of press is wrong"), "{found:?}");
    }

    #[test]
    fn a_member_that_is_gone_is_in_no_trouble_with_its_certificate() {
        let mut gone = row("weld", 0, 1);
        gone.state = "left".to_owned();
        assert_eq!(troubles(&[held(row("press", 14, 4)), gone], NOW), [""; 0]);
    }
}
