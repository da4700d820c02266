//! The recent lines of this member's log, in two files that survive a crash.
//!
//! A thread writes them, so that a slow disk delays no request.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread,
    time::Duration,
};

use lineside_disk::{self as disk, FileWorker};
use lineside_mesh::{Incoming, Served};
use lineside_wire::{
    Fault, FaultCode, PayloadBuilder, decode_part,
    logs::{LogLevel, LogLine, LogPage, LogQuery},
    time::{since_epoch, wall_clock},
};
use parking_lot::Mutex;

/// Relative to the data directory.
pub const DIRECTORY: &str = "log";

/// The file that is written, and the one before it.
const FILES: [&str; 2] = ["member.jsonl", "member.jsonl.1"];

/// The size at which the file is rotated. Both together hold about 20,000 lines.
const FILE_BYTES_MAX: u64 = 2 << 20;

/// The longest message, in bytes.
const MESSAGE_BYTES_MAX: usize = 4 << 10;

/// The lines that may wait for the disk. Further ones are counted and dropped.
const QUEUE_MAX: usize = 1024;

/// The most that one response holds, a quarter of a document's limit.
const PAGE_BYTES_MAX: usize = 512 << 10;

/// How long a process that may be about to end waits for its last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(200);

/// How the last line of a process begins, unless the process was killed.
const EXIT: &str = "the process exits";

enum Entry {
    Line(Duration, LogLevel, String),
    Flush(SyncSender<()>),
}

/// Takes lines from the start of the process on, and stores them once it is opened. Cheap to clone.
#[derive(Clone)]
pub struct LogBuffer(Arc<Shared>);

struct Shared {
    entries: SyncSender<Entry>,
    /// Taken by the writer.
    queue: Mutex<Option<Receiver<Entry>>>,
    directory: OnceLock<PathBuf>,
    dropped: Arc<AtomicU64>,
    files: FileWorker,
}

impl Default for LogBuffer {
    fn default() -> Self {
        let ((entries, queue), (directory, dropped, files)) = (sync_channel(QUEUE_MAX), Default::default());
        Self(Arc::new(Shared { entries, queue: Mutex::new(Some(queue)), directory, dropped, files }))
    }
}

impl LogBuffer {
    /// Starts writing to a data directory, whose lock the caller holds.
    pub fn open(&self, data_dir: &Path) {
        let Some(queue) = self.0.queue.lock().take() else { return };
        let directory = self.0.directory.get_or_init(|| data_dir.join(DIRECTORY)).clone();
        let dropped = Arc::clone(&self.0.dropped);
        let write = move || Writer { directory, file: None, cursor: 0 }.run(&queue, &dropped);
        if let Err(error) = thread::Builder::new().name("lineside-log".to_owned()).spawn(write) {
            tracing::warn!(%error, "the log is not kept for `lineside logs`");
        }
    }

