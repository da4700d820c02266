//! Gives up the virtual IP at a shutdown, without a failed request.
//!
//! A TCP connection cannot move with its address, and a closed port would reject clients until the address has moved. So
//! the connections end first, and new ones wait for the next holder:
//!
//! ```text
//! order ─► running requests finish ─► new connections wait ─► the last requests finish ─► the check fails ─► it moves
//! ```
//!
//! Every shard takes these steps, and the shared state keeps them together.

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
use crate::conn_guard::SILENT_AT_CLOSE;

/// For the requests that began after the order. New clients wait meanwhile. With keepalived's interval it stays under
/// three seconds, when TCP sends its third SYN.
const LAST_REQUESTS_WITHIN: Duration = Duration::from_millis(1_500);

/// For keepalived, which checks once a second, to remove the address.
const MOVED_WITHIN: Duration = Duration::from_secs(3);

/// Between two looks at the address.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// For a connection within this machine, which takes microseconds unless the queue is full.
const LOCAL_CONNECT_WITHIN: Duration = Duration::from_millis(20);

/// The connections to the virtual IP, of all shards.
#[derive(Default)]
pub(crate) struct Handover {
    /// Accepted before the order to leave.
    early: Connections,
    /// Accepted after it.
    late: Connections,
    /// Ends those that outlast both waits.
    cut: CancellationToken,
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
        let (token, cut) = (group.tasks.token(), self.cut.clone());
        async move {
            if cut.run_until_cancelled(serving).await.is_none() {
                tracing::warn!("a request to the virtual IP was cut off, because the address has to move");
            }
            drop(token);
        }
    }

    /// Takes the steps from the order to leave until the address has moved. The listeners must go on accepting.
    pub(super) async fn run(&self, ip: IpAddr, listeners: &[&TcpListener], shared: &Shared) {
        let (notice, drain_max) = (shared.config().notice, shared.config().drain_max);
        self.early.tasks.close();
        self.late.tasks.close();
        if !is_local(ip) {
            // At once, or it could still get the address.
            shared.virtual_ip.release();
        }
        sleep(notice).await;
        // The other half is for the remaining steps, and for the clients of this machine's own addresses.
        self.early.finish(drain_max / 2).await;
        if is_local(ip) {
            self.holds.get_or_init(|| listeners.iter().filter_map(|one| try_hold(ip, one)).collect());
            // A connection that is closed before its first request arrives would lose it.
            sleep(SILENT_AT_CLOSE).await;
        }
        self.late.finish(LAST_REQUESTS_WITHIN).await;
        // While the address is here: afterwards their clients would hear nothing, and wait for their timeouts.
        self.cut.cancel();
        shared.virtual_ip.release();
        let moved = async {
            while is_local(ip) {
                sleep(LOOK_EVERY).await;
            }
        };
        if timeout(MOVED_WITHIN, moved).await.is_err() {
            tracing::warn!(%ip, "the virtual IP has not left this machine: check keepalived");
        }
    }
}

/// Connecting sends nothing. Binding alone always succeeds with `net.ipv4.ip_nonlocal_bind`, which is common beside keepalived.
fn is_local(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).and_then(|socket| socket.connect(socket.local_addr()?)).is_ok()
}

fn try_hold(ip: IpAddr, listener: &TcpListener) -> Option<[Socket; 2]> {
    // A client can take the queue's one place first. It is reset, and connects again.
    let held = hold(ip, listener).or_else(|_| hold(ip, listener));
    if let Err(error) = &held {
        tracing::warn!(%error, "new connections to the virtual IP may break when it moves");
    }
    held.ok()
}

/// Makes the kernel ignore new connections to the listener's port at `ip`, so that their clients repeat the SYN.
///
/// A listener on the exact address takes them from one on all addresses, and this one's queue is full. A socket filter or
/// a firewall rule would need privileges.
fn hold(ip: IpAddr, listener: &TcpListener) -> io::Result<[Socket; 2]> {
    let address = SocketAddr::new(ip, listener.local_addr()?.port());
    let open = || Socket::new(Domain::for_address(address), Type::STREAM, None);
    let (full, filler) = (open()?, open()?);
    SockRef::from(listener).set_reuse_port(true)?;
    full.set_reuse_port(true)?;
    full.set_reuse_address(true)?;
    full.bind(&address.into())?;
    full.listen(0)?;
    filler.connect_timeout(&address.into(), LOCAL_CONNECT_WITHIN)?;
    Ok([full, filler])
}
