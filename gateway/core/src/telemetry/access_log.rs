//! The access log: a JSON line for each request, written by a thread of its own so that no request waits for a disk.

use std::{
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread,
    time::Duration,
};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::recent::RequestRecord;

/// The records that can wait for the writer, about 6 MB. Further ones are dropped and counted.
const QUEUE_MAX: usize = 16 << 10;

/// The writer's pause after a batch. While it sleeps, a request need not wake it.
const PAUSE: Duration = Duration::from_millis(20);

/// The size at which the file replaces its predecessor, `NAME.1`.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// For how long a loss of lines is reported.
const REPORTED_FOR: Duration = Duration::from_secs(60);

/// The destination of the access log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Sink {
    Stdout,
    File(PathBuf),
}

/// A gateway's access log. It is off by default.
#[derive(Default)]
pub struct AccessLog {
    /// Cheaper to read than `open`.
    is_on: AtomicBool,
    open: ArcSwapOption<(Sink, SyncSender<RequestRecord>)>,
    losses: Arc<Losses>,
}

#[derive(Default)]
struct Losses {
    lines: AtomicU64,
    last: Mutex<Option<(Instant, String)>>,
}

impl Losses {
    #[cold]
    fn add(&self, lines: u64, why: String) {
        self.lines.fetch_add(lines, Relaxed);
        if let Some(mut last) = self.last.try_lock() {
            *last = Some((Instant::now(), why));
        }
    }
}

impl AccessLog {
    /// Switches the log on or off. The previous writer ends once it has written its queue.
    pub fn set(&self, sink: Option<Sink>) {
        if self.open.load().as_ref().map(|open| &open.0) == sink.as_ref() {
            return;
        }
        self.is_on.store(sink.is_some(), Relaxed);
        self.open.store(sink.map(|sink| {
            let ((sender, queue), own_sink, losses) =
                (sync_channel(QUEUE_MAX), sink.clone(), Arc::clone(&self.losses));
            // Without the thread, the queue is closed, and each line counts as lost.
            drop(
                thread::Builder::new()
                    .name("lineside-access".to_owned())
                    .spawn(move || run(&queue, &own_sink, &losses)),
            );
            Arc::new((sink, sender))
        }));
    }

    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    pub(crate) fn write(&self, mut record: RequestRecord) {
        // The message may quote the request.
        record.message = None;
        if self.open.load().as_ref().is_some_and(|open| open.1.try_send(record).is_err()) {
            self.losses.add(1, "its disk or its reader is too slow".to_owned());
        }
    }

    /// Returns how many lines were lost since the start.
    pub fn lost_lines(&self) -> u64 {
        self.losses.lines.load(Relaxed)
    }

    /// Returns why lines were lost lately, unless the log is off.
    pub fn problem(&self, now: Instant) -> Option<String> {
        let (at, why) = self.losses.last.lock().clone()?;
        (self.is_on() && now < at + REPORTED_FOR).then_some(why)
    }
}

fn run(queue: &Receiver<RequestRecord>, sink: &Sink, losses: &Losses) {
    let mut text = Vec::new();
    while let Ok(first) = queue.recv() {
        let mut lines = 0;
        text.clear();
        for record in std::iter::once(first).chain(queue.try_iter().take(QUEUE_MAX)) {
            serde_json::to_writer(&mut text, &record).expect("a record is JSON");
            text.push(b'\n');
            lines += 1;
        }
        let written = match sink {
            Sink::Stdout => io::stdout().write_all(&text),
            Sink::File(path) => append(path, &text, FILE_BYTES_MAX),
        };
        if let Err(error) = written {
            losses.add(lines, error.to_string());
        }
        thread::sleep(PAUSE);
    }
}

/// Opens the file for each batch, so that it can be moved or deleted at any time.
fn append(path: &Path, text: &[u8], bytes_max: u64) -> io::Result<()> {
    let mut file = lineside_disk::open_to_append(path, lineside_disk::SECRET_MODE)?;
    let length = file.metadata()?.len();
    // Half a line, as on a full disk, would spoil the next one.
    file.write_all(text).inspect_err(|_| drop(file.set_len(length)))?;
    if bytes_max <= length + text.len() as u64 {
        fs::rename(path, path.with_added_extension("1"))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_file_replaces_its_predecessor() {
        let directory = tempfile::tempdir().unwrap();
        let paths = ["access.jsonl", "access.jsonl.1"].map(|name| directory.path().join(name));
        (1..=5).for_each(|line| append(&paths[0], format!("{line}\n").as_bytes(), 4).unwrap());
        assert_eq!(paths.map(|path| fs::read_to_string(path).unwrap()), ["5\n", "3\n4\n"]);
    }

    #[test]
    fn a_writer_that_hangs_blocks_no_request_and_is_reported() {
        let (log, (sender, _queue)) =
            (AccessLog { is_on: true.into(), ..AccessLog::default() }, sync_channel(2));
        log.open.store(Some(Arc::new((Sink::Stdout, sender))));
        (0..5).for_each(|_| log.write(RequestRecord::default()));
        assert_eq!(log.lost_lines(), 3);
        assert!(
            log.problem(Instant::now()).is_some() && log.problem(Instant::now() + REPORTED_FOR).is_none()
        );
    }
}
