//! Persists the member list, so that a restarted member can dial its former peers and report the missing ones.
//!
//! The addresses are only hints, since certificates identify peers. A damaged file therefore causes only a warning.
//!
//! ```text
//! lineside members 2
//! <node id> 10.0.0.7:7443 node press     was active or down: dialled, and marked down if it does not return
//! <node id> 10.0.0.8:7443 left           left gracefully, never sent its state, or was down for a day: only dialled
//! 0000…0000 10.0.0.9:7443 left           this member, when it last had a peer
//! ```

mod models;

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use lineside_disk::{self as disk, SECRET_MODE};
use lineside_wire::{MemberState, NodeId, Role, Standing, display::printable};
use tokio::time::Instant;

use crate::{
    MEMBERS_MAX,
    identity::{canonical, is_dialable},
    view::{ClusterView, Member},
};
use models::Models;

/// The file's name in the state directory.
const MEMBERS_FILE: &str = "members";

/// The first line, which identifies the format.
const HEADER: &str = "lineside members 2";

/// The header of version 1, whose lines end after the address. Its members are treated as having left.
const HEADER_V1: &str = "lineside members 1";

/// The marker that replaces the role and name of a member that is not expected to return.
const LEFT: &str = "left";

/// Stands for this member.
const OWN: NodeId = NodeId::from_bytes([0; 16]);

/// Maximum length of a stored name. Users choose the names, so this bounds the file.
const NAME_CHARACTERS_MAX: usize = 64;

/// Read limit for the file. A line has a node id, an address of at most 47 characters, a role and a name with at most
/// four bytes per character.
const FILE_BYTES_MAX: u64 = 384 * (MEMBERS_MAX as u64 + 1);

/// Minimum interval between writes, to limit flash wear.
const WRITE_INTERVAL: Duration = Duration::from_secs(30);

/// The interval if the members' models have changed, which is rare, and decides between 404 and 503 after a power cut.
const MODELS_WRITE_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum members that are kept after gossip has forgotten them. Any one that is alive heals a partition, whereas each
/// dead one delays the dials of a start.
const FORGOTTEN_MAX: usize = 16;

/// One member's line in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    address: SocketAddr,
    /// The role and name, if the member is expected to return.
    expected: Option<(Role, String)>,
    models: Models,
}

type Members = BTreeMap<NodeId, Entry>;

/// Returns the other members that the member with this state directory remembers.
#[must_use]
pub fn remembered_members(state_dir: &Path) -> Vec<NodeId> {
    MemberFile::open(state_dir).addresses().map(|(node, _)| node).collect()
}

/// Returns the addresses that the member with this state directory remembers, its own among them.
pub fn remembered_addresses(state_dir: &Path) -> Vec<SocketAddr> {
    MemberFile::open(state_dir).current.values().map(|entry| entry.address).collect()
}

/// The current member list and its state on disk.
#[derive(Debug)]
pub(crate) struct MemberFile {
    directory: PathBuf,
    /// The list as it is on disk.
    written: Members,
    /// The list as it should be on disk.
    current: Members,
    /// Members of the previous run, and forgotten ones. They are kept until they appear in a view.
    unseen: Members,
    /// The contents of the write in progress.
    writing: Option<Members>,
    last_write: Option<Instant>,
}

/// A write to run on another thread. If the gossip thread blocked on the disk, this member would be declared down.
#[derive(Debug)]
pub(crate) struct PendingWrite {
    directory: PathBuf,
    bytes: Vec<u8>,
    /// `None` if they have not changed.
    models: Option<BTreeMap<NodeId, Models>>,
}

impl PendingWrite {
    pub(crate) fn run(&self) -> io::Result<()> {
        disk::write_whole(&self.directory.join(MEMBERS_FILE), &self.bytes, SECRET_MODE)?;
        self.models.as_ref().map_or(Ok(()), |models| models::write(&self.directory, models))
    }
}

