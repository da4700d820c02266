//! Supervises the local server: finds its executable, and restarts it after the disk was full.
//!
//! After one failed write, `nats-server` disables storage permanently, but keeps serving whatever needs no disk.

use std::{io, path::PathBuf, time::Duration};

use lineside_jobs::{ServerConfig, ServerError, ServerPorts, find_server_program, run_server};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, BufReader},
    net::TcpStream,
    sync::watch,
    time::{sleep, timeout},
};

use crate::models::on_thread;

/// The initial and maximum backoff between searches for the executable. Each search may run pip, which takes seconds on
/// a small machine.
const FIND_BACKOFF: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(3600));

/// How often the server's storage, or the free space on a full disk, is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Limits for reading the server's `INFO` greeting.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);
const GREETING_BYTES_MAX: u64 = 64 << 10;

/// A server's configuration, except for its executable.
pub(super) struct NewServer {
    pub(super) directory: PathBuf,
    pub(super) number: usize,
    pub(super) routes: Vec<u16>,
    pub(super) secret: String,
}

/// Publishes a server's ports, or the reason why it is not running.
type ServerState = watch::Sender<Result<ServerPorts, ServerError>>;

/// Runs a server until all receivers of `state` are dropped.
pub(super) async fn supervise(server: NewServer, state: ServerState) {
    let Some(program) = find(&state).await else { return };
    let NewServer { directory, number, routes, secret } = server;
    let config = ServerConfig { program, directory, number, routes, secret };
    loop {
        tokio::select! {
            () = run_server(config.clone(), state.clone()) => return,
            () = storage_failed(&state) => {}
        }
        let directory = config.directory.display();
        tracing::warn!(%directory, "the job replication server can no longer store data: it is restarted");
        drop(state.send_replace(Err(ServerError::Down(format!(
            "it could not write; see server.log in {directory}"
        )))));
        // Within the reserve, the disk would fill up again immediately.
        while let Some(space) =
            space(config.directory.clone()).await.ok().filter(|space| space.available() == 0)
        {
            let required = (space.reserve >> 20) + 1;
            let reason = format!(
                "the disk of {directory} is full: free {required} MiB there, and it starts automatically"
            );
            drop(state.send_replace(Err(ServerError::Down(reason))));
            tokio::select! {
                () = sleep(CHECK_INTERVAL) => {}
                () = state.closed() => return,
            }
        }
    }
}

/// Searches for the executable, with backoff. Returns `None` once all receivers of `state` are dropped.
async fn find(state: &ServerState) -> Option<PathBuf> {
    let mut backoff = FIND_BACKOFF.0;
    loop {
        let reason = match on_thread(|| find_server_program(None)).await {
            Ok(Ok(program)) => return Some(program),
            Ok(Err(error)) => format!("{error}: {}; {}", error.why(), error.remedy()),
            Err(error) => error.to_string(),
        };
        tracing::warn!(reason, "nats-server, which job replication needs, is not available");
        let minutes = backoff.as_secs() / 60;
        drop(state.send_replace(Err(ServerError::Down(format!(
            "{reason} (next try within {minutes} min, or when this member is restarted)"
        )))));
        tokio::select! {
            () = sleep(backoff) => {}
            () = state.closed() => return None,
        }
        backoff = (backoff * 2).min(FIND_BACKOFF.1);
    }
}

async fn storage_failed(state: &ServerState) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let ports = state.borrow().as_ref().ok().copied();
        // An unresponsive server has exited or is busy, which is not a storage failure.
        if let Some(ports) = ports
            && let Ok(Ok(false)) = timeout(GREETING_TIMEOUT, has_storage(ports.clients)).await
        {
            return;
        }
    }
}

/// Whether the server's `INFO` greeting reports that storage is enabled.
pub(super) async fn has_storage(port: u16) -> io::Result<bool> {
    let socket = TcpStream::connect((std::net::Ipv4Addr::LOCALHOST, port)).await?;
    let mut greeting = String::new();
    BufReader::new(socket.take(GREETING_BYTES_MAX)).read_line(&mut greeting).await?;
    let info =
        greeting.strip_prefix("INFO ").and_then(|info| serde_json::from_str::<serde_json::Value>(info).ok());
    let info = info.ok_or_else(|| io::Error::other("its greeting is not that of a nats-server"))?;
    Ok(info["jetstream"] == true)
}

async fn space(directory: PathBuf) -> io::Result<lineside_disk::Space> {
    on_thread(move || lineside_disk::Space::of(&directory)).await?
}
