//! Diagnostics about certificates, trust lists, clocks and copied disks.

use std::time::Duration;

use lineside_wire::{MemberRow, MemberState, NodeId, Standing};

use super::{ClusterDiagnostic, alive, label, subject, wording::duration};

/// Largest difference between two clocks that is not reported.
pub const CLOCK_APART_MAX: Duration = Duration::from_secs(5 * 60);

/// How long a member's certificate usually lives. Longer ones, of an older release, are no measure for the others.
const LIFETIME: u64 = 14 * 24 * 3600;

/// The part of its life at which a certificate should have been renewed long before.
const RENEWED_BEFORE: u64 = 4;

/// How long a member may go by a trust list that is not the newest: they are passed on within seconds.
const BEHIND_MAX: Duration = Duration::from_secs(10);

/// Returns the problems of certificates, trust lists and identities. `now` is in seconds since 1970.
pub(super) fn problems(rows: &[MemberRow], now: u64) -> Vec<ClusterDiagnostic> {
    let mut told = certificates(rows, now);
    told.extend(behind(rows));
    told.extend(doubles(rows));
    told
}

/// A certificate that has much less time left than the others' was not renewed as theirs were; without anybody to renew
/// them, all are in trouble some day.
fn certificates(rows: &[MemberRow], now: u64) -> Vec<ClusterDiagnostic> {
    let left = |member: &MemberState| member.certificate_expires.saturating_sub(now);
    let known = || alive(rows).filter(|(_, member)| member.certificate_expires != 0);
    let has_holder = known().any(|(_, member)| member.authority);
    let longest = known().map(|(_, member)| left(member)).max().unwrap_or(0).min(LIFETIME);
    let usual = if has_holder { longest } else { LIFETIME };
    let short = known().filter(|(_, member)| left(member) < usual / RENEWED_BEFORE);
    let told = short.map(|(row, member)| {
        let name = label(rows, row);
        let until = duration(left(member));
        let remedy = if has_holder {
            "its log says why it was not renewed"
        } else {
            "it is renewed automatically once a CA host is running"
        };
        let message = match left(member) {
            0 => format!("the certificate of {name} has expired: if its clock is right, let it join again"),
            _ => format!("the certificate of {name} expires in {until}: {remedy}"),
        };
        ClusterDiagnostic::problem(subject::CERTIFICATE, message).on(row)
    });
    told.collect()
}

fn behind(rows: &[MemberRow]) -> Vec<ClusterDiagnostic> {
    let present = rows.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
    let newest = present.filter_map(|row| Some(row.member.as_ref()?.trust.number)).max().unwrap_or(0);
    let late = alive(rows).filter(|(_, member)| (1..newest).contains(&member.trust.number));
    let told = late.map(|(row, member)| {
        let message = format!(
            "{} uses trust list {}, and {newest} is the newest: if this lasts more than {BEHIND_MAX:?}, see \
             its log",
            label(rows, row),
            member.trust.number
        );
        ClusterDiagnostic::problem(subject::TRUST, message).on(row)
    });
    told.collect()
}

/// The clocks that are wrong: those that differ from what most show, that of the member that answers included. Where
/// most agree on nothing, as of two, those that differ from the answering one's.
pub(super) fn clocks(rows: &[MemberRow], answered_by: NodeId) -> Vec<ClusterDiagnostic> {
    let ahead_ms = |row: &MemberRow| if row.node == answered_by { Some(0) } else { row.clock_ahead_ms };
    let known: Vec<_> = alive(rows).filter_map(|(row, _)| Some((row, ahead_ms(row)?))).collect();
    let right = agreed(known.iter().map(|(_, ahead_ms)| *ahead_ms).collect());
    let off = known.iter().map(|(row, ahead_ms)| (*row, ahead_ms.saturating_sub(right.unwrap_or(0))));
    let told = off.filter(|(_, off_ms)| is_apart(*off_ms)).map(|(row, off_ms)| {
        let name = label(rows, row);
        let off = format!("{}{}", if off_ms > 0 { '+' } else { '-' }, duration(off_ms.unsigned_abs() / 1000));
        let message = if right.is_some() {
            format!("the clock of {name} is wrong: it differs by {off} from those of most members; set it")
        } else {
            format!(
                "the clock of {name} differs by {off} from the answering member's: set the one that is wrong"
            )
        };
        ClusterDiagnostic::problem(subject::CLOCK, message).on(row)
    });
    told.collect()
}

