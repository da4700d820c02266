//! The members of the last run, on disk: whom to dial first when this one starts again, and whom to miss.
//!
//! Only hints, as all of discovery's addresses: a peer is what its certificate says. So a damaged file is a warning,
//! and no more.
//!
//! ```text
//! lineside members 2
//! <node id> 10.0.0.7:7443 node press        it took part, or was dead: somebody has to miss it when it does not come back
//! <node id> 10.0.0.8:7443 left              it ended in good order, or never said who it is: dialled, and not missed
//! ```

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use lineside_disk::{self as disk, SECRET_MODE};
use lineside_wire::{MemberState, NodeId, Role, Standing};
use tokio::time::Instant;

use crate::{
    MEMBERS_MAX,
    identity::{canonical, is_dialable},
    view::{ClusterView, Member},
};

/// In the state directory.
const MEMBERS_FILE: &str = "members";

/// First line; another one is another layout.
const HEAD: &str = "lineside members 2";

/// First line of the layout before: its lines end after the address, and nobody in it is missed.
const HEAD_BEFORE: &str = "lineside members 1";

/// In the place of role and name.
const LEFT: &str = "left";

/// Longest name that is kept, in characters. People write them; this bounds the file.
const NAME_CHARACTERS_MAX: usize = 64;

/// A line has a node id, an address of at most 47 characters, a role and a name with at most four bytes per character.
const FILE_BYTES_MAX: u64 = 384 * (MEMBERS_MAX as u64 + 1);

/// Between two writes: flash wears.
const WRITE_EVERY: Duration = Duration::from_secs(30);

/// What is kept of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LastKnown {
    address: SocketAddr,
    /// Role and name of one that is missed when it does not come back.
    expected: Option<(Role, String)>,
}

type Members = BTreeMap<NodeId, LastKnown>;

/// The file, and what it should hold.
#[derive(Debug)]
pub(crate) struct Remembered {
    directory: PathBuf,
    written: Members,
    wanted: Members,
    /// Members of the last run that were in no view yet. They are not forgotten before.
    unseen: Members,
    /// What is being written now.
    writing: Option<Members>,
    last_write: Option<Instant>,
}

/// A write that is to be made, wherever it may wait for the disk: a gossip thread that did would be silent meanwhile,
/// and be declared down.
#[derive(Debug)]
pub(crate) struct Write {
    directory: PathBuf,
    bytes: Vec<u8>,
}

impl Write {
    pub(crate) fn make(&self) -> io::Result<()> {
        disk::write_whole(&self.directory.join(MEMBERS_FILE), &self.bytes, SECRET_MODE)
    }
}

impl Remembered {
    /// Reads the file. What cannot be read is nothing.
    pub(crate) fn open(directory: &Path) -> Self {
        let path = directory.join(MEMBERS_FILE);
        let read = disk::read(&path, FILE_BYTES_MAX).and_then(|bytes| match bytes {
            None => Ok(Members::new()),
            Some(bytes) => parse(&bytes).ok_or_else(|| io::ErrorKind::InvalidData.into()),
        });
        let written = read.unwrap_or_else(|error| {
            tracing::warn!(path = %path.display(), %error, "the list of remembered members is damaged and ignored");
            Members::new()
        });
        Self {
            directory: directory.to_owned(),
            wanted: written.clone(),
            unseen: written.clone(),
            written,
            writing: None,
            last_write: None,
        }
    }

