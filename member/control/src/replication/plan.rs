//! Decides which members run job replication servers. Pure.

use std::cmp::Reverse;

use lineside_mesh::Destination;
use lineside_wire::{MemberRow, NodeId, Standing};

/// The placement of the servers, derived from the settings and the member list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The members that run the servers, in the order of their numbers.
    pub names: Vec<String>,
    /// The location of each server, in the same order.
    pub(crate) locations: Vec<Location>,
    /// Whether the settings name this member, or another one with its name.
    pub(crate) is_named: bool,
    /// A problem that needs an operator.
    pub problem: Option<String>,
}

/// Where a server runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    Local,
    Remote(Destination),
    /// No known member has the configured name.
    Unknown,
}

impl Plan {
    /// Locates the members in `names`, which are ordered by server number. `own` is this member's id and name.
    pub(super) fn new(names: &[String], own: (NodeId, &str), members: &[MemberRow]) -> Self {
        let locations: Vec<_> = names.iter().map(|name| location(name, own, members)).collect();
        let is_duplicate = names
            .iter()
            .zip(&locations)
            .any(|(name, location)| name == own.1 && *location != Location::Local);
        let problem = is_duplicate.then(|| {
            format!(
                "another member is called {0:?}, too, and keeps job replicas: give one of them another \
                 member.name",
                own.1
            )
        });
        let is_named = names.iter().any(|name| name == own.1);
        Self { names: names.to_vec(), locations, is_named, problem }
    }

    pub(super) fn location(&self, number: u8) -> Location {
        let at = usize::from(number).checked_sub(1);
        at.and_then(|at| self.locations.get(at)).copied().unwrap_or(Location::Unknown)
    }

    /// Returns the name of the member that runs server `number`.
    pub(super) fn name(&self, number: u8) -> &str {
        let at = usize::from(number).checked_sub(1);
        at.and_then(|at| self.names.get(at)).map_or("a member", String::as_str)
    }

    /// The number of the server that runs here.
    pub(super) fn own(&self) -> Option<u8> {
        self.numbers().find(|number| self.location(*number) == Location::Local)
    }

    /// Returns the other members that run servers.
    pub(super) fn others(&self) -> Vec<NodeId> {
        let node = |location: &Location| match location {
            Location::Remote(to) => Some(to.node),
            Location::Local | Location::Unknown => None,
        };
        self.locations.iter().filter_map(node).collect()
    }

    /// The numbers of all servers.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = u8> + use<> {
        1..=u8::try_from(self.locations.len()).unwrap_or(u8::MAX)
    }
}

/// Locates a member by name. A present member beats an absent one, since a replaced machine stays listed for a day.
/// Ties go to the lowest id, so that all members agree.
fn location(name: &str, (own, own_name): (NodeId, &str), members: &[MemberRow]) -> Location {
    let others = members.iter().filter(|row| row.node != own && row.name == name).filter_map(|row| {
        let standing: Standing = row.state.parse().ok()?;
        (standing != Standing::Revoked).then_some((standing.is_present(), Reverse(row.node), row.address))
    });
    let other = others.max_by_key(|(is_present, node, _)| (*is_present, *node));
    let is_own = name == own_name;
    match other {
        Some((true, Reverse(node), _)) if is_own && own < node => Location::Local,
        Some((false, ..)) | None if is_own => Location::Local,
        Some((_, Reverse(node), address)) => Location::Remote(Destination { node, address }),
        None => Location::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn node(id: u8) -> NodeId {
        NodeId::from_bytes([id; 16])
    }

    fn row(id: u8, name: &str, standing: Standing) -> MemberRow {
        MemberRow { name: name.to_owned(), ..MemberRow::new(node(id), address(id), standing) }
    }

    fn address(id: u8) -> std::net::SocketAddr {
        ([10, 0, 0, id], 7443).into()
    }

    fn remote(id: u8) -> Location {
        Location::Remote(Destination { node: node(id), address: address(id) })
    }

    fn plan(names: &[&str], (id, name): (u8, &str), members: &[MemberRow]) -> Plan {
        let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        Plan::new(&names, (node(id), name), members)
    }

    #[test]
    fn a_member_runs_the_server_at_its_place_in_the_list() {
        let members = [row(1, "press", Standing::Alive), row(2, "weld", Standing::Suspect)];
        let names = ["weld", "press", "paint"];
        let press = plan(&names, (1, "press"), &members);
        assert_eq!(press.locations, [remote(2), Location::Local, Location::Unknown]);
        assert_eq!((press.own(), press.others(), press.problem.as_ref()), (Some(2), vec![node(2)], None));
        assert_eq!((press.location(0), press.location(4)), (Location::Unknown, Location::Unknown));
        let office = plan(&names, (9, "office"), &members);
        assert_eq!((office.own(), office.locations), (None, vec![remote(2), remote(1), Location::Unknown]));
        assert_eq!(plan(&[], (1, "press"), &members), Plan::default());
    }

    #[test]
    fn a_member_that_was_replaced_has_no_say_any_more() {
        let replaced = row(1, "press", Standing::Down);
        let members = [replaced.clone(), row(2, "press", Standing::Alive)];
        assert_eq!(plan(&["press"], (2, "press"), &members).own(), Some(1));
        assert_eq!(plan(&["press"], (9, "office"), &members).locations, [remote(2)]);
        // A down member that has no replacement may still be reachable.
        assert_eq!(plan(&["press"], (9, "office"), &[replaced]).locations, [remote(1)]);
        let revoked = row(1, "press", Standing::Revoked);
        assert_eq!(plan(&["press"], (9, "office"), &[revoked]).locations, [Location::Unknown]);
    }

    #[test]
    fn of_two_members_with_one_name_all_choose_the_same_and_the_other_says_so() {
        let members = [row(1, "press", Standing::Alive), row(2, "press", Standing::Alive)];
        for (own, location) in [(1, Location::Local), (2, remote(1))] {
            let plan = plan(&["press"], (own, "press"), &members);
            assert_eq!((plan.problem.is_some(), &plan.locations[..]), (own == 2, &[location][..]));
        }
        assert_eq!(plan(&["press"], (9, "office"), &members).locations, [remote(1)]);
    }
}