    /// Adds a line. Never blocks.
    pub fn push(&self, level: LogLevel, mut message: String) {
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        if self.0.entries.try_send(Entry::Line(since_epoch(wall_clock()), level, message)).is_err() {
            self.0.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits briefly until the lines so far are written.
    pub fn flush(&self) {
        let (done, written) = sync_channel(1);
        if self.0.directory.get().is_some() && self.0.entries.try_send(Entry::Flush(done)).is_ok() {
            let _late = written.recv_timeout(FLUSH_TIMEOUT);
        }
    }

    /// Adds the last line of this process.
    pub fn close(&self, level: LogLevel, why: &str) {
        self.push(level, format!("{EXIT}: {why}"));
        self.flush();
    }

    /// Serves `member.logs`.
    pub fn serve(&self, call: Incoming) -> Served {
        let own = Arc::clone(&self.0);
        Served::Later(Box::pin(async move {
            let page = async {
                let (query, directory) = (decode_part(&call.params)?, own.directory.get().cloned());
                let read = move || {
                    read(&directory.ok_or("it keeps none")?, &query).map_err(|error| error.to_string())
                };
                let unreadable =
                    |error| Fault::new(FaultCode::Internal, format!("its log cannot be read: {error}"));
                own.files.run(read).await.map_err(unreadable)
            };
            match page.await {
                Ok(page) => call.reply.answer(&page, None, PayloadBuilder::new()),
                Err(fault) => call.reply.fail(&fault, None),
            }
        }))
    }
}

/// Reads the lines that a query selects from a log's directory. A damaged line is skipped.
///
/// # Errors
/// A file cannot be read.
pub fn read(directory: &Path, query: &LogQuery) -> io::Result<LogPage> {
    let (mut lines, mut newest, mut oldest) = (Vec::new(), query.after, u64::MAX);
    'files: for file in FILES {
        let bytes = disk::read(&directory.join(file), 2 * FILE_BYTES_MAX)?.unwrap_or_default();
        for line in bytes.rsplit(|byte| *byte == b'\n') {
            // A rotation between the two reads shows the first file again.
            let line = serde_json::from_slice::<LogLine>(line).ok().filter(|line| line.cursor < oldest);
            let Some(line) = line else { continue };
            (newest, oldest) = (newest.max(line.cursor), line.cursor);
            if line.cursor <= query.after || query.tail.is_some_and(|tail| tail as usize <= lines.len()) {
                break 'files;
            }
            if query.since_ms <= line.at_ms && query.level.is_none_or(|level| line.level <= level) {
                lines.push(line);
            }
        }
    }
    // The files no longer reach back to the line that the reader saw last.
    if let Some(&LogLine { cursor, at_ms, .. }) = lines.last()
        && (1..oldest).contains(&query.after)
        && query.tail.is_none()
    {
        let message =
            "lines are missing here, because newer ones replaced them before they were read".to_owned();
        lines.push(LogLine { cursor: cursor - 1, at_ms, level: LogLevel::Warn, message });
    }
    lines.reverse();
    let mut bytes = 0;
    let end = lines.iter().position(|line| {
        bytes += line.message.len() + 64;
        PAGE_BYTES_MAX < bytes
    });
    lines.truncate(end.unwrap_or(usize::MAX));
    let cursor = lines.last().filter(|_| end.is_some()).map_or(newest, |last| last.cursor);
    Ok(LogPage { lines, cursor, more: end.is_some() })
}

struct Writer {
    directory: PathBuf,
    /// The open file with its length. `None` after an error.
    file: Option<(File, u64)>,
    cursor: u64,
}

impl Writer {
    fn run(mut self, queue: &Receiver<Entry>, dropped: &AtomicU64) {
        let last =
            read(&self.directory, &LogQuery { tail: Some(1), ..LogQuery::default() }).unwrap_or_default();
        self.cursor = last.cursor;
        let mut has_crashed = last.lines.last().is_some_and(|line| !line.message.starts_with(EXIT));
        for entry in queue {
            let (at, level, message) = match entry {
                Entry::Line(at, level, message) => (at, level, message),
                Entry::Flush(done) => {
                    let _gone = done.send(());
                    continue;
                }
            };
            // A line of a thread that still runs would hide how the process ended.
            let is_last = message.starts_with(EXIT);
            if std::mem::take(&mut has_crashed) {
                let text = "the process before this one ended abruptly: it was killed, perhaps for lack of memory, or \
                            it crashed, or the machine lost power";
                drop(self.write(at, LogLevel::Error, text.to_owned()));
            }
            let mut lost = dropped.swap(0, Ordering::Relaxed);
            if lost > 0 {
                let text = format!("lines are missing here, because the disk was slow or full count={lost}");
                lost = self.write(at, LogLevel::Warn, text).map_or(lost, |()| 0);
            }
            dropped.fetch_add(lost + u64::from(self.write(at, level, message).is_err()), Ordering::Relaxed);
            if is_last {
                return;
            }
        }
    }

