//! Names and durations as diagnostics write them.

use std::net::SocketAddr;

use lineside_wire::MemberRow;

/// Most names that one message lists.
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

/// Formats seconds in the largest unit of which there are two: `119s` says more than `1m`.
pub(super) fn duration(seconds: u64) -> String {
    let units = [("d", 86_400), ("h", 3_600), ("m", 60)];
    let (unit, length) = units.into_iter().find(|(_, length)| seconds >= 2 * length).unwrap_or(("s", 1));
    format!("{}{unit}", seconds / length)
}

/// Says at which addresses a member cannot be reached, and what to do. The member's name goes in front.
#[must_use]
pub fn unreachable_at(tried: &[SocketAddr]) -> String {
    let tried: Vec<_> = tried.iter().map(ToString::to_string).collect();
    format!(
        "cannot be reached at {}: open that UDP port, or set its member.advertise to an address that can be reached",
        tried.join(" or ")
    )
}
