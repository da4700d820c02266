//! Records the runs in progress, so that the next process can attribute a crash.
//!
//! The file has one fixed-size slot per session in the node's process. A slot names the session's model; a run sets one
//! byte of it, and resets that at the end. The page cache survives a process crash, so nothing waits for the disk, and
//! the overhead is about a microsecond per run. Findings about models are stored in slots too.
//!
//! After a power cut no model is suspected: models do not cause those, and the file on disk may be stale.

use std::{
    collections::BTreeSet,
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::Path,
    sync::Arc,
};

use lineside_node_repository::digest::is_hash;
use parking_lot::Mutex;

use super::verdicts::SUSPECT_FOR;

/// Bytes of a slot: state, time, boot, hash, cause, file.
const SLOT_BYTES: usize = 512;

/// Maximum number of slots that are read: a thousand versions with sixty sessions each. No valid file has more.
const SLOTS_MAX: usize = 1 << 16;

/// The states of a slot, its first byte. Any other is free.
const FREE: u8 = 0;
const IDLE: u8 = 1;
const RUNNING: u8 = 2;
const SUSPECT: u8 = 3;
const KILLER: u8 = 4;

/// Evidence against a model, found at this start or an earlier one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Finding {
    pub(super) sha256: String,
    /// The model's path, for logs.
    pub(super) file: String,
    pub(super) kind: FindingKind,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FindingKind {
    /// The model was running during a crash, which was detected at `since_ms`, in milliseconds since 1970.
    Suspect { since_ms: u64, is_new: bool },
    /// An input crashed the model's isolated process, with the exit reason `end`.
    Killer { end: String },
}

/// The file in which runs are recorded, one slot for each session.
#[derive(Debug)]
pub(super) struct Record {
    file: File,
    boot: [u8; 16],
    slots: Mutex<Slots>,
}

#[derive(Debug, Default)]
struct Slots {
    free: Vec<u64>,
    /// The number of slots in the file.
    count: u64,
}

#[derive(Debug)]
pub(super) struct Slot {
    record: Arc<Record>,
    number: u64,
}

impl Record {
    /// Opens the file, and reads the findings that the previous process left in it.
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

    /// Allocates a slot for a session of a model.
    pub(super) fn session(self: &Arc<Self>, sha256: &str, file: &Path) -> io::Result<Slot> {
        let slot = Slot { record: Arc::clone(self), number: self.take() };
        let bytes = fill(IDLE, 0, self.boot, sha256, "", &file.display().to_string());
        self.file.write_all_at(&bytes, at(slot.number))?;
        Ok(slot)
    }

    /// Persists a finding for the next start.
    pub(super) fn persist(&self, finding: &Finding) -> io::Result<()> {
        self.file.write_all_at(&write(finding, self.boot), at(self.take()))
    }

    fn take(&self) -> u64 {
        let mut slots = self.slots.lock();
        slots.free.pop().unwrap_or_else(|| {
            slots.count += 1;
            slots.count - 1
        })
    }
}

impl Slot {
    /// Marks the start or end of a run. A write error loses the evidence for the next start, but does not fail the run.
    pub(super) fn set_running(&self, runs: bool) {
        let state = if runs { RUNNING } else { IDLE };
        let _ = self.record.file.write_at(&[state], at(self.number));
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let _ = self.record.file.write_at(&[FREE], at(self.number));
        self.record.slots.lock().free.push(self.number);
    }
}

const fn at(slot: u64) -> u64 {
    slot * SLOT_BYTES as u64
}

fn write(finding: &Finding, boot: [u8; 16]) -> [u8; SLOT_BYTES] {
    let Finding { sha256, file, kind } = finding;
    match kind {
        FindingKind::Suspect { since_ms, .. } => fill(SUSPECT, *since_ms, boot, sha256, "", file),
        FindingKind::Killer { end } => fill(KILLER, 0, boot, sha256, end, file),
    }
}

fn fill(state: u8, since_ms: u64, boot: [u8; 16], sha256: &str, end: &str, file: &str) -> [u8; SLOT_BYTES] {
    let mut bytes = [0; SLOT_BYTES];
    bytes[0] = state;
    bytes[8..16].copy_from_slice(&since_ms.to_le_bytes());
    bytes[16..32].copy_from_slice(&boot);
    // Keep the tail of a long path, which has the model's name.
    let tail = file.len().saturating_sub(SLOT_BYTES - 144);
    for (place, text) in
        [(32..96, sha256), (96..144, end), (144..SLOT_BYTES, &file[file.ceil_char_boundary(tail)..])]
    {
        let length = text.floor_char_boundary(place.len());
        bytes[place][..length].copy_from_slice(&text.as_bytes()[..length]);
    }
    bytes
}

/// Decodes the finding in a previous process's slot. A malformed slot has none.
fn read(bytes: &[u8; SLOT_BYTES], boot: [u8; 16], now_ms: u64) -> Option<Finding> {
    let text = |place: &[u8]| {
        let end = place.iter().position(|byte| *byte == 0).unwrap_or(place.len());
        std::str::from_utf8(&place[..end]).ok().map(str::to_owned)
    };
    let sha256 = text(&bytes[32..96])?;
    let end = text(&bytes[96..144])?;
    let file = text(&bytes[144..])?;
    let since_ms = bytes[8..16].try_into().map(u64::from_le_bytes).ok()?;
    let kind = match bytes[0] {
        RUNNING if bytes[16..32] == boot => FindingKind::Suspect { since_ms: now_ms, is_new: true },
        // `abs_diff` makes the suspicion expire even if the clock has jumped, in either direction.
        SUSPECT if u128::from(now_ms.abs_diff(since_ms)) < SUSPECT_FOR.as_millis() => {
            FindingKind::Suspect { since_ms, is_new: false }
        }
        KILLER => FindingKind::Killer { end },
        _ => return None,
    };
    is_hash(&sha256).then_some(Finding { sha256, file, kind })
}

/// Returns the kernel's boot id, which distinguishes a reboot from a process crash.
fn boot() -> [u8; 16] {
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let digits: String = boot_id.chars().filter(char::is_ascii_hexdigit).collect();
    u128::from_str_radix(&digits, 16).unwrap_or_default().to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(digit: &str) -> String {
        digit.repeat(64)
    }

    fn finding(digit: &str, kind: FindingKind) -> Finding {
        Finding { sha256: hash(digit), file: format!("models/{digit}.onnx"), kind }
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
        record.persist(&finding("e", FindingKind::Killer { end: "signal 8, SIGFPE".to_owned() })).unwrap();

        // The file as a crash at this point would leave it.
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
