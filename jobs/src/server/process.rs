//! Starts and stops the server process, and discovers its ports.

use std::{
    fmt,
    fs::{self, File, TryLockError},
    io::{self, Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    thread,
    time::Duration,
};

use lineside_wire::display::excerpt;
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use tokio::{
    process::{Child, Command},
    sync::oneshot,
    time::{Instant, timeout},
};

use super::{
    ServerConfig, ServerPorts,
    settings::{LOG, server_settings},
};

/// The util-linux tool that launches a program with a parent-death signal.
const LAUNCHER: &str = "setpriv";

/// The settings with the secret, in the server's directory.
const SETTINGS: &str = "server.conf";

/// The server's stderr, which it writes to before opening its log, or when it crashes.
const ERRORS: &str = "server.err";

/// Locked for as long as a server uses the directory.
const LOCK: &str = "server.lock";

/// The polling interval for the directory lock, the ports and the exit. Polling for ports slows down after
/// [`FAST_POLL_PERIOD`].
const POLL: Duration = Duration::from_millis(20);
const SLOW_POLL: Duration = Duration::from_millis(200);
const FAST_POLL_PERIOD: Duration = Duration::from_secs(1);

/// How long to wait for the previous server to exit. A killed process releases its lock at once.
const PREDECESSOR_MAX: Duration = Duration::from_secs(30);

/// The startup timeout. The server reads all of its stored data before it serves.
const START_MAX: Duration = Duration::from_secs(600);

/// The grace period between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The log message with which the server gives up writing its ports file.
const NO_PORTS: &str = "Unable to resolve the ports";

/// How much of a log's tail is searched for the exit reason, and how much of the reason is reported.
const LOG_BYTES_MAX: u64 = 16 << 10;
const REASON_CHARS_MAX: usize = 300;

/// Why a server does not run.
#[derive(Debug, thiserror::Error)]
pub(super) enum EndReason {
    /// The directory or a file in it cannot be written. A retry may succeed.
    #[error("{path} cannot be written: {source}", path = .path.display())]
    Directory { path: PathBuf, source: io::Error },
    /// Another server holds the directory's lock. A retry may succeed.
    #[error("another nats-server still uses {path}: stop it", path = .path.display())]
    InUse { path: PathBuf },
    /// The launcher is missing.
    #[error("nats-server cannot be started without the program {LAUNCHER}: install util-linux")]
    NoLauncher,
    /// The process cannot be spawned.
    #[error("nats-server cannot be started: {0}")]
    NotStarted(io::Error),
    /// The server timed out before writing its ports file, and will not try again.
    #[error("nats-server took too long to open its ports: this machine is busy")]
    NoPorts,
    /// The server did not report its ports within [`START_MAX`].
    #[error("nats-server did not serve within {} s", START_MAX.as_secs())]
    StartTimeout,
    /// The server exited on its own.
    #[error("nats-server ended ({status}): {detail}")]
    Ended { status: EndStatus, detail: String },
}

/// An exit status, if known, for display.
#[derive(Debug)]
pub(super) struct EndStatus(Option<ExitStatus>);

impl fmt::Display for EndStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(status) => status.fmt(f),
            None => f.write_str("unknown"),
        }
    }
}

/// A server process, which is stopped on drop.
pub(super) struct ServerProcess {
    /// `None` only during drop.
    child: Option<Child>,
    pid: u32,
    directory: PathBuf,
    has_routes: bool,
}

