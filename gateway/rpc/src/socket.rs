//! JSON-RPC 2.0 over WebSocket at `/rpc/ws`.
//!
//! ```text
//!            handshake    meter                       reader      calls               writer
//! request ─► validates ─► counts bytes ─► messages ─► permits? ─► run concurrently ─► sends in order ─► client
//!                                                     └─ none: reading pauses         └─ pings
//! ```
//!
//! A message is a request or a batch, and gets one response when all its calls complete. Responses may be out of order.
//! This transport adds the following to the method table:
//!
//! | Message | Sender | Meaning |
//! |---|---|---|
//! | `$/cancelRequest` `{"id"}` | client | cancels a running call, which fails with `CANCELLED` |
//! | `$/unsubscribe` `{"subscription"}` | client | ends a subscription |
//! | `$/subscription` `{"subscription", "seq", "result"}` | gateway | an update, or a final `error` and no `result` |
//! | `$/item` `{"id", "number", "item"}` | gateway | a streamed item, numbered from 0; the response ends the stream |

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
use handshake::HandshakeError;
use session::SocketClient;

/// An outgoing message.
#[derive(Debug)]
pub(crate) enum Out {
    /// A text message, with the memory reserved for it until it is written.
    Text(Vec<u8>, Option<Reservation>),
    /// The close frame, which is sent last.
    Close(CloseFrame),
}

/// The ordered queue of messages to the client.
pub(crate) type Outbox = mpsc::Sender<Out>;

/// Upgrades the request's connection to a WebSocket, and spawns a task to serve it.
///
/// # Errors
/// The handshake is invalid, or the gateway is shutting down.
pub fn upgrade(shard: &Arc<Shard>, ctx: &mut RequestContext<'_>) -> Result<HttpResponse, Rejection> {
    static LOGGED: LogThrottle = LogThrottle::unused();
    if handshake::has_lost_upgrade(&ctx.head.headers) && LOGGED.allows(ctx.shared().now_ms()) {
        let (proxy, reason) = (ctx.origin.address, handshake::LOST_UPGRADE);
        tracing::warn!(%proxy, reason, "a proxy blocks WebSockets, which the web UI needs");
    }
    let headers = match handshake::accept(ctx.head) {
        Ok(headers) => headers,
        Err(HandshakeError { rejection, headers }) if headers.is_empty() => return Err(*rejection),
        Err(HandshakeError { rejection, headers }) => {
            let body = rejection.body(ctx.state.id.to_str().unwrap_or_default());
            let response = HttpResponse::text(rejection.status, "application/json", body);
            return Ok(HttpResponse { headers, ..response });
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
    let client = SocketClient {
        shard: Arc::clone(shard),
        id: ctx.state.id.to_str().unwrap_or_default().to_owned(),
        replaced_id: headers::replaced_request_id(&ctx.head.headers),
        origin: ctx.origin.clone(),
        auth_headers: handshake::auth_headers(&ctx.head.headers),
        timeout: ctx.timeout,
        traceparent: headers::traceparent(&ctx.head.headers),
        affinity: headers::affinity(&ctx.head.headers)?,
    };
    ctx.gateway.sockets.spawn(async move {
        match upgrade.await {
            Ok(upgraded) => driver::serve(client, TokioIo::new(upgraded)).await,
            Err(error) => tracing::trace!(%error, "client disconnected before the WebSocket upgrade"),
        }
    });
    let response =
        HttpResponse::new(StatusCode::SWITCHING_PROTOCOLS, "", Pieces::new(Bytes::new(), Vec::new()));
    Ok(HttpResponse { headers, ..response })
}
