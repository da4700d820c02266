//! Child processes of this program, which may crash without affecting the member.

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
use lineside_wire::display::one_line;
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process_group, setrlimit};
use tokio::time::Instant;

use crate::memory::writable_bytes;

/// The environment variables of a child process.
///
/// - mimalloc, Lineside's allocator, must commit memory on demand. By default it maps 1 GiB of writable memory at
///   startup, and a memory limit would count that instead of the memory in use.
/// - ONNX Runtime must not create an identifier for its unwanted telemetry.
/// - The last lines of stderr must be the reason for a crash, not a backtrace.
const ENVIRONMENT: [(&str, &str); 3] =
    [("MIMALLOC_ARENA_EAGER_COMMIT", "0"), ("ORT_DISABLE_TELEMETRY", "1"), ("RUST_BACKTRACE", "0")];

/// How often the parent polls for the process's exit. A small model is validated in some tens of milliseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How long to wait for the process's output after its exit. The output is already in a pipe, but another process may
/// hold the write end.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(2);

/// How much of stderr is retained. It is the tail, which has the reason for a crash.
const STDERR_BYTES_MAX: usize = 4 << 10;

/// The maximum number of characters of stderr that an error message quotes.
const TAIL_CHARS_MAX: usize = 300;

/// The maximum number of lines of stderr that an error message quotes.
const TAIL_LINES_MAX: usize = 3;

/// A child process that is killed on drop, with all of its descendants.
pub struct Subprocess(pub Child);

impl Subprocess {
    pub fn start(program: &Path, arguments: &[OsString], input: Stdio, output: Stdio) -> io::Result<Self> {
        let mut command = Command::new(program);
        command.args(arguments).envs(ENVIRONMENT);
        // systemd would attribute the child's notifications to the member.
        for name in ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"] {
            command.env_remove(name);
        }
        command.stdin(input).stdout(output).stderr(Stdio::piped());
        // With its own process group, the child can be killed with its descendants, and Ctrl-C at the terminal reaches
        // only the node.
        command.process_group(0);
        command.spawn().map(Self)
    }

    /// Starts capturing the process's stderr.
    pub fn words(&mut self) -> io::Result<ProcessLog> {
        self.0
            .stderr
            .take()
            .map(|output| listen(output, OutputLimit::Last(STDERR_BYTES_MAX)))
            .transpose()
            .map(ProcessLog)
    }

    /// Waits for the process to exit. After `time_max`, not counting its wait for a core, kills it and returns `None`.
    pub fn end_within(&mut self, time_max: Duration) -> io::Result<Option<ExitStatus>> {
        let started_at = Instant::now();
        loop {
            if let Some(status) = self.0.try_wait()? {
                return Ok(Some(status));
            }
            let is_late = |waited| time_max <= started_at.elapsed().saturating_sub(waited);
            if is_late(Duration::ZERO) && is_late(lineside_disk::cpu::wait_time(self.0.id())) {
                self.kill();
                return Ok(None);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn kill(&mut self) {
        // Kill before reaping, so that the process ID cannot have been reused.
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

/// Sets the resource limits of the calling process, which must have no other work: CPU time for `time_max` on `cores`
/// cores, and `memory_max` bytes beyond its current memory.
pub fn limit_itself(time_max: Duration, cores: usize, memory_max: Option<u64>) -> io::Result<()> {
    lower_limit(Resource::Core, 0, 0)?;
    // The CPU time used so far is under a second. The soft limit sends SIGXCPU, which identifies the cause. The hard
    // limit sends SIGKILL, which could mean anything.
    let seconds = time_max.as_secs().saturating_add(1).saturating_mul(cores as u64);
    lower_limit(Resource::Cpu, seconds, seconds.saturating_add(1))?;
    if let Some(memory_max) = memory_max {
        // Limit writable memory, not address space: allocators reserve gibibytes of addresses and use few of them.
        let own = writable_bytes().unwrap_or_default();
        let bytes = own.saturating_add(memory_max);
        lower_limit(Resource::Data, bytes, bytes)?;
    }
    Ok(())
}

/// Sets a limit, but keeps a hard limit that is already lower, as from `ulimit` or systemd: a process may not raise it.
fn lower_limit(resource: Resource, soft: u64, hard: u64) -> io::Result<()> {
    let hard = hard.min(getrlimit(resource).maximum.unwrap_or(u64::MAX));
    Ok(setrlimit(resource, Rlimit { current: Some(soft.min(hard)), maximum: Some(hard) })?)
}

/// A process's stderr, which is being captured.
pub struct ProcessLog(Option<mpsc::Receiver<Vec<u8>>>);

impl ProcessLog {
    /// Returns the captured output. Call it after the process has exited.
    pub fn hear(self) -> String {
        self.0.as_ref().map(hear).unwrap_or_default()
    }
}

/// Which part of an unbounded output is retained, in bytes.
#[derive(Clone, Copy)]
pub enum OutputLimit {
    First(usize),
    Last(usize),
}

/// Reads an output to its end on a separate thread, so that the process never blocks on a full pipe.
pub fn listen(
    mut output: impl Read + Send + 'static,
    keep: OutputLimit,
) -> io::Result<mpsc::Receiver<Vec<u8>>> {
    let (to, from) = mpsc::sync_channel(1);
    let read = move || {
        let mut retained = Vec::new();
        let mut chunk = [0; 4096];
        while let Ok(read @ 1..) = output.read(&mut chunk) {
            retained.extend_from_slice(&chunk[..read]);
            match keep {
                OutputLimit::First(max) => retained.truncate(max),
                OutputLimit::Last(max) => drop(retained.drain(..retained.len().saturating_sub(max))),
            }
        }
        let _ = to.send(retained);
    };
    thread::Builder::new().name("lineside-words".to_owned()).spawn(read)?;
    Ok(from)
}

/// Returns the output that [`listen`] has retained. Call it after the process has exited.
pub fn hear(from: &mpsc::Receiver<Vec<u8>>) -> String {
    String::from_utf8_lossy(&from.recv_timeout(OUTPUT_TIMEOUT).unwrap_or_default()).into_owned()
}

/// Joins the last non-empty lines of an output into one line.
pub fn last_words(log: &str) -> String {
    let lines: Vec<_> = log.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let last = &lines[lines.len().saturating_sub(TAIL_LINES_MAX)..];
    clipped(&one_line(&last.join(" / ")), TAIL_CHARS_MAX)
}

/// Describes an exit status: `signal 8, SIGFPE`, or `code 1`.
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
