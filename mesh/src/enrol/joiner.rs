//! The client side of the join protocol.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use lineside_certs::{
    CertificateRequest, Clock, Identity, JOIN_EXPORTER_LABEL, PresentedAuthority, RENEW_EXPORTER_LABEL,
    Token, join_client_config, join_server_name,
};
use lineside_wire::{
    CallContext, EncodedFrame, Enrolled, FaultCode, PayloadBuilder, RequestId, Role, decode_part, method,
};
use quinn::{
    Connection, ConnectionError, Endpoint, EndpointConfig, VarInt, crypto::rustls::QuicClientConfig,
};
use serde::Serialize;
use tokio::time::timeout;

use super::{Fingerprint, JOIN_TIME_MAX, JoinError, RenewExpiredError, exporter, limits};
use crate::{
    BindError, CloseCode, MeshConfig, Refuser,
    call::{Response, read_response},
    config::{CLOSE_REASON_TIMEOUT, JOIN_ALPN},
    endpoint::dialling_socket,
    error::{ProtocolError, refusal, tls_alert},
    frames::{FrameReader, write_frame},
    runtime::Runtime,
};

/// How long to wait for the close to reach the server.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(300);

/// The TLS alert for a failed ALPN negotiation.
const NO_APPLICATION_PROTOCOL: u8 = 120;

/// The retry delay if the server specifies none.
const RETRY_AFTER_DEFAULT: Duration = Duration::from_secs(5);

/// The id of the connection's only request.
const REQUEST_ID: RequestId = RequestId(1);

/// Requests a first certificate from the member at `address`. Verifies its CA before sending anything secret.
///
/// Uses a socket of its own. Dropping the future aborts the join. The token may have been used by then, but a retry
/// with the same `request` returns the same certificate.
///
/// # Errors
/// See [`JoinError`].
pub fn join<'a>(
    address: SocketAddr,
    token: &'a Token,
    role: Role,
    name: &'a str,
    request: &'a CertificateRequest,
) -> BoxFuture<'a, Result<Enrolled, JoinError>> {
    Box::pin(async move {
        let joiner = Joiner { address, authority: token.authority(), sent: &AtomicBool::new(false) };
        let binding = (JOIN_EXPORTER_LABEL, &token.id().0[..]);
        let build_request = |exporter: &[u8; 32]| {
            let params = request.join_params(token, role, name, exporter);
            Some(encode(method::ENROL_JOIN, &params))
        };
        joiner.exchange(binding, build_request).await
    })
}

/// Requests a replacement for an expired or rejected certificate from the member at `address`.
///
/// A revoked member receives no certificate, only the trust list that revokes it.
///
/// # Errors
/// See [`RenewExpiredError`].
pub fn renew_expired<'a>(
    address: SocketAddr,
    current: &'a Identity,
    request: &'a CertificateRequest,
) -> BoxFuture<'a, Result<Enrolled, RenewExpiredError>> {
    Box::pin(async move {
        let authority = current.trust().issuing_authority();
        let joiner = Joiner { address, authority: &authority, sent: &AtomicBool::new(false) };
        let build_request = |exporter: &[u8; 32]| {
            let params = request.renew_expired_params(current, exporter)?;
            Some(encode(method::ENROL_RENEW, &params))
        };
        let response = joiner.exchange((RENEW_EXPORTER_LABEL, &[]), build_request).await;
        response.map_err(|error| RenewExpiredError::from_join(error, address))
    })
}

fn encode<P: Serialize>(method: &'static str, params: &P) -> EncodedFrame {
    EncodedFrame::request(REQUEST_ID, method, &CallContext::default(), params, PayloadBuilder::new())
}

fn open_endpoint() -> Result<Endpoint, BindError> {
    let (address, socket) = dialling_socket();
    let listen = |source| BindError::Listen { address, source };
    let socket = socket.map_err(listen)?;
    Endpoint::new(EndpointConfig::default(), None, socket, Arc::new(Runtime)).map_err(listen)
}

/// The client of a single request.
struct Joiner<'a> {
    address: SocketAddr,
    /// The SHA-256 hash of the expected CA's SPKI.
    authority: &'a [u8; 32],
    /// Whether any part of the request may have been sent.
    sent: &'a AtomicBool,
}