impl MemberFile {
    /// Reads the file. An unreadable file counts as empty.
    pub(crate) fn open(directory: &Path) -> Self {
        let path = directory.join(MEMBERS_FILE);
        let read = disk::read(&path, FILE_BYTES_MAX).and_then(|bytes| match bytes {
            None => Ok(Members::new()),
            Some(bytes) => parse(&bytes).ok_or_else(|| io::ErrorKind::InvalidData.into()),
        });
        let mut written = read.unwrap_or_else(|error| {
            tracing::warn!(path = %path.display(), %error, "the list of remembered members is damaged and ignored");
            Members::new()
        });
        for (node, models) in models::read(directory) {
            written.entry(node).and_modify(|entry| entry.models = models);
        }
        Self {
            directory: directory.to_owned(),
            current: written.clone(),
            unseen: written.clone(),
            written,
            writing: None,
            last_write: None,
        }
    }

    /// Returns each member's last known address.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (NodeId, SocketAddr)> {
        self.current.iter().filter(|(node, _)| **node != OWN).map(|(node, entry)| (*node, entry.address))
    }

    /// As [`Self::addresses`], for a member that starts at `own`. A peer whose address that was is expected at this
    /// member's former one: two that have exchanged theirs know no other.
    pub(crate) fn addresses_from(&self, own: SocketAddr) -> impl Iterator<Item = (NodeId, SocketAddr)> {
        let own = canonical(own);
        let former = self.current.get(&OWN).map_or(own, |entry| entry.address);
        self.addresses().map(move |(node, address)| (node, if address == own { former } else { address }))
    }

    /// Returns the members that are expected to return, as states with only an id, role, address, name and models.
    pub(crate) fn expected(&self) -> Vec<MemberState> {
        let expected = self.current.iter().filter_map(|(node, entry)| {
            let (role, name) = entry.expected.clone()?;
            let models = entry.models.iter().cloned().map(models::outline).collect();
            Some(MemberState { name, models, ..MemberState::new(*node, role, entry.address) })
        });
        expected.collect()
    }

    /// Updates the list from a view. A view without peers does not clear it.
    pub(crate) fn update(&mut self, view: &ClusterView) {
        self.unseen.retain(|node, _| !view.members.contains_key(node));
        self.keep_forgotten(view);
        // Without a peer, the former address is still needed. It is in no view, so it stays among the unseen.
        let has_peer = view.active().any(|member| member.node != view.own);
        if let Some(own) = view.members.get(&view.own).filter(|own| has_peer && is_dialable(own.address)) {
            self.unseen.insert(
                OWN,
                Entry { address: canonical(own.address), expected: None, models: Models::new() },
            );
        }
        let others = view.members.values().filter(|member| member.node != view.own);
        let seen = others.map(|member| (member.node, self.entry_for(member)));
        let unseen = self.unseen.iter().map(|(node, entry)| (*node, entry.clone()));
        let seen: Members = seen.chain(unseen).take(MEMBERS_MAX).collect();
        if seen.keys().any(|node| *node != OWN) {
            self.current = seen;
        }
    }

    /// Keeps the addresses of the down members that `view` no longer lists.
    fn keep_forgotten(&mut self, view: &ClusterView) {
        for (node, entry) in &self.current {
            if entry.expected.is_none() || view.members.contains_key(node) || self.unseen.contains_key(node) {
                continue;
            }
            let kept =
                || self.unseen.iter().filter(|(node, entry)| **node != OWN && entry.expected.is_none());
            if let Some(&evicted) = kept().nth(FORGOTTEN_MAX - 1).map(|(node, _)| node) {
                self.unseen.remove(&evicted);
            }
            self.unseen
                .insert(*node, Entry { address: entry.address, expected: None, models: Models::new() });
        }
    }

    fn entry_for(&self, member: &Member) -> Entry {
        let expected = match (member.standing, &member.state) {
            (Standing::Left, _) => None,
            (_, Some(state)) => Some((state.role, sanitize_name(&state.name))),
            // The member's state has not arrived yet, so keep the stored role and name.
            (_, None) => self.current.get(&member.node).and_then(|entry| entry.expected.clone()),
        };
        let models = match &member.state {
            Some(state) => state.models.iter().map(|model| (model.name.clone(), model.version)).collect(),
            None => self.current.get(&member.node).map(|entry| entry.models.clone()).unwrap_or_default(),
        };
        Entry { address: member.address, expected, models }
    }

    /// Returns when [`Self::begin_write`] is due.
    pub(crate) fn next_write(&self, now: Instant) -> Option<Instant> {
        let interval = || if self.has_new_models() { MODELS_WRITE_INTERVAL } else { WRITE_INTERVAL };
        (self.writing.is_none() && self.current != self.written)
            .then(|| self.last_write.map_or(now, |last| last + interval()))
    }

    fn has_new_models(&self) -> bool {
        let is_written = |(node, entry): (_, &Entry)| {
            self.written.get(node).map_or(entry.models.is_empty(), |old| old.models == entry.models)
        };
        !self.current.iter().all(is_written)
    }

    /// Returns a write if the file is outdated and none is in progress. `force` ignores [`WRITE_INTERVAL`]. Pass the
    /// result to [`Self::finish_write`].
    pub(crate) fn begin_write(&mut self, force: bool, now: Instant) -> Option<PendingWrite> {
        self.next_write(now).filter(|next| *next <= now || force)?;
        self.last_write = Some(now);
        self.writing = Some(self.current.clone());
        let models = self
            .has_new_models()
            .then(|| self.current.iter().map(|(node, entry)| (*node, entry.models.clone())).collect());
        Some(PendingWrite { directory: self.directory.clone(), bytes: encode(&self.current), models })
    }

    pub(crate) const fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// Records the result of the write in progress.
    pub(crate) fn finish_write(&mut self, result: Result<(), String>) {
        let Some(written) = self.writing.take() else { return };
        match result {
            Ok(()) => self.written = written,
            Err(error) => {
                let path = self.directory.join(MEMBERS_FILE);
                tracing::warn!(path = %path.display(), error, "the member list could not be saved");
            }
        }
    }
}

