//! Hands over the virtual IP at shutdown, without failing a request.
//!
//! A TCP connection cannot move with its address, and a closed port would reject clients until the address has moved. So
//! the connections end first, and new ones wait for the next holder:
//!
//! ```text
//! shutdown ─► running requests finish ─► new connections wait ─► last requests finish ─► the check fails ─► IP moves
//! ```
//!
//! Every shard runs these steps, synchronised by the shared state.

use std::{
    io,
    net::{IpAddr, SocketAddr, UdpSocket},
    sync::OnceLock,
    time::Duration,
};

use lineside_gateway_core::gateway::shared::Shared;
use socket2::{Domain, SockRef, Socket, Type};
use tokio::{
    net::TcpListener,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::connection::{self, AcceptedConn};
use crate::conn_guard::FIRST_BYTE_GRACE;

/// The drain timeout for requests that began after the shutdown signal. New clients wait meanwhile. Together with
/// keepalived's interval it stays under three seconds, when TCP sends its third SYN.
const LATE_DRAIN_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long keepalived, which checks once a second, has to remove the address.
const MOVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The interval for checking whether the address has moved.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The timeout for a local connect, which takes microseconds unless the backlog is full.
const LOCAL_CONNECT_TIMEOUT: Duration = Duration::from_millis(20);

/// The connections to the virtual IP, across all shards.
#[derive(Default)]
pub(crate) struct Handover {
    /// Accepted before the shutdown signal.
    early: Connections,
    /// Accepted after the shutdown signal.
    late: Connections,
    /// Aborts the connections that outlast both drain timeouts.
    abort: CancellationToken,
    holds: OnceLock<Vec<[Socket; 2]>>,
}

#[derive(Default)]
struct Connections {
    tasks: TaskTracker,
    closing: CancellationToken,
}

impl Connections {
    /// Closes each connection once its requests have ended, and waits for that.
    async fn finish(&self, within: Duration) {
        self.closing.cancel();
        let _outlasted = timeout(within, self.tasks.wait()).await;
    }
}

impl Handover {
    /// Serves a connection to the virtual IP.
    pub(super) fn serve(&self, accepted: AcceptedConn) -> impl Future<Output = ()> + Send + use<> {
        let group = if self.early.tasks.is_closed() { &self.late } else { &self.early };
        let serving =
            Box::pin(connection::serve(AcceptedConn { closing: group.closing.clone(), ..accepted }));
        let (token, abort) = (group.tasks.token(), self.abort.clone());
        async move {
            if abort.run_until_cancelled(serving).await.is_none() {
                tracing::warn!("a request to the virtual IP was cut off, because the address has to move");
            }
            drop(token);
        }
    }

    /// Runs the handover, from the shutdown signal until the address has moved. The listeners must keep accepting.
    pub(super) async fn run(&self, ip: IpAddr, listeners: &[&TcpListener], shared: &Shared) {
        let (notice, drain_max) = (shared.config().notice, shared.config().drain_max);
        self.early.tasks.close();
        self.late.tasks.close();
        if !is_local(ip) {
            // Release at once, or this machine could still acquire the address.
            shared.virtual_ip.release();
        }
        sleep(notice).await;
        // The other half is for the remaining steps, and for the clients of this machine's own addresses.
        self.early.finish(drain_max / 2).await;
        if is_local(ip) {
            self.holds
                .get_or_init(|| listeners.iter().filter_map(|listener| try_hold(ip, listener)).collect());
            // A connection that is closed before its first request arrives would lose it.
            sleep(FIRST_BYTE_GRACE).await;
        }
        self.late.finish(LATE_DRAIN_TIMEOUT).await;
        // Abort while the address is still local. Later, clients would get no reset and wait for their timeouts.
        self.abort.cancel();
        shared.virtual_ip.release();
        let moved = async {
            while is_local(ip) {
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(MOVE_TIMEOUT, moved).await.is_err() {
            tracing::warn!(%ip, "the virtual IP has not left this machine: check keepalived");
        }
    }
}

/// Returns whether this machine holds `ip`. Connecting a UDP socket sends nothing. Binding alone always succeeds with
/// `net.ipv4.ip_nonlocal_bind`, which is common with keepalived.
fn is_local(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).and_then(|socket| socket.connect(socket.local_addr()?)).is_ok()
}

fn try_hold(ip: IpAddr, listener: &TcpListener) -> Option<[Socket; 2]> {
    // Retry once, since a client can take the only backlog slot first. That client is reset and reconnects.
    let held = hold(ip, listener).or_else(|_| hold(ip, listener));
    if let Err(error) = &held {
        tracing::warn!(%error, "new connections to the virtual IP may break when it moves");
    }
    held.ok()
}

/// Makes the kernel ignore new connections to the listener's port at `ip`, so that clients retransmit their SYN.
///
/// This opens a listener on the exact address, which takes precedence over a wildcard one, and fills its backlog. A
/// socket filter or a firewall rule would need privileges.
fn hold(ip: IpAddr, listener: &TcpListener) -> io::Result<[Socket; 2]> {
    let address = SocketAddr::new(ip, listener.local_addr()?.port());
    let open = || Socket::new(Domain::for_address(address), Type::STREAM, None);
    let (full, filler) = (open()?, open()?);
    SockRef::from(listener).set_reuse_port(true)?;
    full.set_reuse_port(true)?;
    full.set_reuse_address(true)?;
    full.bind(&address.into())?;
    full.listen(0)?;
    filler.connect_timeout(&address.into(), LOCAL_CONNECT_TIMEOUT)?;
    Ok([full, filler])
}
