//! Processes of this program that may die of what they do, and take nobody with them.

use std::{
    ffi::OsString,
    io::{self, Read},
    os::unix::process::{CommandExt as _, ExitStatusExt as _},
    path::Path,
    process::{Child, Command, ExitStatus, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use lineside_node_repository::clipped;
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process_group, setrlimit};
use tokio::time::Instant;

use crate::memory::written_bytes;

/// What such a process finds in its environment.
///
/// mimalloc, which Lineside's program uses, is to take memory as it is needed: by itself it maps a gibibyte at its start, all
/// of it to be written to, and a limit on memory would count that and not what is used. ONNX Runtime is to make no
/// identity for a telemetry that nobody wants. Its last words are to be the reason, not where in the program it was.
const ENVIRONMENT: [(&str, &str); 3] =
    [("MIMALLOC_ARENA_EAGER_COMMIT", "0"), ("ORT_DISABLE_TELEMETRY", "1"), ("RUST_BACKTRACE", "0")];

/// How often the process is looked after by who waits for its end. A small model is tried in some tens of milliseconds.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// How long its last words may take after its end: they lie in a pipe, but somebody else may hold its other end.
const WORDS_WITHIN: Duration = Duration::from_secs(2);

/// What is kept of its words: their end, where the reason is.
const WORDS_BYTES_MAX: usize = 4 << 10;

/// Longest last words in a reason, in characters.
const LAST_CHARS_MAX: usize = 300;

/// Longest error text of a process that is told, in lines.
const LAST_LINES_MAX: usize = 3;

/// A process that ends with this value, and whatever it started with it.
pub struct Subprocess(pub Child);

impl Subprocess {
    pub fn start(program: &Path, arguments: &[OsString], input: Stdio, output: Stdio) -> io::Result<Self> {
        let mut command = Command::new(program);
        command.args(arguments).envs(ENVIRONMENT);
        // What it might say there would be taken for the member's own words.
        for name in ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"] {
            command.env_remove(name);
        }
        command.stdin(input).stdout(output).stderr(Stdio::piped());
        // A group of its own, so that all of it can be ended, and a key pressed at the node's terminal is the node's.
        command.process_group(0);
        command.spawn().map(Self)
    }

    /// Begins to listen to what it says of itself.
    pub fn words(&mut self) -> io::Result<ProcessLog> {
        self.0
            .stderr
            .take()
            .map(|output| listen(output, OutputLimit::Last(WORDS_BYTES_MAX)))
            .transpose()
            .map(ProcessLog)
    }

    /// Waits for its end; `None` when its time was over first.
    pub fn end_within(&mut self, time_max: Duration) -> io::Result<Option<ExitStatus>> {
        let begun = Instant::now();
        loop {
            if let Some(status) = self.0.try_wait()? {
                return Ok(Some(status));
            }
            if time_max <= begun.elapsed() {
                self.kill();
                return Ok(None);
            }
            thread::sleep(LOOK_EVERY);
        }
    }

    fn kill(&mut self) {
        // Before it is waited for, so that its number is nobody else's.
        if let Some(group) = i32::try_from(self.0.id()).ok().and_then(Pid::from_raw) {
            let _ = kill_process_group(group, Signal::KILL);
        }
        let _ = self.0.wait();
    }
}

impl Drop for Subprocess {
    fn drop(&mut self) {
        if let Ok(None) = self.0.try_wait() {
            self.kill();
        }
    }
}

/// Limits the process that calls it, which has nothing else to do: its time on so many cores, and what it may take of memory
/// beyond what it has.
pub fn limit_itself(time_max: Duration, cores: usize, memory_max: Option<u64>) -> io::Result<()> {
    lower_limit(Resource::Core, 0, 0)?;
    // What it took until now is less than a second. The first is a signal that says what it is, the second one that means
    // anything.
    let seconds = time_max.as_secs().saturating_add(1).saturating_mul(cores as u64);
    lower_limit(Resource::Cpu, seconds, seconds.saturating_add(1))?;
    if let Some(memory_max) = memory_max {
        // What it may write to, and not its addresses: allocators reserve gibibytes of those and use a few.
        let own = written_bytes().unwrap_or_default();
        let bytes = own.saturating_add(memory_max);
        lower_limit(Resource::Data, bytes, bytes)?;
    }
    Ok(())
}

/// Keeps a hard limit that is lower already, as from `ulimit` or systemd: a process may not raise it.
fn lower_limit(resource: Resource, soft: u64, hard: u64) -> io::Result<()> {
    let hard = hard.min(getrlimit(resource).maximum.unwrap_or(u64::MAX));
    Ok(setrlimit(resource, Rlimit { current: Some(soft.min(hard)), maximum: Some(hard) })?)
}

/// What a process says of itself, as it comes.
pub struct ProcessLog(Option<mpsc::Receiver<Vec<u8>>>);

impl ProcessLog {
    /// All that was kept of it, once the process has ended.
    pub fn hear(self) -> String {
        self.0.as_ref().map(hear).unwrap_or_default()
    }
}

/// What is kept of an output without an end.
#[derive(Clone, Copy)]
pub enum OutputLimit {
    First(usize),
    Last(usize),
}

/// Reads an output to its end on a thread of its own, so that the process never waits for a reader.
pub fn listen(
    mut output: impl Read + Send + 'static,
    keep: OutputLimit,
) -> io::Result<mpsc::Receiver<Vec<u8>>> {
    let (to, from) = mpsc::sync_channel(1);
    let read = move || {
        let mut kept = Vec::new();
        let mut chunk = [0; 4096];
        while let Ok(read @ 1..) = output.read(&mut chunk) {
            kept.extend_from_slice(&chunk[..read]);
            match keep {
                OutputLimit::First(max) => kept.truncate(max),
                OutputLimit::Last(max) => drop(kept.drain(..kept.len().saturating_sub(max))),
            }
        }
        let _ = to.send(kept);
    };
    thread::Builder::new().name("lineside-words".to_owned()).spawn(read)?;
    Ok(from)
}

/// What was kept of an output, once the process has ended.
pub fn hear(from: &mpsc::Receiver<Vec<u8>>) -> String {
    String::from_utf8_lossy(&from.recv_timeout(WORDS_WITHIN).unwrap_or_default()).into_owned()
}

/// The last lines that say something, as one.
pub fn last_words(said: &str) -> String {
    let is_plain = |c: char| if c.is_control() { ' ' } else { c };
    let lines: Vec<_> = said.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let last = &lines[lines.len().saturating_sub(LAST_LINES_MAX)..];
    let text: String = last.join(" / ").chars().map(is_plain).collect();
    clipped(&text, LAST_CHARS_MAX)
}

/// How a process ended: `signal 8, SIGFPE`, or `code 1`.
pub fn end_of(status: ExitStatus) -> String {
    match (status.signal(), status.code()) {
        (Some(signal), _) => match signal_name(signal) {
            Some(name) => format!("signal {signal}, {name}"),
            None => format!("signal {signal}"),
        },
        (None, code) => format!("code {}", code.unwrap_or_default()),
    }
}

const fn signal_name(signal: i32) -> Option<&'static str> {
    match signal {
        4 => Some("SIGILL"),
        6 => Some("SIGABRT"),
        7 => Some("SIGBUS"),
        8 => Some("SIGFPE"),
        9 => Some("SIGKILL"),
        11 => Some("SIGSEGV"),
        15 => Some("SIGTERM"),
        24 => Some("SIGXCPU"),
        31 => Some("SIGSYS"),
        _ => None,
    }
}