/// Truncates a name and replaces control characters, so that it fits one line.
fn sanitize_name(name: &str) -> String {
    printable(&name.chars().take(NAME_CHARACTERS_MAX).collect::<String>())
}

fn encode(members: &Members) -> Vec<u8> {
    let lines = members.iter().map(|(node, Entry { address, expected, .. })| match expected {
        Some((role, name)) => format!("{node} {address} {role} {name}\n"),
        None => format!("{node} {address} {LEFT}\n"),
    });
    std::iter::once(format!("{HEADER}\n")).chain(lines).collect::<String>().into_bytes()
}

fn parse(bytes: &[u8]) -> Option<Members> {
    let text = std::str::from_utf8(bytes).ok()?;
    let mut lines = text.strip_suffix('\n')?.split('\n');
    let is_v1 = match lines.next()? {
        HEADER => false,
        HEADER_V1 => true,
        _ => return None,
    };
    let mut members = Members::new();
    for line in lines {
        let (node, rest) = line.split_once(' ')?;
        let (address, rest) = if is_v1 { (rest, LEFT) } else { rest.split_once(' ')? };
        let expected = if rest == LEFT { None } else { Some(parse_expected(rest)?) };
        let address: SocketAddr = address.parse().ok()?;
        let known = members.insert(node.parse().ok()?, Entry { address, expected, models: Models::new() });
        if known.is_some() || !is_dialable(address) || canonical(address) != address {
            return None;
        }
    }
    (members.len() <= MEMBERS_MAX).then_some(members)
}