impl Joiner<'_> {
    /// Connects, sends one request and reads the response, within [`JOIN_TIME_MAX`].
    ///
    /// `binding` is the TLS exporter's label and context. `build_request` builds the frame from its value.
    async fn exchange(
        &self,
        binding: (&[u8], &[u8]),
        build_request: impl FnOnce(&[u8; 32]) -> Option<EncodedFrame>,
    ) -> Result<Enrolled, JoinError> {
        let endpoint = open_endpoint()?;
        let response = timeout(JOIN_TIME_MAX, Box::pin(self.run(&endpoint, binding, build_request))).await;
        endpoint.close(VarInt::from(CloseCode::Bye), b"bye");
        let _best_effort = timeout(CLOSE_TIMEOUT, endpoint.wait_idle()).await;
        response.unwrap_or_else(|_| {
            let address = self.address;
            let sent = self.sent.load(Ordering::Relaxed);
            Err(JoinError::Timeout { address, within: JOIN_TIME_MAX, sent })
        })
    }

    async fn run(
        &self,
        endpoint: &Endpoint,
        (label, context): (&[u8], &[u8]),
        build_request: impl FnOnce(&[u8; 32]) -> Option<EncodedFrame>,
    ) -> Result<Enrolled, JoinError> {
        let connection = self.connect(endpoint).await?;
        let exporter = exporter(&connection, label, context)
            .ok_or_else(|| JoinError::Local("cannot export TLS keying material for the proof".to_owned()))?;
        let frame = build_request(&exporter).ok_or_else(|| {
            JoinError::Local("cannot sign with the key of the current certificate".to_owned())
        })?;
        match self.call(&connection, frame).await {
            Ok(response) => self.decode(response),
            Err(reason) => Err(self.call_error(&connection, reason.to_string()).await),
        }
    }

    /// Completes the handshake, which verifies the server's CA.
    async fn connect(&self, endpoint: &Endpoint) -> Result<Connection, JoinError> {
        let address = self.address;
        let authority = self.authority;
        let unreachable = |reason: String| JoinError::Unreachable { address, reason };
        let (tls, presented) = join_client_config(authority, &Clock::system(), JOIN_ALPN)
            .map_err(|error| JoinError::Local(error.to_string()))?;
        let tls = QuicClientConfig::try_from(tls).map_err(|error| JoinError::Local(error.to_string()))?;
        let mut client = quinn::ClientConfig::new(Arc::new(tls));
        client.transport_config(MeshConfig::dialling().transport(crate::config::Flow::Free));
        let connecting = endpoint
            .connect_with(client, address, &join_server_name(authority))
            .map_err(|error| unreachable(error.to_string()))?;
        connecting.await.map_err(|error| self.handshake_error(&error, &presented))
    }

    fn handshake_error(&self, error: &ConnectionError, presented: &PresentedAuthority) -> JoinError {
        let address = self.address;
        if let Some(found) = presented.instead() {
            let expected = Fingerprint(*self.authority);
            return JoinError::WrongAuthority { address, expected, found: found.map(Fingerprint) };
        }
        match refusal(error) {
            Some((Refuser::Peer, _)) if tls_alert(error) == Some(NO_APPLICATION_PROTOCOL) => {
                JoinError::NotAHolder { address }
            }
            Some((by, refusal)) => JoinError::Tls { address, by, refusal },
            None if *error == ConnectionError::TimedOut => {
                JoinError::Timeout { address, within: MeshConfig::dialling().timing.idle, sent: false }
            }
            None => JoinError::Unreachable { address, reason: error.to_string() },
        }
    }

    /// Sends the request and reads its response.
    async fn call(&self, connection: &Connection, frame: EncodedFrame) -> Result<Response, ProtocolError> {
        let (mut send, recv) =
            connection.open_bi().await.map_err(|error| ProtocolError::Closed(error.to_string()))?;
        self.sent.store(true, Ordering::Relaxed);
        write_frame(&mut send, frame).await.map_err(|error| ProtocolError::Closed(error.to_string()))?;
        send.finish().map_err(|error| ProtocolError::Closed(error.to_string()))?;
        let mut frames = FrameReader::new(recv, limits(), JOIN_TIME_MAX);
        let frame = frames.next().await.map_err(|error| ProtocolError::Closed(error.to_string()))?;
        let frame =
            frame.ok_or_else(|| ProtocolError::Closed("the other side finished the stream".to_owned()))?;
        match read_response(&frame)? {
            Some((REQUEST_ID, response)) => Ok(response),
            Some(_) | None => {
                Err(ProtocolError::Closed("received a frame that belongs to no call".to_owned()))
            }
        }
    }

    fn decode(&self, response: Response) -> Result<Enrolled, JoinError> {
        let address = self.address;
        match response {
            Response::Reply(reply) => decode_part(&reply.result)
                .map_err(|fault| JoinError::Protocol { address, reason: fault.message }),
            Response::Fault(fault, _) if fault.code == FaultCode::RateLimited => {
                let retry_after = fault.retry_after_ms.map_or(RETRY_AFTER_DEFAULT, Duration::from_millis);
                Err(JoinError::RateLimited { address, retry_after })
            }
            Response::Fault(fault, _) => Err(JoinError::Refused { address, fault }),
        }
    }

    /// Classifies a failed call by the connection's close reason, if there is one.
    async fn call_error(&self, connection: &Connection, reason: String) -> JoinError {
        let address = self.address;
        match timeout(CLOSE_REASON_TIMEOUT, connection.closed()).await {
            Ok(ConnectionError::ApplicationClosed(close))
                if close.error_code == VarInt::from(CloseCode::TooManyConnections) =>
            {
                JoinError::RateLimited { address, retry_after: RETRY_AFTER_DEFAULT }
            }
            Ok(closed) => JoinError::Lost { address, reason: closed.to_string() },
            Err(_) => JoinError::Protocol { address, reason },
        }
    }
}
