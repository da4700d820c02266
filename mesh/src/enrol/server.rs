//! The server side of the join protocol. Joiners are unauthenticated, so size, state and time are tightly bounded.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use lineside_certs::{JOIN_EXPORTER_LABEL, RENEW_EXPORTER_LABEL};
use lineside_wire::{
    CSR_BYTES_MAX, EncodedFrame, Enrolled, Fault, FaultCode, JoinParams, Message, PayloadBuilder,
    RenewExpiredParams, RequestId, decode_part, method,
};
use parking_lot::Mutex;
use quinn::{Connection, RecvStream, SendStream, VarInt};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};
use tracing::debug;

use super::{JOIN_TIME_MAX, attempts::Attempts, exporter, limits};
use crate::{
    CloseCode, Enrolment,
    address::canonical,
    frames::{Frame, FrameError, FrameReader, oversize_fault, write_frame},
    mesh::Inner,
};

/// Maximum concurrent joins. It exceeds the per-address attempt limit, so one address cannot take every permit.
const JOINS_MAX: usize = 8;

/// Maximum concurrent rejections of rate-limited joiners. Separate permits keep them from displacing other joiners.
const REJECTIONS_MAX: usize = 8;

/// Timeout for sending a rejection to a rate-limited joiner.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves join connections, within concurrency and rate limits.
pub(crate) struct JoinServer {
    permits: Semaphore,
    rejection_permits: Semaphore,
    attempts: Mutex<Attempts>,
}

impl Default for JoinServer {
    fn default() -> Self {
        let permits = Semaphore::new(JOINS_MAX);
        let rejection_permits = Semaphore::new(REJECTIONS_MAX);
        Self { permits, rejection_permits, attempts: Mutex::default() }
    }
}