fn parse_expected(text: &str) -> Option<(Role, String)> {
    let (role, name) = text.split_once(' ')?;
    (sanitize_name(name) == name).then_some((role.parse().ok()?, name.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::{fs, sync::Arc};

    use lineside_disk::cut::{self, Step};
    use proptest::prelude::*;

    use super::*;
    use crate::{
        test_support::{CLUSTER, node, state_of},
        view::{Roster, SwimState},
    };

    #[test]
    fn members_that_gossip_has_forgotten_are_still_dialled_after_a_restart_up_to_a_limit() {
        let (directory, now) = (tempfile::tempdir().unwrap(), Instant::now());
        let mut member_file = MemberFile::open(directory.path());
        let mut all = ClusterView::clone(&view(2..=40, now));
        all.members.values_mut().for_each(|member| Arc::make_mut(member).state = Some(state_of(9, 1)));
        member_file.update(&all);
        member_file.update(&view([2], now));
        member_file.begin_write(true, now).unwrap().run().unwrap();
        let next = MemberFile::open(directory.path());
        assert_eq!((next.addresses().count(), next.expected().len()), (1 + FORGOTTEN_MAX, 1));
    }

    fn view(others: impl IntoIterator<Item = u8>, now: Instant) -> Arc<ClusterView> {
        let mut roster = Roster::new(CLUSTER, &state_of(1, 1), now);
        for n in others {
            let tag = crate::identity::ClusterTag::of(CLUSTER);
            let identity = crate::identity::Identity::new(tag, node(n), state_of(n, 1).address, 1);
            roster.set_swim_state(&identity, SwimState::Down, None, now);
        }
        roster.snapshot()
    }

    fn save(member_file: &mut MemberFile, force: bool, now: Instant) {
        if let Some(write) = member_file.begin_write(force, now) {
            let written = write.run().map_err(|error| error.to_string());
            member_file.finish_write(written);
        }
    }

    #[test]
    fn a_disk_that_hangs_has_one_write_wait() {
        let directory = tempfile::tempdir().unwrap();
        let now = Instant::now();
        let mut member_file = MemberFile::open(directory.path());
        member_file.update(&view([2], now));
        assert!(member_file.begin_write(false, now).is_some());
        member_file.update(&view([2, 3], now));
        let later = now + 2 * WRITE_INTERVAL;
        assert!(member_file.begin_write(true, later).is_none() && member_file.next_write(later).is_none());
        member_file.finish_write(Ok(()));
        assert!(member_file.begin_write(false, later).is_some(), "what came since is written");
    }

    #[test]
    fn who_was_there_is_known_after_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let now = Instant::now();
        let mut member_file = MemberFile::open(directory.path());
        assert_eq!(member_file.next_write(now), None);
        member_file.update(&view([2, 3], now));
        save(&mut member_file, false, now);
        let next = MemberFile::open(directory.path());
        assert_eq!(next.addresses().map(|(node, _)| node).collect::<Vec<_>>(), [node(2), node(3)]);
        assert_eq!(next.next_write(now), None);
    }

    #[test]
    fn the_file_is_written_seldom_and_at_the_end() {
        let directory = tempfile::tempdir().unwrap();
        let now = Instant::now();
        let mut member_file = MemberFile::open(directory.path());
        member_file.update(&view([2], now));
        save(&mut member_file, false, now);
        let soon = now + Duration::from_secs(1);
        member_file.update(&view([2, 3], soon));
        assert_eq!(member_file.next_write(soon), Some(now + WRITE_INTERVAL));
        save(&mut member_file, false, soon);
        assert_eq!(MemberFile::open(directory.path()).addresses().count(), 1);
        save(&mut member_file, true, soon);
        assert_eq!(MemberFile::open(directory.path()).addresses().count(), 2);
    }

    #[test]
    fn a_peer_whose_address_this_member_has_is_expected_at_the_former_one() {
        let directory = tempfile::tempdir().unwrap();
        let now = Instant::now();
        let mut together = ClusterView::clone(&view([2], now));
        together.members.values_mut().for_each(|member| Arc::make_mut(member).standing = Standing::Alive);
        let mut member_file = MemberFile::open(directory.path());
        member_file.update(&together);
        save(&mut member_file, true, now);

        let [first, second] = [1, 2].map(|n| state_of(n, 1).address);
        let next = MemberFile::open(directory.path());
        assert_eq!(next.addresses_from(first).collect::<Vec<_>>(), [(node(2), second)]);
        assert_eq!(next.addresses_from(second).collect::<Vec<_>>(), [(node(2), first)]);
        assert_eq!(remembered_members(directory.path()), [node(2)]);
    }

    #[test]
    fn a_member_that_is_alone_forgets_nobody() {
        let directory = tempfile::tempdir().unwrap();
        let now = Instant::now();
        let mut member_file = MemberFile::open(directory.path());
        member_file.update(&view([2], now));
        member_file.update(&view([], now));
        assert_eq!(member_file.addresses().count(), 1);
    }

    #[test]
    fn who_does_not_come_back_stays_in_mind_and_who_left_is_not_expected() {
        let directory = tempfile::tempdir().unwrap();
        let now = Instant::now();
        let last_run = format!(
            "{HEADER}\n{} 10.0.0.2:7443 node weld 2\n{} 10.0.0.3:7443 left\n{} 10.0.0.4:7443 gateway gateway\n",
            node(2),
            node(3),
            node(4)
        );
        fs::write(directory.path().join(MEMBERS_FILE), last_run).unwrap();
        let mut member_file = MemberFile::open(directory.path());
        let expected = |member_file: &MemberFile| -> Vec<_> {
            member_file.expected().into_iter().map(|state| (state.node, state.role, state.name)).collect()
        };
        let [weld, gateway] =
            [(node(2), Role::Node, "weld 2".to_owned()), (node(4), Role::Gateway, "gateway".to_owned())];
        assert_eq!(expected(&member_file), [weld.clone(), gateway]);

        // The others are heard of, one after the other; the first has not said its name yet.
        member_file.update(&view([2], now));
        assert_eq!((member_file.addresses().count(), expected(&member_file)[0].clone()), (3, weld.clone()));
        member_file.update(&view([2, 3, 4], now));
        member_file.update(&view([2, 3], now));
        // The forgotten one is still dialled, but no longer expected.
        assert_eq!((member_file.addresses().count(), expected(&member_file)), (3, vec![weld]));
    }

    #[test]
    fn a_list_of_the_release_before_names_places_to_dial_and_nobody_to_miss() {
        let read = parse(format!("{HEADER_V1}\n{} 10.0.0.2:7443\n", node(2)).as_bytes()).unwrap();
        assert_eq!(
            read[&node(2)],
            Entry { address: "10.0.0.2:7443".parse().unwrap(), expected: None, models: Models::new() }
        );
    }

    #[test]
    fn a_damaged_file_is_as_good_as_none() {
        let directory = tempfile::tempdir().unwrap();
        let good = format!("{HEADER}\n{} 10.0.0.2:7443 node weld\n", node(2));
        assert_eq!(parse(good.as_bytes()).map(|read| read.len()), Some(1));
        let twice = format!("{good}{} 10.0.0.2:7443 left\n", node(2));
        let nobody = format!("{HEADER}\n{} 0.0.0.0:7443 left\n", node(2));
        let nameless = format!("{HEADER}\n{} 10.0.0.2:7443\n", node(2));
        let damaged = [
            "",
            HEADER,
            "lineside members 3\n",
            &good[..good.len() - 1],
            &good[1..],
            &twice,
            &nobody,
            &nameless,
        ];
        for damaged in damaged {
            fs::write(directory.path().join(MEMBERS_FILE), damaged).unwrap();
            assert!(
                MemberFile::open(directory.path()).addresses().next().is_none(),
                "{damaged:?} was believed"
            );
        }
        let endless = good.repeat(2000);
        fs::write(directory.path().join(MEMBERS_FILE), endless).unwrap();
        assert!(MemberFile::open(directory.path()).addresses().next().is_none());
    }

    proptest! {
        #[test]
        fn no_bytes_can_make_the_reader_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = parse(&bytes);
        }
    }

    #[test]
    fn the_largest_list_fits_its_file() {
        let address: SocketAddr = "[2001:db8:1111:2222:3333:4444:5555:6666]:65535".parse().unwrap();
        let ids = (0..MEMBERS_MAX).map(|n| NodeId::from_bytes((u128::MAX - n as u128).to_be_bytes()));
        let expected = Some((Role::Gateway, "\u{10ffff}".repeat(NAME_CHARACTERS_MAX)));
        let all: Members = ids
            .map(|id| (id, Entry { address, expected: expected.clone(), models: Models::new() }))
            .collect();
        let bytes = encode(&all);
        assert!(u64::try_from(bytes.len()).unwrap() <= FILE_BYTES_MAX);
        assert_eq!(parse(&bytes), Some(all));
    }

    #[test]
    fn a_power_cut_at_any_step_leaves_those_of_before_or_those_of_now() {
        for step in Step::ALL {
            let directory = tempfile::tempdir().unwrap();
            let now = Instant::now();
            let mut member_file = MemberFile::open(directory.path());
            member_file.update(&view([2], now));
            save(&mut member_file, true, now);
            member_file.update(&view([2, 3], now));
            assert!(cut::during(0, step, || save(&mut member_file, true, now)).is_none(), "{step:?}");
            let mut next = MemberFile::open(directory.path());
            let count = if step == Step::Renamed { 2 } else { 1 };
            assert_eq!(next.addresses().count(), count, "{step:?}");
            next.update(&view([4, 5, 6], now));
            save(&mut next, true, now);
            let known = MemberFile::open(directory.path()).addresses().count();
            assert_eq!(known, count + 3, "those who were there before may still come");
        }
    }
}
