//! Reports members that gossip lists as alive, but that this member cannot reach. Pure.

use std::{collections::BTreeMap, time::Duration};

use lineside_diagnosis::{label, subject, unreachable_at};
use lineside_mesh::FailedDial;
use lineside_wire::{Diagnostic, MemberRow, NodeId, Severity, Standing};
use tokio::time::Instant;

/// How long dials must keep failing before they are reported. Gossip takes seconds to detect that a member is down.
const FAILURE_GRACE: Duration = Duration::from_secs(10);

/// A dial failure older than this is stale, and is ignored.
const FAILURE_TTL: Duration = Duration::from_secs(30);

/// The time since which each live member has been unreachable.
#[derive(Debug, Default)]
pub(super) struct Unreachable(BTreeMap<NodeId, Instant>);

impl Unreachable {
    /// Returns a problem for each member that has been unreachable for [`FAILURE_GRACE`].
    pub(super) fn check(
        &mut self,
        rows: &[MemberRow],
        last_dial: impl Fn(NodeId) -> Option<FailedDial>,
        now: Instant,
    ) -> Vec<Diagnostic> {
        let before = std::mem::take(&mut self.0);
        let mut problems = Vec::new();
        for row in rows.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present)) {
            let Some(dial) = last_dial(row.node).filter(|dial| now < dial.at + FAILURE_TTL) else {
                continue;
            };
            let since = before.get(&row.node).copied().unwrap_or(now);
            self.0.insert(row.node, since);
            if since + FAILURE_GRACE <= dial.at {
                let name = label(rows, row);
                let message = format!("{name} is alive, but {}", unreachable_at(&dial.tried));
                let about = subject::NETWORK.to_owned();
                problems.push(Diagnostic { severity: Severity::Problem, about, model: None, message });
            }
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_living_member_is_reported_while_its_dials_go_on_failing() {
        let tried = vec![([10, 0, 0, 2], 7443).into(), ([192, 168, 10, 1], 7443).into()];
        let row = MemberRow::new(NodeId::from_bytes([2; 16]), tried[0], Standing::Alive);
        let rows = [MemberRow { name: "weld".to_owned(), ..row }];
        let start = Instant::now();
        let mut unreachable = Unreachable::default();
        let mut check = |failed_at: u64, now: u64| {
            let dial = FailedDial { tried: tried.clone(), at: start + Duration::from_secs(failed_at) };
            unreachable.check(&rows, |_| Some(dial.clone()), start + Duration::from_secs(now))
        };
        assert_eq!(check(0, 0), []);
        assert_eq!(check(0, 12), [], "one failure may be from before its start");
        let message = &check(12, 13)[0].message;
        for part in ["weld", "10.0.0.2:7443", "192.168.10.1:7443", "member.advertise"] {
            assert!(message.contains(part), "{message}");
        }
        assert_eq!(check(12, 60), []);
    }
}
