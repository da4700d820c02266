//! One shard's loop: takes connections, serves them, and at the end lets them finish.

mod connection;
pub(crate) mod handover;

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use lineside_gateway_core::{admission::limit::FORGET_EVERY, errors::Rejection};
use lineside_gateway_rpc::services::Shard;
use lineside_wire::{Fault, FaultCode};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use self::{
    connection::{AcceptedConn, Serves},
    handover::Handover,
};
use crate::conn_guard::plain_response;

/// Connections beyond the limit that are told so, at one time; further ones are closed without a word.
const TURNED_AWAY_MAX: usize = 64;

/// How long such a one gets to read why.
const TURNED_AWAY_FOR: Duration = Duration::from_secs(1);

/// How long such a one from this machine has to begin a health check, and to finish it.
const PROBE_BEGINS_WITHIN: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause after the system had no socket to give: long enough for some to be closed.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Everything that wakes a shard.
enum Event {
    /// A client connected, or the system says why none can.
    Accepted(io::Result<(TcpStream, SocketAddr)>, Serves),
    /// A connection is over.
    RequestOutcome(Result<(), tokio::task::JoinError>),
    /// Clients that were quiet can be forgotten.
    Forget,
    /// The order to leave came, and the notice of it is over.
    Leave,
}

/// The sockets of a shard.
pub(crate) struct Listeners {
    /// Where everything is served.
    pub(crate) http: TcpListener,
    /// Where only gRPC is.
    pub(crate) grpc: Option<TcpListener>,
    /// The port of the first.
    pub(crate) http_port: u16,
    /// The same for all shards.
    pub(crate) handover: Arc<Handover>,
}

/// Serves until the gateway's order to leave and for the notice after it, then until every request has ended or
/// `drain_max` has passed.
pub(crate) async fn serve(listeners: Listeners, shard: Arc<Shard>, forgets: bool) {
    let mut connections = JoinSet::new();
    let (mut turned_away, mut probes) = (JoinSet::new(), JoinSet::new());
    let mut forget = tokio::time::interval_at(Instant::now() + FORGET_EVERY, FORGET_EVERY);
    let closing = CancellationToken::new();
    let mut left = Box::pin(leave(&shard, &listeners));
    let virtual_ip = shard.shared.config().virtual_ip;
    let only_grpc = Serves::Grpc { http: listeners.http_port };
    loop {
        let event = tokio::select! {
            accepted = listeners.http.accept() => Event::Accepted(accepted, Serves::All),
            accepted = accept(listeners.grpc.as_ref()) => Event::Accepted(accepted, only_grpc),
            Some(ended) = connections.join_next() => Event::RequestOutcome(ended),
            Some(ended) = turned_away.join_next() => Event::RequestOutcome(ended),
            Some(ended) = probes.join_next() => Event::RequestOutcome(ended),
            _ = forget.tick(), if forgets => Event::Forget,
            () = &mut left => Event::Leave,
        };
        match event {
            Event::Accepted(Ok((stream, peer)), serves) => match shard.shared.capacity.connect(peer.ip()) {
                Ok(place) => {
                    let shard = Arc::clone(&shard);
                    let closing = closing.clone();
                    let is_virtual = virtual_ip
                        .is_some_and(|ip| stream.local_addr().is_ok_and(|own| own.ip().to_canonical() == ip));
                    let accepted = AcceptedConn { stream, peer, serves, shard, closing, place };
                    if is_virtual {
                        connections.spawn(listeners.handover.serve(accepted));
                    } else {
                        connections.spawn(connection::serve(accepted));
                    }
                }
                // keepalived would take the address from a full gateway, and then from the next one.
                Err(why) if peer.ip().to_canonical().is_loopback() && probes.len() < TURNED_AWAY_MAX => {
                    let (shard, closing) = (Arc::clone(&shard), closing.clone());
                    let (serves, place) = (Serves::Probes(why), shard.shared.capacity.connect_probe());
                    probes.spawn(serve_probe(
                        AcceptedConn { stream, peer, serves, shard, closing, place },
                        why,
                    ));
                }
                Err(why) if turned_away.len() < TURNED_AWAY_MAX => {
                    turned_away.spawn(async move { turn_away(stream, &too_many(why)).await });
                }
                Err(_) => {}
            },
            // The client was gone before it was its turn: nobody is short of anything.
            Event::Accepted(Err(error), _) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Event::Accepted(Err(error), _) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
            Event::RequestOutcome(ended) => report(ended),
            Event::Forget => shard.shared.forget_idle(),
            Event::Leave => break,
        }
    }
    drop(left);
    drop(listeners);
    closing.cancel();
    let drained = async {
        while let Some(ended) = connections.join_next().await {
            report(ended);
        }
        // Connections that left HTTP behind have the same time.
        shard.sockets.close();
        shard.sockets.wait().await;
    };
    let drain_max = shard.shared.config().drain_max;
    if tokio::time::timeout(drain_max, drained).await.is_err() {
        tracing::warn!("requests were still running at the end of drain_max and were cut off");
    }
}

/// Waits for the order to leave, tells it, and gives those who look a moment to see it. A virtual IP moves first.
async fn leave(shard: &Shard, listeners: &Listeners) {
    shard.leaving.cancelled().await;
    shard.shared.leave();
    let (notice, virtual_ip) = (shard.shared.config().notice, shard.shared.config().virtual_ip);
    let Some(ip) = virtual_ip else { return tokio::time::sleep(notice).await };
    let sockets: Vec<_> = std::iter::once(&listeners.http).chain(&listeners.grpc).collect();
    listeners.handover.run(ip, &sockets, &shard.shared).await;
}

fn report(ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        tracing::error!(%error, "a connection's task panicked; other connections are not affected");
    }
}

/// The next connection; never one where nothing listens.
async fn accept(listener: Option<&TcpListener>) -> io::Result<(TcpStream, SocketAddr)> {
    match listener {
        Some(listener) => listener.accept().await,
        None => std::future::pending().await,
    }
}

/// Serves a health check from this machine on a connection beyond the limit.
async fn serve_probe(accepted: AcceptedConn, why: &'static str) {
    match tokio::time::timeout(PROBE_BEGINS_WITHIN, accepted.stream.peek(&mut [0])).await {
        Ok(_) => drop(tokio::time::timeout(PROBE_TIMEOUT, Box::pin(connection::serve(accepted))).await),
        Err(_) => turn_away(accepted.stream, &too_many(why)).await,
    }
}

fn too_many(why: &'static str) -> Rejection {
    let text = format!("{why}; try again shortly");
    Fault::new(FaultCode::Busy, text).retry_after_ms(1_000).into()
}

/// Tells a client why it is not served, before it has said what it wants.
async fn turn_away(mut stream: TcpStream, rejection: &Rejection) {
    let told = async {
        stream.write_all(&plain_response(rejection)).await?;
        stream.shutdown().await?;
        // Closing while bytes wait to be read would take the answer away from the client.
        let mut waste = [0; 1024];
        while stream.read(&mut waste).await? > 0 {}
        io::Result::Ok(())
    };
    drop(tokio::time::timeout(TURNED_AWAY_FOR, told).await);
}