/// Why a join ended without a response.
#[derive(Debug, thiserror::Error)]
enum AbortReason {
    #[error(transparent)]
    Connection(#[from] quinn::ConnectionError),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Write(#[from] quinn::WriteError),
    #[error("no request received")]
    NoRequest,
    #[error("unexpected stream or datagram")]
    ExtraTraffic,
}

impl JoinServer {
    /// Serves one join connection, then closes it.
    pub(crate) async fn serve(&self, inner: &Inner, connection: Connection) {
        let remote = canonical(connection.remote_address());
        // Enrolment may have been disabled during the handshake.
        let Some(enrolment) = inner.enrolment.borrow().clone() else {
            return close(&connection, CloseCode::NoCertificate, "nobody can join here now");
        };
        let now = Instant::now();
        let admission = self.attempts.lock().try_start(remote.ip(), now);
        let (permits, time_max) = match admission {
            Ok(()) => (&self.permits, JOIN_TIME_MAX),
            Err(_) => (&self.rejection_permits, REJECTION_TIMEOUT),
        };
        let Ok(_permit) = permits.try_acquire() else {
            debug!(%remote, "join rejected: too many at once");
            return close(&connection, CloseCode::TooManyConnections, "too many join at once");
        };
        let mut joined = false;
        let (code, reason) = tokio::select! {
            result = timeout(time_max, serve_single_stream(&connection, enrolment, admission, remote)) => match result {
                Ok(Ok(is_enrolled)) => {
                    joined = is_enrolled;
                    (CloseCode::Bye, "done")
                }
                Ok(Err(error)) => {
                    debug!(%remote, %error, "join aborted");
                    (CloseCode::ProtocolError, "one stream, one call, and nothing else")
                }
                Err(_) => (CloseCode::NoHello, "the join took too long"),
            },
            () = inner.closing.cancelled() => return,
        };
        self.attempts.lock().finish(remote.ip(), now, joined);
        close(&connection, code, reason);
    }
}

fn close(connection: &Connection, code: CloseCode, reason: &str) {
    connection.close(VarInt::from(code), reason.as_bytes());
}

/// Serves the first stream, and returns whether the joiner was enrolled. A second stream or a datagram aborts the join.
async fn serve_single_stream(
    connection: &Connection,
    enrolment: Arc<dyn Enrolment>,
    admission: Result<(), Duration>,
    remote: SocketAddr,
) -> Result<bool, AbortReason> {
    let (send, recv) = tokio::select! {
        stream = connection.accept_bi() => stream?,
        packet = connection.read_datagram() => return Err(unexpected(packet)),
    };
    tokio::select! {
        // A joiner closes the connection after the response, which wakes all three branches. Success must win.
        biased;
        served = serve_stream(connection, send, recv, enrolment, admission, remote) => served,
        second = connection.accept_bi() => Err(unexpected(second)),
        packet = connection.read_datagram() => Err(unexpected(packet)),
    }
}

/// Converts an extra stream or datagram, or the error from waiting for one, into the reason to abort.
fn unexpected<T>(event: Result<T, quinn::ConnectionError>) -> AbortReason {
    event.map_or_else(AbortReason::from, |_| AbortReason::ExtraTraffic)
}

async fn serve_stream(
    connection: &Connection,
    mut send: SendStream,
    recv: RecvStream,
    enrolment: Arc<dyn Enrolment>,
    admission: Result<(), Duration>,
    remote: SocketAddr,
) -> Result<bool, AbortReason> {
    let limits = limits().without_answers();
    let frame = FrameReader::new(recv, limits, JOIN_TIME_MAX).next().await?.ok_or(AbortReason::NoRequest)?;
    let (id, response) = match decode_request(&frame) {
        Ok((id, call)) => match admission {
            Ok(()) => (Some(id), call.dispatch(connection, &*enrolment, remote).await),
            Err(wait) => (Some(id), Err(rate_limited(wait))),
        },
        Err((id, fault)) => (id, Err(fault)),
    };
    let joined = response.is_ok();
    write_frame(&mut send, encode_response(id, response)).await?;
    // Both fail only if the joiner has disconnected, which needs no handling.
    drop(send.finish());
    drop(send.stopped().await);
    Ok(joined)
}

/// A request of the join protocol.
#[derive(Debug, PartialEq, Eq)]
enum Call {
    Join(JoinParams),
    Renew(RenewExpiredParams),
}

impl Call {
    async fn dispatch(
        self,
        connection: &Connection,
        enrolment: &dyn Enrolment,
        remote: SocketAddr,
    ) -> Result<Enrolled, Fault> {
        let no_exporter =
            || Fault::new(FaultCode::Internal, "cannot export TLS keying material for the proof");
        match self {
            Self::Join(params) => {
                let exporter = exporter(connection, JOIN_EXPORTER_LABEL, &*params.token);
                enrolment.join(params, exporter.ok_or_else(no_exporter)?, remote).await
            }
            Self::Renew(params) => {
                let exporter = exporter(connection, RENEW_EXPORTER_LABEL, &[]);
                enrolment.renew_expired(params, exporter.ok_or_else(no_exporter)?, remote).await
            }
        }
    }

    fn csr(&self) -> &[u8] {
        match self {
            Self::Join(params) => &params.csr,
            Self::Renew(params) => &params.csr,
        }
    }
}

/// Decodes and validates the request. The error is the fault to respond with.
fn decode_request(frame: &Frame) -> Result<(RequestId, Call), (Option<RequestId>, Fault)> {
    let message = Message::decode(frame.kind, &frame.document)
        .map_err(|error| (None, Fault::new(error.fault_code(), error.to_string())))?;
    let Message::Request { id, method, params, .. } = message else {
        return Err((None, Fault::new(FaultCode::InvalidRequest, "expected a request")));
    };
    let reject = |code, text: String| Err((Some(id), Fault::new(code, text)));
    let call = match method {
        method::ENROL_JOIN => decode_part(params).map(Call::Join),
        method::ENROL_RENEW => decode_part(params).map(Call::Renew),
        _ => {
            let join = method::ENROL_JOIN;
            let renew = method::ENROL_RENEW;
            let text = format!("only {join} and {renew} can be called without a certificate");
            return reject(FaultCode::MethodNotFound, text);
        }
    };
    let call = call.map_err(|fault| (Some(id), fault))?;
    if call.csr().len() > CSR_BYTES_MAX {
        let text = format!("a certificate request has at most {CSR_BYTES_MAX} bytes");
        return reject(FaultCode::LimitExceeded, text);
    }
    Ok((id, call))
}

fn rate_limited(wait: Duration) -> Fault {
    let text = format!("too many join attempts from this address; try again in {} s", wait.as_secs() + 1);
    Fault::new(FaultCode::RateLimited, text)
        .retry_after_ms(u64::try_from(wait.as_millis()).unwrap_or(u64::MAX))
}

fn encode_response(id: Option<RequestId>, response: Result<Enrolled, Fault>) -> EncodedFrame {
    let fault = match (id, response) {
        (Some(id), Ok(enrolled)) => {
            let frame = EncodedFrame::response(id, &enrolled, None, PayloadBuilder::new());
            match oversize_fault(&frame, &limits()) {
                None => return frame,
                Some(fault) => fault,
            }
        }
        (_, Err(fault)) => fault,
        (None, Ok(_)) => unreachable!("only a request that could be read is answered"),
    };
    EncodedFrame::error(id, &fault, None)
}

#[cfg(test)]
mod tests {
    use lineside_wire::{CallContext, FRAME_HEAD_BYTES, FrameKind, Role};
    use serde_bytes::{ByteArray, ByteBuf};