    fn write(&mut self, at: Duration, level: LogLevel, message: String) -> io::Result<()> {
        let micros = lineside_wire::duration::micros(at);
        self.cursor = micros.max(self.cursor.saturating_add(1));
        let line = LogLine { cursor: self.cursor, at_ms: micros / 1000, level, message };
        let mut bytes = serde_json::to_vec(&line)?;
        bytes.push(b'\n');
        let (mut file, length) = match self.file.take() {
            Some(open) if open.1 < FILE_BYTES_MAX => open,
            _ => self.open()?,
        };
        file.write_all(&bytes)?;
        self.file = Some((file, length + bytes.len() as u64));
        Ok(())
    }

    /// Opens the file, after rotating a full one.
    fn open(&self) -> io::Result<(File, u64)> {
        let [path, older] = FILES.map(|file| self.directory.join(file));
        disk::make_private_subdirectory(&self.directory)?;
        if fs::metadata(&path).is_ok_and(|file| FILE_BYTES_MAX <= file.len()) {
            fs::rename(&path, older)?;
        }
        let mut file = OpenOptions::new().create(true).append(true).mode(disk::SECRET_MODE).open(path)?;
        // Ends a line that a crash or a full disk has cut short.
        file.write_all(b"\n")?;
        let length = file.metadata()?.len();
        Ok((file, length))
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    fn all(directory: &Path, mut query: LogQuery) -> Vec<LogLine> {
        let mut lines = Vec::new();
        loop {
            let page = read(directory, &query).unwrap();
            lines.extend(page.lines);
            (query.after, query.tail) = (page.cursor, None);
            if !page.more {
                return lines;
            }
        }
    }

    #[test]
    fn queries_select_from_the_newest_lines_whatever_the_clock_does() {
        let (directory, mut random) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(1));
        let mut writer = Writer { directory: directory.path().to_owned(), file: None, cursor: 0 };
        for number in 0..2000 {
            let (at, level) = (Duration::from_secs(random.random_range(0..100)), LogLevel::ALL[number % 5]);
            writer.write(at, level, format!("{number} \n\u{1b}{}", "x".repeat(3000))).unwrap();
        }
        let kept = all(directory.path(), LogQuery::default());
        let numbers = Vec::from_iter(
            kept.iter().map(|it| it.message.split(' ').next().unwrap().parse::<usize>().unwrap()),
        );
        assert_eq!(numbers, Vec::from_iter(2000 - kept.len()..2000));
        assert!((680..1370).contains(&kept.len()), "{}", kept.len());
        for _ in 0..5 {
            let query = LogQuery {
                after: kept[random.random_range(0..kept.len())].cursor,
                since_ms: random.random_range(0..50_000),
                level: Some(LogLevel::ALL[random.random_range(0..5)]),
                tail: Some(random.random_range(0..400)),
            };
            let mut expected = kept.clone();
            expected.retain(|it| {
                query.after < it.cursor && query.since_ms <= it.at_ms && Some(it.level) <= query.level
            });
            expected.drain(..expected.len().saturating_sub(query.tail.unwrap() as usize));
            assert!(all(directory.path(), query) == expected, "{query:?}");
        }
    }

    #[test]
    fn a_start_tells_a_crash_from_an_exit() {
        let directory = tempfile::tempdir().unwrap();
        let run = |lines: &[&str]| {
            let (entries, queue) = sync_channel(9);
            for line in lines {
                entries.send(Entry::Line(Duration::ZERO, LogLevel::Info, (*line).to_owned())).unwrap();
            }
            drop(entries);
            Writer { directory: directory.path().to_owned(), file: None, cursor: 0 }
                .run(&queue, &AtomicU64::new(0));
        };
        run(&["first", EXIT]);
        run(&["second"]);
        File::options()
            .append(true)
            .open(directory.path().join(FILES[0]))
            .unwrap()
            .write_all(b"{\"cur")
            .unwrap();
        run(&["third"]);
        let lines = all(directory.path(), LogQuery::default());
        let starts = Vec::from_iter(lines.iter().map(|line| &line.message[..line.message.len().min(18)]));
        assert_eq!(starts, ["first", EXIT, "second", "the process before", "third"]);
    }
}
