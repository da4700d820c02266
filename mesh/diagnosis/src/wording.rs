//! Formats names and durations for diagnostics.

use std::net::SocketAddr;

use lineside_wire::MemberRow;

/// Maximum number of names in one message.
const NAMES_MAX: usize = 5;

/// Returns a member's name, with the start of its id where the name is missing or ambiguous.
#[must_use]
pub fn label(rows: &[MemberRow], row: &MemberRow) -> String {
    let is_unique = rows.iter().filter(|other| other.name == row.name).count() == 1;
    if is_unique && !row.name.is_empty() {
        row.name.clone()
    } else {
        format!("{} {}", row.name, row.node.short()).trim_start().to_owned()
    }
}

/// Lists the first names, and counts the rest.
#[must_use]
pub fn name_list(names: &[String]) -> String {
    let (listed, rest) = names.split_at(names.len().min(NAMES_MAX));
    match rest.len() {
        0 => listed.join(", "),
        more => format!("{} and {more} more", listed.join(", ")),
    }
}

/// Formats the time since an event.
pub(super) fn ago(seconds: u64) -> String {
    if seconds == 0 { "now".to_owned() } else { duration(seconds) }
}

/// Formats seconds in the largest unit that gives at least 2, since `1m` would be too coarse for `119s`.
pub(super) fn duration(seconds: u64) -> String {
    let units = [("d", 86_400), ("h", 3_600), ("m", 60)];
    let (unit, length) = units.into_iter().find(|(_, length)| seconds >= 2 * length).unwrap_or(("s", 1));
    format!("{}{unit}", seconds / length)
}

/// Formats like [`duration`], but without seconds, for messages that are gossiped whenever they change.
pub(super) fn rough_duration(seconds: u64) -> String {
    if seconds < 120 { "less than 2m".to_owned() } else { duration(seconds) }
}

/// Formats the addresses at which a member is unreachable, and the remedy. The caller prepends the member's name.
#[must_use]
pub fn unreachable_at(tried: &[SocketAddr]) -> String {
    let tried: Vec<_> = tried.iter().map(ToString::to_string).collect();
    format!(
        "cannot be reached at {}: open that UDP port, or set its member.advertise to an address that can be reached",
        tried.join(" or ")
    )
}