/// The time that more than half of these clocks show, and at least two, as far ahead as they are told. Clocks that are
/// apart by less than a person would be told count as the same.
#[must_use]
pub fn agreed(mut clocks: Vec<i64>) -> Option<i64> {
    clocks.sort_unstable();
    // If there is such a majority, the one in the middle is part of it.
    let middle = *clocks.get(clocks.len() / 2)?;
    let agree = clocks.iter().filter(|clock| !is_apart(clock.saturating_sub(middle))).count();
    (agree >= 2 && clocks.len() < 2 * agree).then_some(middle)
}

/// Whether a clock is so far off that a person has to know.
#[must_use]
pub fn is_apart(ahead_ms: i64) -> bool {
    u128::from(ahead_ms.unsigned_abs()) > CLOCK_APART_MAX.as_millis()
}

fn doubles(rows: &[MemberRow]) -> Vec<ClusterDiagnostic> {
    let double = rows.iter().filter_map(|row| Some((row, row.double?)));
    let told = double.map(|(row, other)| {
        let message = format!(
            "{} runs twice, at {} and {other}, with one identity, as after copying a disk: on one of them \
             stop it, move its identity directory away, and let it join again (`lineside token create`)",
            label(rows, row),
            row.address
        );
        ClusterDiagnostic::problem(subject::IDENTITY, message).on(row)
    });
    told.collect()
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

    fn clocks(rows: &[MemberRow], answered_by: NodeId) -> Vec<String> {
        super::clocks(rows, answered_by).into_iter().map(|problem| problem.message).collect()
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
        let told = troubles(&[held(row("press", 12, 3)), row("weld", 2, 3), row("paint", 0, 3)], NOW);
        assert_eq!(told.len(), 2, "{told:?}");
        assert!(told[0].contains("weld expires in 2d") && told[0].contains("log"), "{told:?}");
        assert!(told[1].contains("paint has expired"), "{told:?}");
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
        let told = troubles(&[row("press", 3, 3), row("weld", 4, 3)], NOW);
        assert_eq!(told.len(), 1, "{told:?}");
        assert!(
            told[0].contains("press expires in 3d: it is renewed") && told[0].contains("CA host"),
            "{told:?}"
        );
    }

    #[test]
    fn an_old_list_a_wrong_clock_and_a_copied_disk_are_named_with_what_helps() {
        let mut rows = [held(row("press", 14, 4)), row("weld", 14, 3), row("paint", 14, 4)];
        rows[1].clock_ahead_ms = Some(-720_000);
        rows[2].double = Some(([10, 0, 0, 9], 7443).into());
        let told = troubles(&rows, NOW);
        assert_eq!(told.len(), 2, "{told:?}");
        assert!(told[0].contains("weld uses trust list 3, and 4"), "{told:?}");
        assert!(told[1].contains("paint runs twice") && told[1].contains("10.0.0.9:7443"), "{told:?}");
        let told = clocks(&rows, rows[0].node);
        assert!(told.len() == 1 && told[0].contains("clock of weld differs by -12m"), "{told:?}");
    }

    #[test]
    fn the_clock_that_is_wrong_is_named_whoever_answers() {
        let mut rows = [row("press", 14, 4), row("weld", 14, 4), row("paint", 14, 4)];
        // By the clock of press, which is a month ahead, the others are a month behind.
        let month_ms = 30 * 24 * 3_600_000;
        rows[1].clock_ahead_ms = Some(-month_ms);
        rows[2].clock_ahead_ms = Some(200 - month_ms);
        let told = clocks(&rows, rows[0].node);
        assert!(told.len() == 1 && told[0].contains("clock of press is wrong"), "{told:?}");
        rows[0].clock_ahead_ms = Some(month_ms);
        rows[1].clock_ahead_ms = None;
        rows[2].clock_ahead_ms = Some(7);
        let told = clocks(&rows, rows[1].node);
        assert!(told.len() == 1 && told[0].contains("clock of press is wrong"), "{told:?}");
    }

    #[test]
    fn a_member_that_is_gone_is_in_no_trouble_with_its_certificate() {
        let mut gone = row("weld", 0, 1);
        gone.state = "left".to_owned();
        assert_eq!(troubles(&[held(row("press", 14, 4)), gone], NOW), [""; 0]);
    }
}