    /// Where each was last.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (NodeId, SocketAddr)> {
        self.wanted.iter().map(|(node, last)| (*node, last.address))
    }

    /// Those who should come back, as members that have said no more than their name.
    pub(crate) fn expected(&self) -> Vec<MemberState> {
        let expected = self.wanted.iter().filter_map(|(node, last)| {
            let (role, name) = last.expected.clone()?;
            Some(MemberState { name, ..MemberState::new(*node, role, last.address) })
        });
        expected.collect()
    }

    /// Takes in who is there now. Nobody there is no reason to forget everybody.
    pub(crate) fn saw(&mut self, view: &ClusterView) {
        self.unseen.retain(|node, _| !view.members.contains_key(node));
        let others = view.members.values().filter(|member| member.node != view.own);
        let seen = others.map(|member| (member.node, self.last(member)));
        let unseen = self.unseen.iter().map(|(node, last)| (*node, last.clone()));
        let seen: Members = seen.chain(unseen).take(MEMBERS_MAX).collect();
        if !seen.is_empty() {
            self.wanted = seen;
        }
    }

    fn last(&self, member: &Member) -> LastKnown {
        let expected = match (member.standing, &member.state) {
            (Standing::Left, _) => None,
            (_, Some(state)) => Some((state.role, printable(&state.name))),
            // It is there and has not said who it is yet: what is known stands.
            (_, None) => self.wanted.get(&member.node).and_then(|last| last.expected.clone()),
        };
        LastKnown { address: member.address, expected }
    }

    /// When [`Self::begin`] is wanted.
    pub(crate) fn next_save(&self, now: Instant) -> Option<Instant> {
        let next = self.last_write.map_or(now, |last| last + WRITE_EVERY);
        (self.writing.is_none() && self.wanted != self.written).then_some(next)
    }

    /// The write to make when the file is not as it should be, and its time has come or `last` is set. None is begun
    /// before the one before has [`ended`](Self::ended).
    pub(crate) fn begin(&mut self, last: bool, now: Instant) -> Option<Write> {
        self.next_save(now).filter(|next| *next <= now || last)?;
        self.last_write = Some(now);
        self.writing = Some(self.wanted.clone());
        Some(Write { directory: self.directory.clone(), bytes: print(&self.wanted) })
    }

    pub(crate) const fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// Notes how a write ended.
    pub(crate) fn ended(&mut self, result: Result<(), String>) {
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

/// A name of one line, and not too long.
fn printable(name: &str) -> String {
    name.chars().take(NAME_CHARACTERS_MAX).map(|c| if c.is_control() { '?' } else { c }).collect()
}

fn print(members: &Members) -> Vec<u8> {
    let lines = members.iter().map(|(node, LastKnown { address, expected })| match expected {
        Some((role, name)) => format!("{node} {address} {role} {name}\n"),
        None => format!("{node} {address} {LEFT}\n"),
    });
    std::iter::once(format!("{HEAD}\n")).chain(lines).collect::<String>().into_bytes()
}

fn parse(bytes: &[u8]) -> Option<Members> {
    let text = std::str::from_utf8(bytes).ok()?;
    let mut lines = text.strip_suffix('\n')?.split('\n');
    let is_before = match lines.next()? {
        HEAD => false,
        HEAD_BEFORE => true,
        _ => return None,
    };
    let mut members = Members::new();
    for line in lines {
        let (node, rest) = line.split_once(' ')?;
        let (address, rest) = if is_before { (rest, LEFT) } else { rest.split_once(' ')? };
        let expected = if rest == LEFT { None } else { Some(read_expected(rest)?) };
        let address: SocketAddr = address.parse().ok()?;
        let known = members.insert(node.parse().ok()?, LastKnown { address, expected });
        if known.is_some() || !is_dialable(address) || canonical(address) != address {
            return None;
        }
    }
    (members.len() <= MEMBERS_MAX).then_some(members)
}

fn read_expected(text: &str) -> Option<(Role, String)> {
    let (role, name) = text.split_once(' ')?;
    (printable(name) == name).then_some((role.parse().ok()?, name.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::{fs, sync::Arc};

    use lineside_disk::cut::{self, Step};
    use proptest::prelude::*;

    use super::*;
    use crate::{
        sim::{CLUSTER, node, state_of},
        view::{Roster, SwimState},
    };

    fn view(others: impl IntoIterator<Item = u8>, now: Instant) -> Arc<ClusterView> {
        let mut roster = Roster::new(CLUSTER, &state_of(1, 1), now);
        for n in others {
            let tag = crate::identity::ClusterTag::of(CLUSTER);
            let identity = crate::identity::Identity::new(tag, node(n), state_of(n, 1).address, 1);
            roster.set_swim_state(&identity, SwimState::Down, None, now);
        }
        roster.snapshot()
    }

    fn save(remembered: &mut Remembered, last: bool, now: Instant) {
        if let Some(write) = remembered.begin(last, now) {
            let written = write.make().map_err(|error| error.to_string());
            remembered.ended(written);
        }
    }

    #[test]
    fn a_disk_that_hangs_has_one_write_wait() {
        let directory = tempfile::tempdir().unwrap();
        let now = Instant::now();
        let mut remembered = Remembered::open(directory.path());
        remembered.saw(&view([2], now));
        assert!(remembered.begin(false, now).is_some());
        remembered.saw(&view([2, 3], now));
        let later = now + 2 * WRITE_EVERY;
        assert!(remembered.begin(true, later).is_none() && remembered.next_save(later).is_none());
        remembered.ended(Ok(()));
        assert!(remembered.begin(false, later).is_some(), "what came since is written");
    }

    #[test]
    fn who_was_there_is_known_after_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let now = Instant::now();
        let mut remembered = Remembered::open(directory.path());
        assert_eq!(remembered.next_save(now), None);
        remembered.saw(&view([2, 3], now));
        save(&mut remembered, false, now);
        let next = Remembered::open(directory.path());
        assert_eq!(next.addresses().map(|(node, _)| node).collect::<Vec<_>>(), [node(2), node(3)]);
        assert_eq!(next.next_save(now), None);
    }

    #[test]
    fn the_file_is_written_seldom_and_at_the_end() {
        let directory = tempfile::tempdir().unwrap();
        let now = Instant::now();
        let mut remembered = Remembered::open(directory.path());
        remembered.saw(&view([2], now));
        save(&mut remembered, false, now);
        let soon = now + Duration::from_secs(1);
        remembered.saw(&view([2, 3], soon));
        assert_eq!(remembered.next_save(soon), Some(now + WRITE_EVERY));
        save(&mut remembered, false, soon);
        assert_eq!(Remembered::open(directory.path()).addresses().count(), 1);
        save(&mut remembered, true, soon);
        assert_eq!(Remembered::open(directory.path()).addresses().count(), 2);
    }

    #[test]
    fn a_member_that_is_alone_forgets_nobody() {
        let directory = tempfile::tempdir().unwrap();
        let now = Instant::now();
        let mut remembered = Remembered::open(directory.path());
        remembered.saw(&view([2], now));
        remembered.saw(&view([], now));
        assert_eq!(remembered.addresses().count(), 1);
    }

    #[test]
    fn who_does_not_come_back_stays_in_mind_and_who_left_is_not_expected() {
        let directory = tempfile::tempdir().unwrap();
        let now = Instant::now();
        let last_run = format!(
            "{HEAD}\n{} 10.0.0.2:7443 node weld 2\n{} 10.0.0.3:7443 left\n{} 10.0.0.4:7443 gateway gateway\n",
            node(2),
            node(3),
            node(4)
        );
        fs::write(directory.path().join(MEMBERS_FILE), last_run).unwrap();
        let mut remembered = Remembered::open(directory.path());
        let expected = |remembered: &Remembered| -> Vec<_> {
            remembered.expected().into_iter().map(|state| (state.node, state.role, state.name)).collect()
        };
        let [weld, gateway] =
            [(node(2), Role::Node, "weld 2".to_owned()), (node(4), Role::Gateway, "gateway".to_owned())];
        assert_eq!(expected(&remembered), [weld.clone(), gateway]);

        // The others are heard of, one after the other; the first has not said its name yet.
        remembered.saw(&view([2], now));
        assert_eq!((remembered.addresses().count(), expected(&remembered)[0].clone()), (3, weld.clone()));
        remembered.saw(&view([2, 3, 4], now));
        remembered.saw(&view([2, 3], now));
        assert_eq!((remembered.addresses().count(), expected(&remembered)), (2, vec![weld]));
    }

    #[test]
    fn a_list_of_the_release_before_names_places_to_dial_and_nobody_to_miss() {
        let read = parse(format!("{HEAD_BEFORE}\n{} 10.0.0.2:7443\n", node(2)).as_bytes()).unwrap();
        assert_eq!(read[&node(2)], LastKnown { address: "10.0.0.2:7443".parse().unwrap(), expected: None });
    }

    #[test]
    fn a_damaged_file_is_as_good_as_none() {
        let directory = tempfile::tempdir().unwrap();
        let good = format!("{HEAD}\n{} 10.0.0.2:7443 node weld\n", node(2));
        assert_eq!(parse(good.as_bytes()).map(|read| read.len()), Some(1));
        let twice = format!("{good}{} 10.0.0.2:7443 left\n", node(2));
        let nobody = format!("{HEAD}\n{} 0.0.0.0:7443 left\n", node(2));
        let nameless = format!("{HEAD}\n{} 10.0.0.2:7443\n", node(2));
        let damaged = [
            "",
            HEAD,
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
                Remembered::open(directory.path()).addresses().next().is_none(),
                "{damaged:?} was believed"
            );
        }
        let endless = good.repeat(2000);
        fs::write(directory.path().join(MEMBERS_FILE), endless).unwrap();
        assert!(Remembered::open(directory.path()).addresses().next().is_none());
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
        let all: Members = ids.map(|id| (id, LastKnown { address, expected: expected.clone() })).collect();
        let bytes = print(&all);
        assert!(u64::try_from(bytes.len()).unwrap() <= FILE_BYTES_MAX);
        assert_eq!(parse(&bytes), Some(all));
    }

    #[test]
    fn a_power_cut_at_any_step_leaves_those_of_before_or_those_of_now() {
        for step in Step::ALL {
            let directory = tempfile::tempdir().unwrap();
            let now = Instant::now();
            let mut remembered = Remembered::open(directory.path());
            remembered.saw(&view([2], now));
            save(&mut remembered, true, now);
            remembered.saw(&view([2, 3], now));
            assert!(cut::during(0, step, || save(&mut remembered, true, now)).is_none(), "{step:?}");
            let mut next = Remembered::open(directory.path());
            let count = if step == Step::Renamed { 2 } else { 1 };
            assert_eq!(next.addresses().count(), count, "{step:?}");
            next.saw(&view([4, 5, 6], now));
            save(&mut next, true, now);
            let known = Remembered::open(directory.path()).addresses().count();
            assert_eq!(known, count + 3, "those who were there before may still come");
        }
    }
}
