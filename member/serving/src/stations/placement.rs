//! Decides which member runs a station. Pure.

use lineside_station::StationConfig;
use lineside_wire::{MemberRow, Standing};

/// Why no member runs a station, and how to fix that. The first four have the station's `member`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unplaced {
    #[error("no member is called {0}: start it, or correct `member`")]
    Unknown(String),
    #[error("several members are called {0}: rename one, or set `member` to an id")]
    Ambiguous(String),
    #[error("its member {0} has no gateway: start it with `lineside up` or `lineside gateway`")]
    NoGateway(String),
    #[error("its member {0} is away: start it")]
    Away(String),
    /// That of its member, and that of its standby.
    #[error("{}; {}", .0[0], .0[1])]
    Neither(Box<[Self; 2]>),
}

/// Returns the one gateway that is present and has `member` as its name or id.
///
/// # Errors
/// Why no member runs the station, and how to fix that.
pub fn place<'a>(member: &str, rows: &'a [MemberRow]) -> Result<&'a MemberRow, Unplaced> {
    let named: Vec<_> =
        rows.iter().filter(|row| row.name == member || row.node.to_string() == member).collect();
    let present = || named.iter().copied().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
    let gateways: Vec<_> =
        present().filter(|row| row.member.as_ref().is_some_and(|state| state.gateway)).collect();
    Err(match gateways[..] {
        [only] => return Ok(only),
        // Two members that write to one PLC are worse than none.
        [_, _, ..] => Unplaced::Ambiguous(member.to_owned()),
        [] if present().next().is_some() => Unplaced::NoGateway(member.to_owned()),
        [] if named.is_empty() => Unplaced::Unknown(member.to_owned()),
        [] => Unplaced::Away(member.to_owned()),
    })
}

/// Returns a station's member, or its standby while that member is unavailable.
///
/// # Errors
/// Why neither member runs the station.
pub fn place_any<'a>(station: &StationConfig, rows: &'a [MemberRow]) -> Result<&'a MemberRow, Unplaced> {
    place(&station.member, rows).or_else(|first| match &station.standby {
        Some(standby) => place(standby, rows).map_err(|second| Unplaced::Neither(Box::new([first, second]))),
        None => Err(first),
    })
}

#[cfg(test)]
mod tests {
    use lineside_wire::{MemberState, NodeId, testing};

    use super::*;

    fn row(id: u8, name: &str, state: &str, gateway: bool) -> MemberRow {
        let member =
            MemberState { node: NodeId::from_bytes([id; 16]), gateway, ..testing::member(name, Vec::new()) };
        MemberRow { state: state.to_owned(), ..testing::row_of(member) }
    }

    #[test]
    fn exactly_one_present_gateway_runs_a_station() {
        let rows = [
            row(1, "press", "suspect", true),
            row(2, "press", "down", true),
            row(3, "twin", "alive", true),
            row(4, "twin", "suspect", true),
            row(5, "plain", "alive", false),
            row(6, "off", "left", true),
        ];
        assert_eq!(place("press", &rows), Ok(&rows[0]));
        assert_eq!(place(&rows[3].node.to_string(), &rows), Ok(&rows[3]));
        for (member, words) in
            [("twin", "several"), ("plain", "no gateway"), ("off", "away"), ("pres", "no member")]
        {
            assert!(place(member, &rows).unwrap_err().to_string().contains(words), "{member}");
        }
    }
}
