//! Supervises a member's own `nats-server`, which listens on loopback, requires a secret, and exits with the member.
//!
//! ```text
//! find_server_program ─► run_server ─► settings file ─► process ─► ports it serves on ─► watch
//!                            ▲                             │
//!                            └─────────── backoff ◄─ exits ┘
//! ```
//!
//! The server's directory holds its configuration (including the secret), its log and its data. This process buffers
//! none of it: the server writes its own log, which is only read to explain a failure.

mod process;
mod program;
mod settings;
#[cfg(test)]
#[cfg(feature = "replication")]
mod tests;

use std::{path::PathBuf, time::Duration};

use futures_util::future::BoxFuture;
use tokio::{sync::watch, time::Instant};

use process::{EndReason, ServerProcess};

pub use program::{SERVER_VARIABLE, ServerProgramError, find_server_program};

/// The initial and the maximum backoff before a restart.
const BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// The backoff is reset once a server has run this long.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(120);

/// Why this machine's replication server does not serve.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServerError {
    /// Its program is missing, or has an unsupported version.
    #[error("{0}")]
    Program(String),
    /// It does not listen yet.
    #[error("it is starting")]
    Starting,
    /// It has ended, or cannot start.
    #[error("{0}")]
    Down(String),
}

/// The configuration of one replication server.
#[derive(Clone)]
pub struct ServerConfig {
    /// The executable, as returned by [`find_server_program`].
    pub program: PathBuf,
    /// The server's data directory, which is created if missing.
    pub directory: PathBuf,
    /// The number that identifies the server to the others, from 1.
    pub number: usize,
    /// The loopback ports that are forwarded to the other servers; empty for a standalone server.
    pub routes: Vec<u16>,
    /// The password for clients and the other servers.
    pub secret: String,
}

/// The loopback ports on which a server listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerPorts {
    /// The port for clients.
    pub clients: u16,
    /// The port for the other servers; 0 for a standalone server.
    pub routes: u16,
}

/// Runs a server, and restarts it when it exits. `state` receives its ports, which change at every start, or the reason
/// why it is down.
///
/// Once `state` has no receivers, the future stops the server and completes. If the future is dropped, the server gets
/// SIGTERM, and is killed if it does not exit. A new server in the same directory waits for that.
///
/// Poll the future on a thread that lives as long as the process: the kernel kills the server when the thread that
/// spawned it exits, so that it never outlives its member.
pub fn run_server(
    config: ServerConfig,
    state: watch::Sender<Result<ServerPorts, ServerError>>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut backoff = BACKOFF.0;
        loop {
            let started = Instant::now();
            let reason = match ServerProcess::start(&config).await {
                Ok(mut server) => {
                    let reason = tokio::select! {
                        reason = serve(&mut server, &state) => reason,
                        () = state.closed() => return server.stop().await,
                    };
                    server.stop().await;
                    reason
                }
                Err(reason) => reason,
            };
            tracing::warn!(%reason, "the job replication server is not running");
            drop(state.send_replace(Err(ServerError::Down(reason.to_string()))));
            if BACKOFF_RESET_AFTER <= started.elapsed() {
                backoff = BACKOFF.0;
            }
            tokio::select! {
                () = tokio::time::sleep(backoff) => {}
                () = state.closed() => return,
            }
            backoff = (backoff * 2).min(BACKOFF.1);
        }
    })
}

/// Publishes the server's ports once they are known, and waits for it to exit.
async fn serve(
    server: &mut ServerProcess,
    state: &watch::Sender<Result<ServerPorts, ServerError>>,
) -> EndReason {
    match server.ports().await {
        Ok(ports) => {
            tracing::info!(clients = ports.clients, "job replication server started");
            drop(state.send_replace(Ok(ports)));
        }
        Err(reason) => return reason,
    }
    server.wait().await
}
