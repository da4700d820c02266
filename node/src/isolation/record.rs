//! What runs in this process now, where the next one finds it.
//!
//! One file of slots of equal length, one for each session of the node's process. A slot names its session's model; a run
//! sets one byte of it, and its end sets it back. The system keeps what was written when a process dies, so nothing waits for
//! the disk, and a run costs about a microsecond more. What was found out about a model stays in a slot, too.
//!
//! After a power cut nothing is suspected: models do not cause those, and what the disk has of the file may be old.

use std::{
    collections::BTreeSet,
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::Path,
    sync::{Arc, Mutex, PoisonError},
};

use lineside_node_repository::digest::is_hash;

use super::verdicts::SUSPECT_FOR;

/// Bytes of a slot: state, time, boot, hash, cause, file.
const SLOT_BYTES: usize = 512;

/// Most slots that are read: a thousand versions with sixty sessions each. More is no file of ours.
const SLOTS_MAX: usize = 1 << 16;

/// The states of a slot, its first byte. Any other is free.
const FREE: u8 = 0;
const IDLE: u8 = 1;
const RUNNING: u8 = 2;
const SUSPECT: u8 = 3;
const KILLER: u8 = 4;

/// What a start finds out about a model, or knows from before.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Finding {
    pub(super) sha256: String,
    /// Its file, for people.
    pub(super) file: String,
    pub(super) what: FindingKind,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FindingKind {
    /// It ran when a process died, which was found at this time, in milliseconds since 1970.
    Suspect { since_ms: u64, is_new: bool },
    /// An input of it has killed a process that ran nothing else: the end of that.
    Killer { end: String },
}

/// The file in which runs are noted, one slot for each session.
#[derive(Debug)]
pub(super) struct Record {
    file: File,
    boot: [u8; 16],
    slots: Mutex<Slots>,
}

#[derive(Debug, Default)]
struct Slots {
    free: Vec<u64>,
    /// Those that the file has.
    count: u64,
}

#[derive(Debug)]
pub(super) struct Slot {
    record: Arc<Record>,
    number: u64,
}

impl Record {
    /// Opens the file, and reads what the process before has left in it.
    pub(super) fn open(path: &Path, now_ms: u64) -> io::Result<(Arc<Self>, BTreeSet<Finding>)> {
        if let Some(directory) = path.parent() {
            fs::create_dir_all(directory)?;
        }
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
        let boot = boot();
        let mut findings = BTreeSet::new();
        let mut slots = Slots::default();
        let mut bytes = [0; SLOT_BYTES];
        while slots.count < SLOTS_MAX as u64 && file.read_exact_at(&mut bytes, at(slots.count)).is_ok() {
            let found = read(&bytes, boot, now_ms);
            match found.filter(|finding| !findings.contains(finding)) {
                Some(finding) => {
                    file.write_all_at(&write(&finding, boot), at(slots.count))?;
                    findings.insert(finding);
                }
                None => slots.free.push(slots.count),
            }
            slots.count += 1;
        }
        Ok((Arc::new(Self { file, boot, slots: Mutex::new(slots) }), findings))
    }

    /// A slot for a session of this model.
    pub(super) fn session(self: &Arc<Self>, sha256: &str, file: &Path) -> io::Result<Slot> {
        let slot = Slot { record: Arc::clone(self), number: self.take() };
        let bytes = fill(IDLE, 0, self.boot, sha256, "", &file.display().to_string());
        self.file.write_all_at(&bytes, at(slot.number))?;
        Ok(slot)
    }

    /// Keeps a finding for the next start.
    pub(super) fn keep(&self, finding: &Finding) -> io::Result<()> {
        self.file.write_all_at(&write(finding, self.boot), at(self.take()))
    }

    fn take(&self) -> u64 {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        slots.free.pop().unwrap_or_else(|| {
            slots.count += 1;
            slots.count - 1
        })
    }
}

impl Slot {
    /// A run begins or ends. A disk that does not take the byte costs the next start its knowledge, and no run.
    pub(super) fn set_running(&self, runs: bool) {
        let state = if runs { RUNNING } else { IDLE };
        let _ = self.record.file.write_at(&[state], at(self.number));
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let _ = self.record.file.write_at(&[FREE], at(self.number));
        self.record.slots.lock().unwrap_or_else(PoisonError::into_inner).free.push(self.number);
    }
}

const fn at(slot: u64) -> u64 {
    slot * SLOT_BYTES as u64
}

fn write(finding: &Finding, boot: [u8; 16]) -> [u8; SLOT_BYTES] {
    let Finding { sha256, file, what } = finding;
    match what {
        FindingKind::Suspect { since_ms, .. } => fill(SUSPECT, *since_ms, boot, sha256, "", file),
        FindingKind::Killer { end } => fill(KILLER, 0, boot, sha256, end, file),
    }
}

