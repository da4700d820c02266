//! The context that a handler gets with an HTTP request: headers, body, caller and timeout.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures_util::TryFutureExt as _;
use http::{HeaderValue, Uri, request::Parts};
use hyper::body::Body as _;
use lineside_balancer::HeadStart;
use lineside_wire::{CallContext, Fault, ModelInfo};
use tokio::time::Instant;

use crate::{
    admission::{
        auth::{Caller, Origin, Permission},
        capacity::Permit,
        egress::mark,
        limit::{Allowances, Cost},
    },
    cluster::Cluster,
    endpoints::Target,
    errors::{Rejection, shown_name},
    gateway::{Gateway, described_after, shared::Shared},
    inference::{
        Due, Envelope, IgnoredFields, Inference, Preview, Requester,
        streaming::{Forwarder, STREAMED_BYTES_MIN},
    },
    json::encoding,
    routing::escalation::Escalation,
    transport::{
        body::{self, BodyLimits, BodyObserver, Collected, InBody, Reservation},
        compression, headers,
        shared_memory::Access,
        upload::{Upload, UploadTimes},
    },
};

/// The request state that handlers fill in, and the router needs for the response.
pub struct RequestState {
    pub id: HeaderValue,
    pub arrived: Instant,
    /// The model in the request's path or body.
    pub model: OnceLock<String>,
    /// How long the request has waited for its model's first load, before it could be read.
    pub load_time: OnceLock<Duration>,
    /// The remaining quotas of the limits that the request was charged to.
    pub left: Allowances,
    /// Whether the next request on the connection can be read.
    pub body_read: bool,
    /// Whether reading the body failed, so that the start of the next request is unknown.
    pub broken: bool,
    /// Whether the body forbids upstreams.
    pub is_local_only: bool,
    /// The fields and query parameters that have no effect.
    pub ignored: IgnoredFields,
}

/// An authenticated request. Handlers read its body, call a service, and return a response.
pub struct RequestContext<'a> {
    pub gateway: &'a Arc<Gateway>,
    pub state: &'a mut RequestState,
    pub head: &'a mut Parts,
    pub body: &'a mut InBody,
    /// The remote end of the connection.
    pub origin: &'a Origin,
    pub caller: &'a Caller,
    /// The timeout that the headers name.
    pub timeout: Option<Duration>,
    /// Set when a job runs: the longest time that it may take.
    pub job_timeout: Option<Duration>,
    /// Whether the model in the path has been charged.
    pub is_model_paid: bool,
}

impl<'a> RequestContext<'a> {
    pub fn cluster(&self) -> &dyn Cluster {
        &*self.gateway.cluster
    }

    /// Returns a model list in which `target` is fully described.
    pub async fn described(&self, target: &Target<'_>) -> Arc<[ModelInfo]> {
        let model = (&*target.model, target.version.as_deref());
        described_after(self.gateway, model, self.deadline(None), Some(&self.state.load_time)).await
    }

    pub fn shared(&self) -> &Arc<Shared> {
        &self.gateway.shared
    }

    /// When the request's head arrived.
    pub fn arrived(&self) -> Instant {
        self.state.arrived
    }

    /// Returns the request's deadline. `timeout` is the one in its body.
    pub fn deadline(&self, timeout: Option<Duration>) -> Instant {
        let envelope =
            Envelope { requester: self.requester(), ..Envelope::new(self.state.arrived, self.timeout) };
        let deadline = envelope.deadline(&self.gateway.shared, timeout);
        let upload = self.head.extensions.get::<UploadTimes>().filter(|_| timeout.is_none());
        upload.map_or(deadline, |upload| deadline + upload.extension)
    }

    /// How long the body took to arrive, once it has been read.
    pub fn upload(&self) -> UploadTimes {
        self.head.extensions.get().copied().unwrap_or_default()
    }

