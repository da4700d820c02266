//! The Open Inference Protocol over gRPC, plus the health and reflection services.
//!
//! ```text
//!         call_state       body           codec         service, stream    Cluster
//! call ─► auth, timeout ─► body limits ─► size check ─► message to call ─► least busy node
//!      ◄──── status: fault to gRPC status ◄──────────── reply to message ◄──
//! ```
//!
//! A call has the same limits as any request: rate, concurrency, memory budget and deadline. Raw tensors are not
//! copied: they are slices of the request message or of the node's reply.

mod body;
mod codec;
#[allow(
    clippy::all,
    clippy::needless_pass_by_value,
    clippy::semicolon_if_nothing_returned,
    clippy::uninlined_format_args,
    dead_code,
    missing_docs,
    unreachable_pub,
    reason = "made by `just grpc-code`, by rules of its own"
)]
#[rustfmt::skip]
mod generated;
mod call_state;
mod generation;
mod health;
mod models;
mod reflection;
mod request;
mod service;
mod status;
mod stream;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::{HeaderMap, Request, Response, StatusCode, Version, header};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use lineside_gateway_core::{
    admission::auth::Origin,
    errors::Rejection,
    gateway::Gateway,
    transport::{body::OutBody, explain, headers, upload::Upload},
};
use lineside_wire::{Fault, FaultCode};
use tokio::time::Instant;
use tonic::{Status, codec::CompressionEncoding, codegen::Service as _};
use tonic_health::pb::health_server::HealthServer;
use tracing::Instrument as _;

use self::{
    body::{Bounds, CallRecord, CountedBody, WatchedBody},
    call_state::{Admission, CallState},
    generated::inference::grpc_inference_service_server::{GrpcInferenceServiceServer, SERVICE_NAME},
    health::HealthService,
    service::Inference,
};
#[doc(hidden)]
pub use generated::inference as messages;

/// The name of the Open Inference Protocol's service.
const INFERENCE: &str = SERVICE_NAME;

/// The maximum message size for methods without tensors, which is ample for their names and flags.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// The maximum number of messages in a reflection call, which is more than any tool sends.
const REFLECTIONS_MAX: u64 = 1_024;

/// Returns whether a request has a gRPC content type, whatever its path.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|media| media.as_bytes().starts_with(b"application/grpc"))
}

/// Serves one unary or bidirectional streaming gRPC call.
///
/// Dropping the future or the response body cancels the call's work in the cluster.
pub fn answer<'a>(
    gateway: &'a Arc<Gateway>,
    origin: &'a Origin,
    mut request: Request<Incoming>,
) -> BoxFuture<'a, Response<OutBody>> {
    Box::pin(async move {
        let arrived = Instant::now();
        let mut record = CallRecord::new(&gateway.shared, arrived);
        let (id, replaced_id) = headers::request_ids(request.headers());
        request.headers_mut().insert(headers::REQUEST_ID, id.clone());
        if request.version() != Version::HTTP_2 {
            let text = "gRPC needs HTTP/2: use prior knowledge (h2c), or ALPN over TLS";
            let rejection =
                Rejection::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "UNSUPPORTED_MEDIA_TYPE", text);
            record.count(rejection.status.as_u16());
            return rejection.into_last_response(id);
        }
        let explain = explain::is_asked(request.headers(), request.uri());
        let span = tracing::debug_span!("grpc", ?id, path = request.uri().path());
        let method = Method::from_path(request.uri().path());
        let state = CallState::admit(
            gateway,
            origin,
            request.headers(),
            method.admission(),
            replaced_id,
            &mut record,
        )
        .map(Arc::new);
        record.stream = state.as_ref().ok().filter(|_| method == Method::Stream).cloned();
        let serving = async {
            match &state {
                Ok(state) => Box::pin(method.serve(state, request)).await,
                Err(status) => status.clone().into_http(),
            }
        };
        let mut response = serving.instrument(span.clone()).await;
        let headers = response.headers_mut();
        // A rejected call has a trailers-only response: the status is in the headers, and there is no body.
        if headers.contains_key(Status::GRPC_STATUS) {
            let outcome = status::outcome_of(headers);
            record.end(&outcome);
            let code = outcome.status;
            let reason = headers.get(Status::GRPC_MESSAGE);
            span.in_scope(|| tracing::debug!(code, ?reason, "a call was rejected"));
        }
        if explain {
            let flight = state.as_ref().ok().and_then(|state| state.flight());
            let upload = state.as_ref().map(|state| state.call_memory.upload().duration).unwrap_or_default();
            explain::write(headers, id.to_str().unwrap_or_default(), flight, upload, arrived.elapsed());
        }
        headers.insert(headers::REQUEST_ID, id);
        let call_memory = state.ok().map(|state| Arc::clone(&state.call_memory));
        response.map(|body| OutBody::Stream(CountedBody::new(body, record, call_memory).boxed_unsync()))
    })
}

/// The method of a path. Methods with the same limits share a variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    /// `ModelInfer`.
    Infer,
    /// `ModelStreamInfer`.
    Stream,
    /// `ServerLive`, `ServerReady`.
    Server,
    /// `ModelReady`.
    ModelReady,
    /// Every other method of the protocol's service.
    Other,
    /// `grpc.health.v1.Health`.
    Health,
    Reflection(reflection::Version),
    /// An unknown service.
    Unknown,
}

