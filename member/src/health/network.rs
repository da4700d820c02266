//! Reports live members to which this member has no usable path. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use lineside_diagnosis::{label, name_list, subject, unreachable_at};
use lineside_wire::{Diagnostic, MemberRow, ModelName, NodeId, Role, Severity, Standing};
use tokio::time::Instant;

use super::survey::serves;

/// How long a finding must last before it is reported. Gossip takes seconds to detect that a member is down, and a
/// pushed model to reach a second node.
const GRACE: Duration = Duration::from_secs(10);

/// A live member without a direct path from here.
pub(super) struct Indirect<'a> {
    pub(super) row: &'a MemberRow,
    pub(super) tried: Vec<SocketAddr>,
    pub(super) is_relayed: bool,
    /// The stations for which it and this member are a pair.
    pub(super) pairs: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Finding {
    Member(NodeId),
    Model(ModelName),
}

/// The time since which each finding has held.
#[derive(Debug, Default)]
pub(super) struct Unreachable(BTreeMap<Finding, Instant>);

impl Unreachable {
    /// Returns a problem for each model or pair that a missing path leaves without service, and warnings for the rest.
    pub(super) fn check(
        &mut self,
        rows: &[MemberRow],
        indirect: &[Indirect<'_>],
        is_gateway: bool,
        now: Instant,
    ) -> Vec<Diagnostic> {
        let before = std::mem::take(&mut self.0);
        let mut has_lasted = |finding: Finding| {
            let since = before.get(&finding).copied().unwrap_or(now);
            self.0.insert(finding, since);
            since + GRACE <= now
        };
        let is_indirect = |row: &MemberRow| indirect.iter().any(|member| member.row.node == row.node);
        let mut found = Vec::new();
        if is_gateway && !indirect.is_empty() {
            let usable: BTreeSet<_> = rows.iter().filter(|row| !is_indirect(row)).flat_map(served).collect();
            let lost: BTreeSet<_> = indirect.iter().flat_map(|member| served(member.row)).collect();
            for &model in lost.difference(&usable).filter(|&&model| has_lasted(Finding::Model(model.clone())))
            {
                let holders = indirect.iter().filter(|member| served(member.row).any(|own| own == model));
                let message = format!("its gateway cannot serve {model}: {}", describe(rows, holders));
                found.push(Diagnostic {
                    model: Some(model.clone()),
                    ..diagnostic(Severity::Problem, message)
                });
            }
        }
        let lasting =
            Vec::from_iter(indirect.iter().filter(|member| has_lasted(Finding::Member(member.row.node))));
        for member in lasting.iter().filter(|member| !member.pairs.is_empty()) {
            let (stations, why) = (name_list(&member.pairs), describe(rows, [*member]));
            found.push(diagnostic(
                Severity::Problem,
                format!("the pair of {stations} has no heartbeats: {why}"),
            ));
        }
        let (relayed, cut_off): (Vec<_>, Vec<_>) = lasting.into_iter().partition(|member| member.is_relayed);
        let unused = Vec::from_iter(relayed.into_iter().filter(|member| member.row.role == Some(Role::Node)));
        if is_gateway && !unused.is_empty() {
            let message = format!("its gateway cannot use every node: {}", describe(rows, unused));
            found.push(diagnostic(Severity::Warning, message));
        }
        if !cut_off.is_empty() {
            let message = format!(
                "it has no path to every live member, not even through a hub: {}",
                describe(rows, cut_off)
            );
            found.push(diagnostic(Severity::Warning, message));
        }
        found
    }
}

/// Returns the models for which a node takes requests.
fn served(row: &MemberRow) -> impl Iterator<Item = &ModelName> {
    let is_present = row.state.parse().is_ok_and(Standing::is_present);
    let node = row.member.iter().filter(move |node| is_present && !node.draining && !node.cordoned);
    node.flat_map(|node| &node.models).filter(|model| serves(model)).map(|model| &model.name)
}

/// Names the members, with the addresses of the first.
fn describe<'a>(rows: &[MemberRow], members: impl IntoIterator<Item = &'a Indirect<'a>>) -> String {
    let mut members = members.into_iter();
    let Some(first) = members.next() else { return String::new() };
    let others = Vec::from_iter(members.map(|member| label(rows, member.row)));
    let more = if others.is_empty() {
        String::new()
    } else {
        format!(". The same holds for {}", name_list(&others))
    };
    format!("{} {}{more}", label(rows, first.row), unreachable_at(&first.tried))
}

fn diagnostic(severity: Severity, message: String) -> Diagnostic {
    Diagnostic { severity, about: subject::NETWORK.to_owned(), model: None, message }
}

#[cfg(test)]
mod tests {
    use lineside_wire::{
        ModelState,
        testing::{member, model, row_of},
    };

    use super::*;

    fn node(name: &str, models: &[&str]) -> MemberRow {
        row_of(member(name, models.iter().map(|name| model(name, ModelState::Ready)).collect()))
    }

    fn relayed(row: &MemberRow) -> Indirect<'_> {
        Indirect { row, tried: vec![([192, 168, 0, 10], 7443).into()], is_relayed: true, pairs: Vec::new() }
    }

    /// The findings once the grace period is over, up to their remedy.
    fn lasting(rows: &[MemberRow], indirect: &[Indirect<'_>], is_gateway: bool) -> Vec<(Severity, String)> {
        let (mut unreachable, start) = (Unreachable::default(), Instant::now());
        assert_eq!(unreachable.check(rows, indirect, is_gateway, start), []);
        let found = unreachable.check(rows, indirect, is_gateway, start + GRACE).into_iter();
        found
            .map(|one| (one.severity, one.message.split(" at 192.168.0.10:7443").next().unwrap().to_owned()))
            .collect()
    }

    #[test]
    fn a_node_behind_a_hub_is_a_problem_only_for_a_model_that_no_other_node_serves() {
        let rows = [node("press", &["add"]), node("weld", &["add", "seam"])];
        let problem = (Severity::Problem, "its gateway cannot serve seam: weld cannot be reached".to_owned());
        let warning =
            (Severity::Warning, "its gateway cannot use every node: weld cannot be reached".to_owned());
        assert_eq!(lasting(&rows, &[relayed(&rows[1])], true), [problem, warning]);
        assert_eq!(lasting(&rows, &[relayed(&rows[0])], true)[0].0, Severity::Warning);
        assert_eq!(lasting(&rows, &[relayed(&rows[1])], false), [], "a node needs no direct path to another");
    }

    #[test]
    fn a_pair_needs_a_direct_path_and_every_member_some_path() {
        let rows = [node("weld", &[])];
        let partner = Indirect { pairs: vec!["seam".to_owned()], ..relayed(&rows[0]) };
        let problem =
            (Severity::Problem, "the pair of seam has no heartbeats: weld cannot be reached".to_owned());
        assert_eq!(lasting(&rows, &[partner], false), [problem]);
        let [(severity, message)] =
            &lasting(&rows, &[Indirect { is_relayed: false, ..relayed(&rows[0]) }], false)[..]
        else {
            panic!("one finding");
        };
        assert!(*severity == Severity::Warning && message.ends_with("through a hub: weld cannot be reached"));
    }
}