    /// Returns the inference service for this request.
    ///
    /// # Errors
    /// The affinity or the part number in the headers is invalid.
    pub fn inference(&mut self) -> Result<Inference<'_>, Rejection> {
        let envelope = self.envelope()?;
        Ok(Inference::new(self.gateway, self.caller, envelope)
            .after_upload(self.upload())
            .over_http(self.state))
    }

    /// Like [`Self::inference`], but also frees the headers. They are slices of a read buffer, which a waiting request
    /// need not hold.
    ///
    /// # Errors
    /// As [`Self::inference`].
    pub fn into_inference(self) -> Result<Inference<'a>, Rejection> {
        let envelope = self.envelope()?;
        self.head.headers.clear();
        self.head.uri = Uri::default();
        Ok(Inference::new(self.gateway, self.caller, envelope)
            .after_upload(self.upload())
            .over_http(self.state))
    }

    fn requester(&self) -> Requester {
        self.job_timeout.map_or(Requester::Client, |timeout| Requester::Job {
            timeout,
            escalation: Escalation::of(&self.head.headers).map(Box::new),
        })
    }

    fn envelope(&self) -> Result<Envelope, Rejection> {
        let (traceparent, affinity) =
            (headers::traceparent(&self.head.headers), headers::affinity(&self.head.headers)?);
        Ok(Envelope {
            context: CallContext {
                traceparent,
                affinity,
                priority: headers::priority(&self.head.headers),
                ..CallContext::default()
            },
            requester: self.requester(),
            due: Due { model: !self.is_model_paid, ..Due::USUAL },
            is_local_only: self.state.is_local_only,
            part: headers::part(&self.head.headers)?,

            ..Envelope::new(self.state.arrived, self.timeout)
        })
    }

    /// Reads and decompresses the body, unless the gateway is full, and charges its bytes.
    pub fn body(&mut self) -> impl Future<Output = Result<(Bytes, Reservation), Rejection>> {
        self.collect_observed(None).map_ok(|(body, reservation)| (body.into_bytes(), reservation))
    }

    /// Returns the body's length, if it is known and worth streaming to a node.
    #[inline]
    pub fn streamable_length(&self) -> Option<usize> {
        let length = usize::try_from(self.body.size_hint().exact()?).ok()?;
        (length >= STREAMED_BYTES_MIN && self.job_timeout.is_none()).then_some(length)
    }

    /// Like [`Self::body`], but forwards the payload to a node meanwhile. `preview` gets the body's first
    /// `head_bytes`. The result goes to [`Inference::set_head_start`].
    ///
    /// # Errors
    /// The gateway is full, or the body is too large, too slow or incomplete. A head start never fails a request.
    pub async fn stream_body(
        &mut self,
        head_bytes: usize,
        preview: impl FnOnce(&Inference<'_>, &[u8]) -> Option<Preview> + Send,
    ) -> Result<(Collected, Reservation, Option<Box<HeadStart>>), Rejection> {
        let mut forwarder = self.streamable_length().and_then(|length| {
            let inference = Inference::new(self.gateway, self.caller, self.envelope().ok()?);
            Some(Forwarder::new(inference, head_bytes, length, Box::new(preview)))
        });
        let (body, reservation) =
            self.collect_observed(forwarder.as_mut().map(|forwarder| forwarder as _)).await?;
        Ok((body, reservation, forwarder.and_then(Forwarder::into_head_start)))
    }

    async fn collect_observed(
        &mut self,
        observer: Option<&mut dyn BodyObserver>,
    ) -> Result<(Collected, Reservation), Rejection> {
        let content_encoding = compression::of_request(&self.head.headers)?;
        self.gateway.shared.capacity.has_room_for(self.caller.charged, || self.live_model())?;
        let config = self.gateway.shared.config();
        let limits = BodyLimits {
            bytes_max: config.body_bytes_max,
            idle_max: config.body_idle_max,
            deadline: self.deadline(None),
            is_named: self.timeout.is_some(),
        };
        let mut upload = Upload::of_request(&config, self.timeout.or(self.job_timeout), self.state.arrived);
        drop(config);
        let budget = &self.gateway.shared.bodies;
        let collected = match content_encoding {
            None => {
                body::collect_observed(
                    self.body,
                    limits,
                    &mut upload,
                    budget,
                    headers::tensors_at(&self.head.headers),
                    observer,
                )
                .await
            }
            Some(encoding) => {
                Box::pin(compression::collect(self.body, encoding, limits, &mut upload, budget))
                    .await
                    .map(|(bytes, reservation)| (bytes.into(), reservation))
            }
        };
        // A body in one piece has taken no time, and its request is spared the allocation.
        if !upload.times().duration.is_zero() {
            self.head.extensions.insert(upload.times());
        }
        (self.state.body_read, self.state.broken) = (collected.is_ok(), collected.is_err());
        let (bytes, reservation) = collected?;
        let json_length = headers::json_length(&self.head.headers, bytes.length()).ok().flatten();
        self.state.is_local_only = mark::in_body(&bytes.as_slice()[..json_length.unwrap_or(bytes.length())]);
        let cost = Cost::of_bytes(bytes.length() as u64);
        self.gateway.shared.charge(&*self.gateway.cluster, self.caller, cost, &mut self.state.left)?;
        Ok((bytes, reservation))
    }

    /// Like [`Self::body`], for a body that is only JSON, which is converted to UTF-8.
    pub async fn json(&mut self) -> Result<(Bytes, Reservation), Rejection> {
        let (bytes, mut reservation) = self.body().await?;
        Ok((encoding::utf8(bytes, &mut reservation)?, reservation))
    }

    /// Keeps the request in the cluster if an earlier turn of its conversation `was_local_only`. Returns whether it is
    /// local-only now, for whatever reason. Call it after the body is read, and before [`Self::inference`].
    pub fn inherit_local_only(&mut self, was_local_only: bool) -> bool {
        self.state.is_local_only |= was_local_only;
        self.state.is_local_only || self.caller.egress().is_local_only
    }

    /// Takes a permit for this request.
    ///
    /// # Errors
    /// No permit is available.
    pub fn enter(&self) -> Result<Permit, Fault> {
        self.gateway.shared.capacity.enter_for(self.caller.charged, || self.live_model())
    }

    /// The model that the path names, unless the request is a job.
    fn live_model(&self) -> Option<&str> {
        self.state.model.get().filter(|_| self.job_timeout.is_none()).map(String::as_str)
    }

    /// Checks that the caller has `permission` for `model`.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`.
    pub fn may(&self, permission: Permission, model: Option<&str>) -> Result<(), Fault> {
        if let Some(model) = model {
            let _already_set = self.state.model.set(shown_name(model));
        }
        self.gateway.shared.auth.may(self.caller, permission, model)
    }

    /// Returns the request's access to shared memory.
    pub fn shared_memory(&self) -> Access {
        // A job runs later, and appears to come from this machine wherever its client is.
        if self.job_timeout.is_some() {
            return Err("shared memory is not supported in jobs: send the tensor with the request");
        }
        self.gateway.shared.shared_memory(self.origin.address, &self.head.headers)
    }
}
