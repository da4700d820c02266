//! Rejects a change of a model that would leave a member of a pair without it, or does not fit a station's region.

use lineside_distribution::{DesiredState, ListedMember, Machine, PartialCopy, place};
use lineside_wire::{Fault, FaultCode, ModelCopy, ModelName, ModelVersion, NodeId, teaching::Framing};

/// A member that must serve a model itself.
#[derive(Clone, Debug)]
pub struct Need {
    pub station: String,
    pub member: String,
    pub node: NodeId,
}

/// A recipe that follows the newest version of a model.
#[derive(Clone, Debug)]
pub struct Follower {
    /// The recipe's name in messages.
    pub name: String,
    pub region: Option<[u32; 4]>,
}

/// Describes the first follower that a version with this framing would break. Pure.
pub(super) fn broken_follower(followers: &[Follower], framing: Option<Framing>) -> Option<String> {
    followers.iter().find_map(|Follower { name, region }| {
        Some(format!("it would break {name}, whose region it does not fit: it {}", framing?.misfit(*region)?))
    })
}

/// Checks the placement of a pushed version whose files have all arrived. Reads the disk.
pub(super) fn check_placement(
    needs: &[Need],
    partial: &PartialCopy,
    members: &[ListedMember<'_>],
) -> Result<(), Fault> {
    if needs.is_empty() {
        return Ok(());
    }
    let (mut copy, machines) = (partial.copy.clone(), machines(needs, members));
    // Unreadable settings are reported when the version is loaded.
    (copy.copies, copy.place) =
        lineside_node::version_placement(partial.repository(), copy.name.clone(), copy.version)
            .unwrap_or_default();
    needs.iter().try_for_each(|need| need.check(&copy, &machines))
}

/// Checks that `needs` are still met after a removal or rollback, which `desired` already includes. Pure.
pub(super) fn check_remainder(
    needs: &[Need],
    name: &ModelName,
    desired: &DesiredState,
    members: &[ListedMember<'_>],
) -> Result<(), Fault> {
    let is_active = |version: ModelVersion| desired.may_serve(name, version);
    let machines = machines(needs, members);
    let copies = machines.iter().flat_map(|machine| &machine.shared.copies);
    // An idle replica may lack its version's placement, so prefer one that has it.
    let next = copies
        .filter(|copy| copy.name == *name && is_active(copy.version))
        .max_by_key(|copy| (copy.version, copy.serves, copy.copies, copy.place.len()));
    for need in needs {
        // A member that does not share its models keeps them.
        let Some(own) = machines.iter().find(|machine| machine.node == need.node) else { continue };
        let steps = own.shared.pipelines.iter().flat_map(|pipeline| &pipeline.models);
        let mut pinned = steps.filter(|used| used.name == *name).filter_map(|used| used.version);
        if !pinned.all(is_active) {
            return Err(need.rejection(name, "a pipeline there pins that version: change the pipeline first"));
        }
        let has_file = own.shared.idle.get(name).is_some_and(|idle| idle.iter().copied().any(is_active));
        match next {
            _ if has_file => {}
            Some(copy) => need.check(copy, &machines)?,
            None => return Err(need.rejection(name, "no version would be left: change the station first")),
        }
    }
    Ok(())
}

impl Need {
    fn check(&self, copy: &ModelCopy, machines: &[Machine<'_>]) -> Result<(), Fault> {
        let why = match place(copy, machines).get(&self.node) {
            Some(placement) if placement.has() => return Ok(()),
            Some(placement) => placement.as_str(),
            None => "it does not share models",
        };
        let remedy = "check the model's `copies` and `place`, and node.share there";
        Err(self
            .rejection(&copy.name, &format!("it would not get version {} ({why}): {remedy}", copy.version)))
    }

    fn rejection(&self, name: &ModelName, why: &str) -> Fault {
        let Self { station, member, .. } = self;
        let text = format!(
            "nothing was changed: station {station}: its member {member} must serve the model {name} itself, but {why}"
        );
        Fault::new(FaultCode::InvalidRequest, text)
    }
}

/// The members that are present, and those of the stations, which are expected back.
fn machines<'a>(needs: &[Need], members: &[ListedMember<'a>]) -> Vec<Machine<'a>> {
    members
        .iter()
        .filter(|member| member.is_present || needs.iter().any(|need| need.node == member.node))
        .map(|member| Machine { node: member.node, shared: member.shared })
        .collect()
}

#[cfg(test)]
mod tests {
    use lineside_wire::{ContentHash, SharedModels};

    use super::*;

    #[test]
    fn both_members_must_be_left_with_a_version() {
        let (name, nodes): (ModelName, _) =
            ("part".parse().unwrap(), [1, 2].map(|id| NodeId::from_bytes([id; 16])));
        let need = |member: &str, node| Need { station: "eye".to_owned(), member: member.to_owned(), node };
        let needs = [need("press", nodes[0]), need("weld", nodes[1])];
        let copy = |copies: u16, place: &str| ModelCopy {
            name: name.clone(),
            version: ModelVersion(1),
            manifest: ContentHash::from_bytes([1; 32]),
            bytes: 1,
            memory_bytes: 0,
            origin: nodes[0],
            since_ms: 0,
            changed_ms: 0,
            copies,
            place: place.to_owned(),
            by_hand: false,
            partial: false,
            serves: false,
            why_more: String::new(),
        };
        for (copies, words) in [
            (vec![copy(0, "")], None),
            (vec![copy(1, "")], Some("enough other machines")),
            (vec![copy(0, "line=4")], Some("weld must serve the model part")),
            (Vec::new(), Some("no version would be left")),
        ] {
            let labels = [("line".to_owned(), "4".to_owned())].into();
            let shared =
                [SharedModels { copies, labels, ..SharedModels::default() }, SharedModels::default()];
            let members =
                [0, 1].map(|at| ListedMember { node: nodes[at], is_present: at == 0, shared: &shared[at] });
            let why = check_remainder(&needs, &name, &DesiredState::default(), &members).err();
            let fits = why.as_ref().map(|why| why.message.contains(words.unwrap_or("?")));
            assert_eq!(fits, words.map(|_| true), "{why:?}");
        }
    }
}
