//! JSON-RPC 2.0 over WebSocket at `/rpc/ws`.
//!
//! ```text
//!             handshake         meter                     reader           calls            writer
//! request ─► asks rightly? ─► counts bytes ─► messages ─► places? ─► run side by side ─► one after another ─► client
//!                                             └─ no place: nothing more is read          └─ pings
//! ```
//!
//! A message is a request or a batch, answered by one message when all of it is done; messages overtake each other.
//! Beyond the table of methods there are, on this wire alone:
//!
//! | message | from | what |
//! |---|---|---|
//! | `$/cancelRequest` `{"id"}` | client | takes a running call back; its answer is `CANCELLED` |
//! | `$/unsubscribe` `{"subscription"}` | client | ends a subscription |
//! | `$/subscription` `{"subscription", "seq", "result"}` | gateway | news of a subscription; with `error` in the place of `result` its end |
//! | `$/item` `{"id", "number", "item"}` | gateway | one part of a streamed result, numbered from 0; the answer is its end |

mod driver;
mod handshake;
mod meter;
mod session;
mod watch;

use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use lineside_gateway_core::{
    errors::Rejection,
    request_context::RequestContext,
    telemetry::throttle::LogThrottle,
    transport::{
        body::{Pieces, Reservation},
        headers,
        response::HttpResponse,
    },
};
use lineside_wire::{Fault, FaultCode};
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;

use crate::services::Shard;
use handshake::Declined;
use session::SocketClient;

/// What goes to the client, in its order.
#[derive(Debug)]
pub(crate) enum Out {
    /// One message, and the room that it takes until it is written.
    Text(Vec<u8>, Option<Reservation>),
    /// The last one.
    Close(CloseFrame),
}

/// Where messages to the client wait.
pub(crate) type Outbox = mpsc::Sender<Out>;

/// Turns the request's connection into a WebSocket, which a task of the gateway's serves from then on.
///
/// # Errors
/// The request asks for no WebSocket, or may not have one.
pub fn upgrade(shard: &Arc<Shard>, ctx: &mut RequestContext<'_>) -> Result<HttpResponse, Rejection> {
    static LOGGED: LogThrottle = LogThrottle::unused();
    if handshake::has_lost_upgrade(&ctx.head.headers) && LOGGED.allows(ctx.shared().now_ms()) {
        let (proxy, reason) = (ctx.origin.address, handshake::LOST_UPGRADE);
        tracing::warn!(%proxy, reason, "a proxy blocks WebSockets, which the web UI needs");
    }
    let headers = match handshake::accept(ctx.head) {
        Ok(headers) => headers,
        Err(Declined { rejection, headers }) if headers.is_empty() => return Err(*rejection),
        Err(Declined { rejection, headers }) => {
            let body = rejection.body(ctx.state.id.to_str().unwrap_or_default());
            let answer = HttpResponse::text(rejection.status, "application/json", body);
            return Ok(HttpResponse { headers, ..answer });
        }
    };
    if !ctx.state.body_read {
        return Err(Rejection::bad_request("a request for a WebSocket has no body"));
    }
    if ctx.shared().is_leaving() {
        return Err(
            Fault::new(FaultCode::Draining, "this gateway is shutting down: connect to another").into()
        );
    }
    let upgrade = ctx.head.extensions.remove::<OnUpgrade>();
    let upgrade =
        upgrade.ok_or_else(|| Rejection::bad_request("this connection cannot become a WebSocket"))?;
    let asking = SocketClient {
        shard: Arc::clone(shard),
        id: ctx.state.id.to_str().unwrap_or_default().to_owned(),
        origin: ctx.origin.clone(),
        shown: handshake::shown(&ctx.head.headers),
        timeout: ctx.timeout,
        traceparent: headers::traceparent(&ctx.head.headers),
        affinity: headers::affinity(&ctx.head.headers)?,
    };
    ctx.gateway.sockets.spawn(async move {
        match upgrade.await {
            Ok(upgraded) => driver::serve(asking, TokioIo::new(upgraded)).await,
            Err(error) => tracing::trace!(%error, "client disconnected before the WebSocket upgrade"),
        }
    });
    let answer =
        HttpResponse::new(StatusCode::SWITCHING_PROTOCOLS, "", Pieces::new(Bytes::new(), Vec::new()));
    Ok(HttpResponse { headers, ..answer })
}