fn fill(state: u8, since_ms: u64, boot: [u8; 16], sha256: &str, end: &str, file: &str) -> [u8; SLOT_BYTES] {
    let mut bytes = [0; SLOT_BYTES];
    bytes[0] = state;
    bytes[8..16].copy_from_slice(&since_ms.to_le_bytes());
    bytes[16..32].copy_from_slice(&boot);
    // The end of a path is its name.
    let tail = file.len().saturating_sub(SLOT_BYTES - 144);
    for (place, text) in
        [(32..96, sha256), (96..144, end), (144..SLOT_BYTES, &file[file.ceil_char_boundary(tail)..])]
    {
        let length = text.floor_char_boundary(place.len());
        bytes[place][..length].copy_from_slice(&text.as_bytes()[..length]);
    }
    bytes
}

/// What a slot tells the process after its own. Whatever is no slot of ours tells nothing.
fn read(bytes: &[u8; SLOT_BYTES], boot: [u8; 16], now_ms: u64) -> Option<Finding> {
    let text = |place: &[u8]| {
        let end = place.iter().position(|byte| *byte == 0).unwrap_or(place.len());
        std::str::from_utf8(&place[..end]).ok().map(str::to_owned)
    };
    let sha256 = text(&bytes[32..96])?;
    let end = text(&bytes[96..144])?;
    let file = text(&bytes[144..])?;
    let since_ms = bytes[8..16].try_into().map(u64::from_le_bytes).ok()?;
    let what = match bytes[0] {
        RUNNING if bytes[16..32] == boot => FindingKind::Suspect { since_ms: now_ms, is_new: true },
        // Also where the clock was set meanwhile, by however much.
        SUSPECT if u128::from(now_ms.abs_diff(since_ms)) < SUSPECT_FOR.as_millis() => {
            FindingKind::Suspect { since_ms, is_new: false }
        }
        KILLER => FindingKind::Killer { end },
        _ => return None,
    };
    is_hash(&sha256).then_some(Finding { sha256, file, what })
}

/// Tells two starts of the machine apart.
fn boot() -> [u8; 16] {
    let told = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let digits: String = told.chars().filter(char::is_ascii_hexdigit).collect();
    u128::from_str_radix(&digits, 16).unwrap_or_default().to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(digit: &str) -> String {
        digit.repeat(64)
    }

    fn finding(digit: &str, what: FindingKind) -> Finding {
        Finding { sha256: hash(digit), file: format!("models/{digit}.onnx"), what }
    }

    #[test]
    fn the_next_start_knows_what_ran_and_nothing_else() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("state/runs");
        let (record, findings) = Record::open(&path, 1).unwrap();
        assert_eq!(findings, BTreeSet::new());
        let session = |digit: &str| record.session(&hash(digit), &Path::new("models").join(digit)).unwrap();
        let idle = session("a");
        let runs = session("b");
        let has_run = session("c");
        let gone = session("d");
        [&runs, &has_run, &gone].into_iter().for_each(|slot| slot.set_running(true));
        has_run.set_running(false);
        drop(gone);
        record.keep(&finding("e", FindingKind::Killer { end: "signal 8, SIGFPE".to_owned() })).unwrap();

        // As the system keeps it of a process that dies here.
        let left = fs::read(&path).unwrap();
        drop((idle, runs, has_run));
        fs::write(&path, &left).unwrap();
        let suspect = |since_ms, is_new| Finding {
            file: "models/b".to_owned(),
            ..finding("b", FindingKind::Suspect { since_ms, is_new })
        };
        let killer = finding("e", FindingKind::Killer { end: "signal 8, SIGFPE".to_owned() });
        let (_, findings) = Record::open(&path, 70).unwrap();
        assert_eq!(findings, BTreeSet::from([suspect(70, true), killer.clone()]));
        let (_, findings) = Record::open(&path, 99).unwrap();
        assert_eq!(findings, BTreeSet::from([suspect(70, false), killer]));
        assert_eq!(fs::read(&path).unwrap().len(), left.len(), "slots are used again");
    }

    #[test]
    fn a_power_cut_and_a_damaged_file_tell_nothing() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("runs");
        let other_boot = fill(RUNNING, 0, [7; 16], &hash("a"), "", "a.onnx");
        fs::write(&path, other_boot).unwrap();
        assert_eq!(Record::open(&path, 1).unwrap().1, BTreeSet::new());
        for damaged in [vec![RUNNING; 2000], vec![KILLER; 100], b"{}".to_vec()] {
            fs::write(&path, damaged).unwrap();
            assert_eq!(Record::open(&path, 1).unwrap().1, BTreeSet::new());
        }
    }

    #[test]
    fn a_long_path_keeps_its_end() {
        let path = format!("{}/weld.onnx", "ä".repeat(400));
        let bytes = fill(KILLER, 0, [0; 16], &hash("a"), "code 1", &path);
        assert!(read(&bytes, [0; 16], 1).unwrap().file.ends_with("ää/weld.onnx"));
    }
}