    use super::*;

    const ID: RequestId = RequestId(1);

    fn params(csr_bytes: usize) -> JoinParams {
        JoinParams {
            token: ByteArray::new([1; 8]),
            role: Role::Node,
            name: "press".to_owned(),
            csr: ByteBuf::from(vec![0; csr_bytes]),
            proof: ByteArray::new([2; 32]),
        }
    }

    fn frame(kind: FrameKind, encoded: &EncodedFrame) -> Frame {
        let document = encoded.start.slice(FRAME_HEAD_BYTES..);
        Frame { kind, document, payload: bytes::Bytes::new(), is_payload_discarded: false }
    }

    fn request<P: serde::Serialize>(method: &str, params: &P) -> Frame {
        let encoded =
            EncodedFrame::request(ID, method, &CallContext::default(), params, PayloadBuilder::new());
        frame(FrameKind::Request, &encoded)
    }

    #[test]
    fn the_one_request_is_read_and_nothing_else() {
        assert_eq!(
            decode_request(&request(method::ENROL_JOIN, &params(300))),
            Ok((ID, Call::Join(params(300))))
        );
        let renewal = |csr_bytes: usize| RenewExpiredParams {
            certificate: ByteBuf::from([0x30, 3, 2, 1, 7]),
            csr: ByteBuf::from(vec![0; csr_bytes]),
            proof: ByteBuf::from([0x30, 0]),
        };
        let read_renewal = decode_request(&request(method::ENROL_RENEW, &renewal(300)));
        assert_eq!(read_renewal, Ok((ID, Call::Renew(renewal(300)))));
        let code =
            |frame: &Frame| decode_request(frame).map(|_| ()).map_err(|(_, fault)| fault.code).unwrap_err();
        assert_eq!(code(&request(method::HELLO, &params(1))), FaultCode::MethodNotFound);
        assert_eq!(code(&request(method::ENROL_JOIN, &"x")), FaultCode::InvalidParams);
        assert_eq!(code(&request(method::ENROL_JOIN, &params(CSR_BYTES_MAX + 1))), FaultCode::LimitExceeded);
        assert_eq!(
            code(&request(method::ENROL_RENEW, &renewal(CSR_BYTES_MAX + 1))),
            FaultCode::LimitExceeded
        );
        let notification = EncodedFrame::notification(method::ENROL_JOIN, &params(1));
        assert_eq!(code(&frame(FrameKind::Notification, &notification)), FaultCode::InvalidRequest);
    }

    #[test]
    fn a_request_of_the_largest_size_fits() {
        let encoded = EncodedFrame::request(
            ID,
            method::ENROL_JOIN,
            &CallContext::default(),
            &JoinParams { name: "x".repeat(64), ..params(CSR_BYTES_MAX) },
            PayloadBuilder::new(),
        );
        assert_eq!(oversize_fault(&encoded, &limits().without_answers()), None);
    }

    #[test]
    fn who_tries_too_often_is_told_when_to_come_again() {
        let fault = rate_limited(Duration::from_millis(12_300));
        assert_eq!((fault.code, fault.retry_after_ms), (FaultCode::RateLimited, Some(12_300)));
        assert!(fault.message.contains("13 s"), "{fault}");
    }
}
