//! Persists each pair's state in the data directory, and checks that the directory is writable.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Write as _},
    path::Path,
    time::Duration,
};

use lineside_disk as disk;
use lineside_disk::StateFile;
use lineside_member_control::data_dir::state_directory;
use lineside_wire::{time::unix_ms, wall_clock};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::takeover::{ABSENCE_MAX, Stored};
use crate::stations::Directory;

const FILE: &str = "pairs.json";
const FORMAT: u32 = 1;

/// Far more than the maximum number of stations needs, each with the maximum number of recipes.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The interval of the write probe. A standby writes nothing else that would reveal a full or read-only disk. A shorter
/// interval would wear a flash card more.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const PROBE_FILE: &str = "run/pairs.probe";

/// The probe's size: more than a file system stores inline in its metadata, and about what a restart writes.
const PROBE_BYTES: usize = 64 << 10;

#[derive(Default)]
pub(crate) struct Store {
    /// The state read at startup, by station. A pair removes its entry when it starts.
    pub(super) loaded: BTreeMap<String, Stored>,
    written: BTreeMap<String, Stored>,
    /// Why the last write failed.
    pub(super) failure: Option<String>,
    /// Why the last probe failed.
    probe_failure: Option<String>,
}

impl Store {
    pub(super) fn write_error(&self) -> Option<String> {
        self.probe_failure.clone().or_else(|| self.failure.clone())
    }
}

#[derive(Deserialize, Serialize)]
struct Contents {
    format: u32,
    pairs: BTreeMap<String, Stored>,
    /// Set by an orderly stop, and cleared by the next start.
    stopped: Option<Moment>,
}

/// A wall-clock time, with the boot in which it was read.
#[derive(Deserialize, Serialize)]
struct Moment {
    time_ms: u64,
    boot_id: String,
    /// Whether the time was set from a hardware clock at boot. Without one, the clock does not advance while the
    /// machine is off.
    has_rtc: bool,
}

impl Moment {
    fn now() -> Self {
        let read = |path| fs::read_to_string(path).unwrap_or_default().trim().to_owned();
        Self {
            time_ms: unix_ms(wall_clock()),
            boot_id: read("/proc/sys/kernel/random/boot_id"),
            has_rtc: read("/sys/class/rtc/rtc0/hctosys") == "1",
        }
    }

    fn is_shortly_after(&self, stop: &Self) -> bool {
        let elapsed = self.time_ms.checked_sub(stop.time_ms).map(Duration::from_millis);
        (self.boot_id == stop.boot_id || self.has_rtc) && elapsed.is_some_and(|it| it <= ABSENCE_MAX)
    }
}

impl Directory {
    /// Reads the stored state. Without it, each pair waits for its peer or for an administrator's confirmation.
    pub(crate) async fn load_pairs(&self) {
        let file = state_directory(&self.config()).join(FILE);
        match self.files.run(move || load(&file, &Moment::now()).map_err(|error| error.to_string())).await {
            Ok(pairs) => *self.store() = Store { loaded: pairs.clone(), written: pairs, ..Store::default() },
            Err(error) => {
                tracing::warn!(%error, file = FILE, "cannot read the state of stations with a standby");
            }
        }
    }

    /// Checks that the data directory can be written, while this member has a pair. Never returns.
    pub(crate) async fn probe_disk(&self) {
        let files = disk::FileWorker::default();
        loop {
            sleep(PROBE_INTERVAL).await;
            if self.pairs().is_empty() {
                continue;
            }
            let file = self.config().data_dir().join(PROBE_FILE);
            let probed = files.run(move || probe(&file).map_err(|error| error.to_string())).await;
            self.store().probe_failure = probed.err().map(|error| error.to_string());
        }
    }

    /// Writes the pairs' state if it has changed. `is_stopping` marks an orderly stop.
    pub(crate) async fn save_pairs(&self, is_stopping: bool) {
        let (config, mut pairs) = (self.config(), self.store().loaded.clone());
        pairs.retain(|name, _| config.stations.iter().any(|it| it.name == *name && it.standby.is_some()));
        self.store().loaded.retain(|name, _| pairs.contains_key(name));
        pairs.extend(self.pairs().iter().map(|(name, pair)| (name.clone(), pair.takeover.stored())));
        if pairs == self.store().written && (!is_stopping || pairs.is_empty()) {
            self.store().failure = None;
            return;
        }
        let file = state_directory(&config).join(FILE);
        let save = move || {
            let contents = Contents { format: FORMAT, pairs, stopped: is_stopping.then(Moment::now) };
            write(&file, &contents).map(|()| contents.pairs).map_err(|error| error.to_string())
        };
        let saved = self.files.run(save).await;
        let mut store = self.store();
        store.failure = saved.map(|pairs| store.written = pairs).err().map(|error| error.to_string());
    }
}

fn load(file: &Path, now: &Moment) -> io::Result<BTreeMap<String, Stored>> {
    let Some(mut contents) = StateFile::<Contents>::new(file, FILE_BYTES_MAX).read()? else {
        return Ok(BTreeMap::new());
    };
    if contents.format != FORMAT {
        return Err(io::Error::other("a later release has written it"));
    }
    // The stop marker is valid only once, so that a crash of this run is not mistaken for an orderly stop.
    let stop = contents.stopped.take().filter(|_| write(file, &contents).is_ok());
    if !stop.is_some_and(|stop| now.is_shortly_after(&stop)) {
        contents.pairs.values_mut().for_each(|pair| pair.alone = None);
    }
    Ok(contents.pairs)
}

fn write(file: &Path, contents: &Contents) -> io::Result<()> {
    StateFile::new(file, FILE_BYTES_MAX).write(contents)
}

/// Tests that `file` is writable. It is unlinked before the write, so the bytes take up space but never reach the disk.
fn probe(file: &Path) -> io::Result<()> {
    let mut open = disk::open_to_append(file, disk::SECRET_MODE)?;
    fs::remove_file(file)?;
    open.write_all(&vec![1; PROBE_BYTES])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn survivor_resumes_once_and_only_after_a_stop_that_was_provably_brief() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join(FILE);
        let alone = json!({"hash": 7, "term": 1, "is_forced": false});
        let pair = json!({"members": ["press", "weld"], "own": {}, "confirmed": {}, "is_isolated": false, "alone": alone});
        let stopped = json!({"time_ms": 100_000, "boot_id": "one", "has_rtc": false});
        for (seconds, boot_id, has_rtc, resumes) in [
            (110, "one", false, true),
            (161, "one", true, false),
            (99, "one", true, false),
            (110, "two", false, false),
            (110, "two", true, true),
        ] {
            fs::write(&file, json!({"format": 1, "pairs": {"belt": pair}, "stopped": stopped}).to_string())
                .unwrap();
            let now = Moment { time_ms: seconds * 1000, boot_id: boot_id.to_owned(), has_rtc };
            let starts = [(); 2].map(|()| load(&file, &now).unwrap()["belt"].alone.is_some());
            assert_eq!(starts, [resumes, false], "{seconds} {boot_id} {has_rtc}");
        }
    }
}