impl Method {
    fn from_path(path: &str) -> Self {
        match path.strip_prefix('/').and_then(|path| path.split_once('/')) {
            Some((INFERENCE, "ModelInfer")) => Self::Infer,
            Some((INFERENCE, "ModelStreamInfer")) => Self::Stream,
            Some((INFERENCE, "ServerLive" | "ServerReady")) => Self::Server,
            Some((INFERENCE, "ModelReady")) => Self::ModelReady,
            Some((INFERENCE, _)) => Self::Other,
            Some(("grpc.health.v1.Health", _)) => Self::Health,
            Some(("grpc.reflection.v1.ServerReflection", _)) => Self::Reflection(reflection::Version::V1),
            Some(("grpc.reflection.v1alpha.ServerReflection", _)) => {
                Self::Reflection(reflection::Version::V1Alpha)
            }
            _ => Self::Unknown,
        }
    }

    const fn admission(self) -> Admission {
        match self {
            Self::Server | Self::Health => Admission::Exempt,
            Self::ModelReady => Admission::Probe,
            Self::Infer | Self::Stream | Self::Other | Self::Reflection(_) | Self::Unknown => {
                Admission::Charged
            }
        }
    }

    fn bounds(self, state: &CallState) -> Bounds {
        let config = state.shared().config();
        let unary = Bounds {
            message_bytes_max: SMALL_BYTES_MAX,
            messages_max: 1,
            pause_max: config.body_idle_max,
            between_max: config.body_idle_max,
            deadline: Some(state.deadline()),
        };
        match self {
            Self::Infer => Bounds { message_bytes_max: config.body_bytes_max, ..unary },
            Self::Stream => Bounds {
                message_bytes_max: config.body_bytes_max,
                messages_max: u64::MAX,
                between_max: stream::IDLE_TIMEOUT,
                deadline: None,
                ..unary
            },
            Self::Reflection(_) => Bounds { messages_max: REFLECTIONS_MAX, deadline: None, ..unary },
            Self::Server | Self::ModelReady | Self::Other | Self::Health | Self::Unknown => unary,
        }
    }

    async fn serve(self, state: &Arc<CallState>, request: Request<Incoming>) -> Response<tonic::body::Body> {
        if self == Self::Infer
            && let Err(fault) = state.shared().capacity.has_room(state.client())
        {
            return status::of_fault(fault).into_http();
        }
        if self == Self::Infer {
            state.call_memory.track_upload(Upload::of_request(
                &state.shared().config(),
                state.timeout,
                state.arrived,
            ));
        }
        let bounds = self.bounds(state);
        let request = request.map(|body| WatchedBody::new(body, Arc::clone(&state.call_memory), bounds));
        let result = match self {
            Self::Infer | Self::Stream | Self::Server | Self::ModelReady | Self::Other => {
                let compression = state.compression.filter(|_| state.shared().config().compression);
                let service = Inference(Arc::clone(state));
                let mut server = GrpcInferenceServiceServer::new(service)
                    .max_decoding_message_size(bounds.message_bytes_max)
                    .accept_compressed(CompressionEncoding::Gzip)
                    .accept_compressed(CompressionEncoding::Deflate);
                if let Some(compression) = compression {
                    server = server.send_compressed(compression);
                }
                server.call(request).await
            }
            Self::Health => {
                let mut server = HealthServer::new(HealthService(Arc::clone(&state.gateway)))
                    .max_decoding_message_size(bounds.message_bytes_max);
                server.call(request).await
            }
            Self::Reflection(version) => {
                return reflection::serve(version, request.map(tonic::body::Body::new)).await;
            }
            Self::Unknown => {
                let text = "unknown service; reflection lists the available services";
                return status::of_fault(Fault::new(FaultCode::MethodNotFound, text)).into_http();
            }
        };
        match result {
            Ok(response) => response,
            Err(never) => match never {},
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_types::FileDescriptorSet;

    use super::*;

    const SOURCE: &[u8] = include_bytes!("../proto/open_inference.proto");

    #[test]
    fn the_committed_code_is_that_of_the_committed_text() {
        let fingerprint = lineside_wire::fnv1a(SOURCE);
        assert_eq!(fingerprint, generated::SOURCE_FINGERPRINT, "run `just grpc-code`");
    }

    #[test]
    fn every_method_of_the_service_has_a_path_that_is_known() {
        let set = FileDescriptorSet::decode(reflection::DESCRIPTORS).expect("descriptors");
        let service = &set.file[0].service[0];
        assert_eq!(format!("{}.{}", set.file[0].package(), service.name()), INFERENCE);
        for method in &service.method {
            let parsed = Method::from_path(&format!("/{INFERENCE}/{}", method.name()));
            assert_ne!(parsed, Method::Unknown);
            assert_eq!(parsed == Method::Stream, method.client_streaming(), "{}", method.name());
        }
        for unknown in ["/", "", "/inference.GRPCInferenceService", "/v2/models/add/infer", "//"] {
            assert_eq!(Method::from_path(unknown), Method::Unknown, "{unknown:?}");
        }
    }
}