impl ServerProcess {
    /// Writes the settings and starts the program, as soon as no other server uses the directory.
    pub(super) async fn start(config: &ServerConfig) -> Result<Self, EndReason> {
        let files = Files::prepare_on_thread(config.clone()).await?;
        let mut command = command(config).map_err(EndReason::NotStarted)?;
        // The lock lasts until the last process closes the file, so passing it as stdin ties it to the server.
        command.stdin(files.lock).stdout(Stdio::null()).stderr(files.errors);
        let child = command.spawn().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => EndReason::NoLauncher,
            _ => EndReason::NotStarted(error),
        })?;
        let pid = child.id().unwrap_or_default();
        Ok(Self {
            child: Some(child),
            pid,
            directory: config.directory.clone(),
            has_routes: !config.routes.is_empty(),
        })
    }

    /// Waits until the server listens, and returns its ports.
    pub(super) async fn ports(&mut self) -> Result<ServerPorts, EndReason> {
        let started = Instant::now();
        while started.elapsed() < START_MAX {
            if let Some(ports) = reported_ports(&self.directory, self.pid, self.has_routes)? {
                return Ok(ports);
            }
            let pause = if started.elapsed() < FAST_POLL_PERIOD { POLL } else { SLOW_POLL };
            if let Ok(reason) = timeout(pause, self.wait()).await {
                return Err(reason);
            }
        }
        Err(EndReason::StartTimeout)
    }

    /// Waits for the server to exit.
    pub(super) async fn wait(&mut self) -> EndReason {
        let status = match &mut self.child {
            Some(child) => child.wait().await.ok(),
            None => None,
        };
        EndReason::Ended { status: EndStatus(status), detail: last_error(&self.directory, self.pid) }
    }

    /// Sends SIGTERM, and kills the server if it does not exit in time.
    pub(super) async fn stop(mut self) {
        self.terminate();
        if let Some(child) = &mut self.child
            && timeout(STOP_TIMEOUT, child.wait()).await.is_err()
        {
            let _ended_meanwhile = child.kill().await;
        }
    }

    /// Sends SIGTERM, unless the server was already reaped: its pid may have been reused.
    fn terminate(&self) {
        let running = self.child.as_ref().and_then(Child::id);
        if let Some(pid) = running.and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?)) {
            let _ended_meanwhile = kill_process(pid, Signal::TERM);
        }
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        self.terminate();
        let Some(mut child) = self.child.take().filter(|child| child.id().is_some()) else { return };
        // Drop must not block for seconds. If no thread can be spawned, the server has at least received SIGTERM.
        let _not_watched = thread::Builder::new().name("lineside-end".to_owned()).spawn(move || {
            let signalled_at = Instant::now();
            while let Ok(None) = child.try_wait() {
                if STOP_TIMEOUT <= signalled_at.elapsed() {
                    let _ended_meanwhile = child.start_kill();
                    return;
                }
                thread::sleep(POLL);
            }
        });
    }
}

/// Builds the server's command, without its standard streams.
fn command(config: &ServerConfig) -> io::Result<Command> {
    let mut command = Command::new(LAUNCHER);
    command.args(["--pdeathsig", "KILL", "--"]).arg(std::path::absolute(&config.program)?);
    command.args(["-c", SETTINGS]).current_dir(&config.directory);
    // Ctrl-C at the terminal should reach only the member, which then stops the server.
    command.process_group(0);
    // Lineside's variables may contain secrets.
    let ours = std::env::vars_os().map(|(name, _)| name);
    for name in ours.filter(|name| name.as_encoded_bytes().starts_with(b"LINESIDE")) {
        command.env_remove(name);
    }
    // systemd would attribute the server's notifications to the member.
    for name in ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"] {
        command.env_remove(name);
    }
    Ok(command)
}

/// The files that the server process inherits.
struct Files {
    lock: File,
    errors: File,
}

impl Files {
    /// Runs [`prepare`](Self::prepare) on a separate thread, because it blocks and the calling thread also serves
    /// calls.
    async fn prepare_on_thread(config: ServerConfig) -> Result<Self, EndReason> {
        let (done, files) = oneshot::channel();
        let body = move || drop(done.send(Self::prepare(&config)));
        thread::Builder::new()
            .name("lineside-server".to_owned())
            .spawn(body)
            .map_err(EndReason::NotStarted)?;
        files.await.unwrap_or_else(|_| Err(EndReason::NotStarted(io::Error::other("internal error"))))
    }

    /// Waits for the directory's lock, writes the configuration, and opens the files.
    fn prepare(config: &ServerConfig) -> Result<Self, EndReason> {
        let directory = &config.directory;
        let cannot_write = |source| EndReason::Directory { path: directory.clone(), source };
        lineside_disk::make_private_subdirectory(directory).map_err(cannot_write)?;
        let lock = lock(directory)?;
        remove_port_files(directory).map_err(cannot_write)?;
        let (settings, mode) = (server_settings(config), lineside_disk::SECRET_MODE);
        lineside_disk::write_whole(&directory.join(SETTINGS), settings.as_bytes(), mode)
            .map_err(cannot_write)?;
        let errors = File::create(directory.join(ERRORS)).map_err(cannot_write)?;
        Ok(Self { lock, errors })
    }
}

