//! Decides which members keep replicas of jobs, and the part of this one. Pure.

use std::cmp::Reverse;

use lineside_mesh::Destination;
use lineside_wire::{MemberRow, NodeId, Standing};

/// What the settings and the member list come to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The members that run the servers, in the order of their numbers.
    pub names: Vec<String>,
    /// Where each of them is.
    pub(crate) places: Vec<Place>,
    /// Whether the settings name this member, or another one with its name.
    pub(crate) is_named: bool,
    /// What a person has to look after.
    pub problem: Option<String>,
}

/// Where a server is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// On this member.
    Here,
    /// On that one.
    There(Destination),
    /// No member has the name, or nobody knows it yet.
    Unknown,
}

impl Plan {
    /// `names` are those of the members that keep copies, in the order of their numbers; `own` is this member, with its name.
    pub(super) fn new(names: &[String], own: (NodeId, &str), members: &[MemberRow]) -> Self {
        let places: Vec<_> = names.iter().map(|name| place(name, own, members)).collect();
        let is_second = names.iter().zip(&places).any(|(name, place)| name == own.1 && *place != Place::Here);
        let problem = is_second.then(|| {
            format!(
                "another member is called {0:?}, too, and keeps job replicas: give one of them another \
                 member.name",
                own.1
            )
        });
        let is_named = names.iter().any(|name| name == own.1);
        Self { names: names.to_vec(), places, is_named, problem }
    }

    /// Where the server with this number is.
    pub(super) fn place(&self, number: u8) -> Place {
        let at = usize::from(number).checked_sub(1);
        at.and_then(|at| self.places.get(at)).copied().unwrap_or(Place::Unknown)
    }

    /// Who runs the server with this number.
    pub(super) fn name(&self, number: u8) -> &str {
        let at = usize::from(number).checked_sub(1);
        at.and_then(|at| self.names.get(at)).map_or("a member", String::as_str)
    }

    /// The number of the server that runs here.
    pub(super) fn own(&self) -> Option<u8> {
        self.numbers().find(|number| self.place(*number) == Place::Here)
    }

    /// The members that run the servers, this one left out.
    pub(super) fn others(&self) -> Vec<NodeId> {
        let node = |place: &Place| match place {
            Place::There(to) => Some(to.node),
            Place::Here | Place::Unknown => None,
        };
        self.places.iter().filter_map(node).collect()
    }

    /// The numbers of all servers.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = u8> + use<> {
        1..=u8::try_from(self.places.len()).unwrap_or(u8::MAX)
    }
}

/// The member with a name. Of several, one that is there before one that is not: a machine that was replaced stays in the
/// list for a day. Of several that are there, all choose the same.
fn place(name: &str, (own, own_name): (NodeId, &str), members: &[MemberRow]) -> Place {
    let others = members.iter().filter(|row| row.node != own && row.name == name).filter_map(|row| {
        let standing: Standing = row.state.parse().ok()?;
        (standing != Standing::Revoked).then_some((standing.is_present(), Reverse(row.node), row.address))
    });
    let other = others.max_by_key(|(is_present, node, _)| (*is_present, *node));
    let is_own = name == own_name;
    match other {
        Some((true, Reverse(node), _)) if is_own && own < node => Place::Here,
        Some((false, ..)) | None if is_own => Place::Here,
        Some((_, Reverse(node), address)) => Place::There(Destination { node, address }),
        None => Place::Unknown,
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

    fn there(id: u8) -> Place {
        Place::There(Destination { node: node(id), address: address(id) })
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
        assert_eq!(press.places, [there(2), Place::Here, Place::Unknown]);
        assert_eq!((press.own(), press.others(), press.problem.as_ref()), (Some(2), vec![node(2)], None));
        assert_eq!((press.place(0), press.place(4)), (Place::Unknown, Place::Unknown));
        let office = plan(&names, (9, "office"), &members);
        assert_eq!((office.own(), office.places), (None, vec![there(2), there(1), Place::Unknown]));
        assert_eq!(plan(&[], (1, "press"), &members), Plan::default());
    }

    #[test]
    fn a_member_that_was_replaced_has_no_say_any_more() {
        let burnt = row(1, "press", Standing::Down);
        let members = [burnt.clone(), row(2, "press", Standing::Alive)];
        assert_eq!(plan(&["press"], (2, "press"), &members).own(), Some(1));
        assert_eq!(plan(&["press"], (9, "office"), &members).places, [there(2)]);
        // Where nobody has taken its place, it may be there all the same.
        assert_eq!(plan(&["press"], (9, "office"), &[burnt]).places, [there(1)]);
        let revoked = row(1, "press", Standing::Revoked);
        assert_eq!(plan(&["press"], (9, "office"), &[revoked]).places, [Place::Unknown]);
    }

    #[test]
    fn of_two_members_with_one_name_all_choose_the_same_and_the_other_says_so() {
        let members = [row(1, "press", Standing::Alive), row(2, "press", Standing::Alive)];
        for (own, place) in [(1, Place::Here), (2, there(1))] {
            let plan = plan(&["press"], (own, "press"), &members);
            assert_eq!((plan.problem.is_some(), &plan.places[..]), (own == 2, &[place][..]));
        }
        assert_eq!(plan(&["press"], (9, "office"), &members).places, [there(1)]);
    }
}
