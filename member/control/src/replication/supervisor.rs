//! Keeps the server of this member running: finds its program, and starts it again when its disk was full.
//!
//! A `nats-server` that could not write once stores nothing any more, for good, and serves all that needs no disk.

use std::{io, path::PathBuf, time::Duration};

use lineside_jobs::{ServerConfig, ServerPorts, find_server_program, run_server};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, BufReader},
    net::TcpStream,
    sync::watch,
    time::{sleep, timeout},
};

use crate::models::on_thread;

/// The pause before the next look for a program, where there was none: the first one, and the longest. Each look may have pip
/// try to fetch one, which costs a small machine seconds of work.
const FIND_AGAIN: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(3600));

/// How often the server is asked whether it stores, and its disk whether there is room again.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// How long it has for its greeting, and the longest one.
const GREETING_WITHIN: Duration = Duration::from_secs(5);
const GREETING_BYTES_MAX: u64 = 64 << 10;

/// What has to be free on a disk that was full: less is gone again at once.
const ROOM_BYTES: u64 = 256 << 20;

/// A server whose program is not known yet.
pub(super) struct NewServer {
    pub(super) directory: PathBuf,
    pub(super) number: usize,
    pub(super) routes: Vec<u16>,
    pub(super) secret: String,
}

/// Where a server serves, or why it does not.
type ServerState = watch::Sender<Result<ServerPorts, String>>;

/// Runs a server until nobody wants to know of it any more.
pub(super) async fn supervise(server: NewServer, state: ServerState) {
    let Some(program) = find(&state).await else { return };
    let NewServer { directory, number, routes, secret } = server;
    let config = ServerConfig { program, directory, number, routes, secret };
    loop {
        tokio::select! {
            () = run_server(config.clone(), state.clone()) => return,
            () = until_it_stores_nothing(&state) => {}
        }
        let directory = config.directory.display();
        tracing::warn!(%directory, "the job replication server can no longer store data: it is restarted");
        drop(state.send_replace(Err(format!("it could not write; see server.log in {directory}"))));
        while free_bytes(config.directory.clone()).await.is_ok_and(|free| free < ROOM_BYTES) {
            let room = ROOM_BYTES >> 20;
            let reason =
                format!("the disk of {directory} is full: free {room} MB there, and it starts automatically");
            drop(state.send_replace(Err(reason)));
            tokio::select! {
                () = sleep(LOOK_EVERY) => {}
                () = state.closed() => return,
            }
        }
    }
}

/// The program; `None` when nobody wants it any more.
async fn find(state: &ServerState) -> Option<PathBuf> {
    let mut pause = FIND_AGAIN.0;
    loop {
        let reason = match on_thread(|| find_server_program(None)).await {
            Ok(Ok(program)) => return Some(program),
            Ok(Err(error)) => format!("{error}: {}; {}", error.why(), error.remedy()),
            Err(error) => error.to_string(),
        };
        tracing::warn!(reason, "nats-server, which job replication needs, is not available");
        let minutes = pause.as_secs() / 60;
        drop(state.send_replace(Err(format!(
            "{reason} (next try within {minutes} min, or when this member is restarted)"
        ))));
        tokio::select! {
            () = sleep(pause) => {}
            () = state.closed() => return None,
        }
        pause = (pause * 2).min(FIND_AGAIN.1);
    }
}

async fn until_it_stores_nothing(state: &ServerState) {
    loop {
        sleep(LOOK_EVERY).await;
        let ports = state.borrow().as_ref().ok().copied();
        // One that does not answer has ended, or is busy.
        if let Some(ports) = ports
            && let Ok(Ok(false)) = timeout(GREETING_WITHIN, stores(ports.clients)).await
        {
            return;
        }
    }
}

/// Whether a server says that it stores, in the line with which it greets everybody.
pub(super) async fn stores(port: u16) -> io::Result<bool> {
    let socket = TcpStream::connect((std::net::Ipv4Addr::LOCALHOST, port)).await?;
    let mut greeting = String::new();
    BufReader::new(socket.take(GREETING_BYTES_MAX)).read_line(&mut greeting).await?;
    let told =
        greeting.strip_prefix("INFO ").and_then(|told| serde_json::from_str::<serde_json::Value>(told).ok());
    let told = told.ok_or_else(|| io::Error::other("its greeting is not that of a nats-server"))?;
    Ok(told["jetstream"] == true)
}

async fn free_bytes(directory: PathBuf) -> io::Result<u64> {
    let disk = on_thread(move || rustix::fs::statvfs(&directory)).await??;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}