/// Waits until no other server uses the directory.
fn lock(directory: &Path) -> Result<File, EndReason> {
    let path = directory.join(LOCK);
    let cannot_write = |source| EndReason::Directory { path: path.clone(), source };
    let lock = lineside_disk::open_to_append(&path, lineside_disk::SECRET_MODE).map_err(cannot_write)?;
    let started = Instant::now();
    loop {
        match lock.try_lock() {
            Ok(()) => return Ok(lock),
            Err(TryLockError::Error(error)) => return Err(cannot_write(error)),
            Err(TryLockError::WouldBlock) if PREDECESSOR_MAX <= started.elapsed() => {
                return Err(EndReason::InUse { path: directory.to_owned() });
            }
            Err(TryLockError::WouldBlock) => thread::sleep(POLL),
        }
    }
}

/// Lists the files in which servers report their ports. Their names start with the executable's name.
fn port_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(directory)?.filter_map(|entry| Some(entry.ok()?.path()));
    Ok(paths.filter(|path| path.extension().is_some_and(|extension| extension == "ports")).collect())
}

/// Removes the ports files that a killed server left behind.
fn remove_port_files(directory: &Path) -> io::Result<()> {
    port_files(directory)?.iter().try_for_each(fs::remove_file)
}

/// Returns the server's ports, or `None` if it has not reported them yet.
fn reported_ports(directory: &Path, pid: u32, has_routes: bool) -> Result<Option<ServerPorts>, EndReason> {
    let ports = read_ports(directory, pid, has_routes);
    if ports.is_none() && last_error(directory, pid).starts_with(NO_PORTS) {
        return Err(EndReason::NoPorts);
    }
    Ok(ports)
}

/// Parses the server's ports file; `None` if it is missing or incomplete.
fn read_ports(directory: &Path, pid: u32, has_routes: bool) -> Option<ServerPorts> {
    /// Addresses such as `nats://127.0.0.1:4222`.
    #[derive(Deserialize)]
    struct Addresses {
        nats: Vec<String>,
        #[serde(default)]
        cluster: Vec<String>,
    }
    let end = format!("_{pid}.ports");
    let files = port_files(directory).ok()?;
    let file = files.iter().find(|file| file.to_string_lossy().ends_with(&end))?;
    let addresses: Addresses = serde_json::from_slice(&fs::read(file).ok()?).ok()?;
    let port = |addresses: &[String]| addresses.first()?.rsplit_once(':')?.1.parse().ok();
    let routes = if has_routes { port(&addresses.cluster)? } else { 0 };
    Some(ServerPorts { clients: port(&addresses.nats)?, routes })
}

/// Returns the first line of the server's stderr, or else the last error in its log.
fn last_error(directory: &Path, pid: u32) -> String {
    let log = read_tail(&directory.join(LOG)).unwrap_or_default();
    let own = format!("[{pid}] ");
    let mut errors_in_log = log.lines().filter(|line| line.starts_with(&own)).filter_map(|line| {
        let (_, message) = line.split_once("[FTL] ").or_else(|| line.split_once("[ERR] "))?;
        Some(message)
    });
    let errors = read_tail(&directory.join(ERRORS)).unwrap_or_default();
    let stderr_line = errors.lines().map(str::trim).find(|line| !line.is_empty());
    let detail = stderr_line.or_else(|| errors_in_log.next_back()).unwrap_or("no reason given");
    excerpt(detail, REASON_CHARS_MAX)
}

fn read_tail(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let bytes = file.metadata()?.len();
    file.seek(SeekFrom::Start(bytes.saturating_sub(LOG_BYTES_MAX)))?;
    let mut end = Vec::new();
    file.take(LOG_BYTES_MAX).read_to_end(&mut end)?;
    Ok(String::from_utf8_lossy(&end).into_owned())
}
