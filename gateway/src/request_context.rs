//! One request on its way to a handler: head, body, caller, time.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::request::Parts;
use hyper::body::Incoming;
use lineside_wire::{CallContext, Fault, ModelInfo};
use tokio::time::Instant;

use crate::{
    Cluster,
    auth::{Caller, Cost, Origin, Permission},
    body::{self, BodyLimits, Reserved},
    codec, describe,
    errors::{Refusal, shown_name},
    gateway::{Gateway, RequestState},
    head,
    jobs::Acting,
    limit::TooSoon,
    route::Target,
    shared::{Place, Shared, shorter},
    shared_memory::Access,
    text,
};

/// A request that was let in. Handlers read its body, run what it asks for, and give an answer.
pub(crate) struct RequestContext<'a, 'v> {
    pub(crate) gateway: &'a Arc<Gateway>,
    pub(crate) state: &'a mut RequestState<'v>,
    pub(crate) head: Parts,
    pub(crate) body: &'a mut Incoming,
    /// Where its connection comes from.
    pub(crate) origin: &'a Origin,
    pub(crate) caller: Caller,
    /// The time that the head names.
    pub(crate) timeout: Option<Duration>,
}

impl RequestContext<'_, '_> {
    pub(crate) fn cluster(&self) -> &dyn Cluster {
        &*self.gateway.cluster
    }

    /// The models of the cluster, of which this one has its whole description.
    pub(crate) async fn described(&self, target: &Target<'_>) -> Arc<[ModelInfo]> {
        describe::models(self.cluster(), &target.model, target.version.as_deref(), self.deadline(None)).await
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.gateway.shared
    }

    /// When the request's head was there.
    pub(crate) fn arrived(&self) -> Instant {
        self.state.arrived
    }

    /// When it must be answered, where its body names `timeout` too.
    pub(crate) fn deadline(&self, timeout: Option<Duration>) -> Instant {
        // A job may take longer than anybody waits for an answer.
        if let Some(time) = self.head.extensions.get::<Acting>().and_then(|acting| acting.time) {
            return self.state.arrived + timeout.map_or(time, |timeout| timeout.min(time));
        }
        self.gateway.shared.deadline(self.state.arrived, shorter(self.timeout, timeout))
    }

    /// What the head says for the calls of this request.
    ///
    /// # Errors
    /// Its affinity is none.
    pub(crate) fn context(&self) -> Result<CallContext, Refusal> {
        let traceparent = head::traceparent(&self.head.headers);
        let affinity = self.affinity(None)?;
        Ok(CallContext { traceparent, affinity, ..CallContext::default() })
    }

    /// Which key draws the request to one node: its body's own, else its head's, else its client where that is set.
    ///
    /// # Errors
    /// The head's is none.
    pub(crate) fn affinity(&self, own: Option<String>) -> Result<Option<String>, Refusal> {
        let of_head = head::affinity(&self.head.headers)?;
        Ok(self.shared().affinity(&self.caller, own.or(of_head)))
    }

    /// Reads the body, unless the gateway is full anyway, and charges its bytes. Compressed ones are unpacked.
    pub(crate) async fn body(&mut self) -> Result<(Bytes, Reserved), Refusal> {
        let packed = codec::of_request(&self.head.headers)?;
        self.gateway.shared.has_room(self.caller.charged)?;
        let config = self.gateway.shared.config();
        let limits = BodyLimits {
            bytes_max: config.body_bytes_max,
            idle_max: config.body_idle_max,
            deadline: self.deadline(None),
            is_named: self.timeout.is_some(),
        };
        drop(config);
        let room = &self.gateway.shared.bodies;
        let collected = match packed {
            None => body::collect(self.body, limits, room, head::tensors_at(&self.head.headers)).await,
            Some(encoding) => Box::pin(codec::collect(self.body, encoding, limits, room)).await,
        };
        (self.state.body_read, self.state.broken) = (collected.is_ok(), collected.is_err());
        let (bytes, room) = collected?;
        let cost = Cost { calls: 0, bytes: bytes.len() as u64, model: None };
        self.gateway.charge(self.state, &self.caller, cost)?;
        Ok((bytes, room))
    }

    /// The same of a body that is JSON and nothing else, whichever encoding it came in.
    pub(crate) async fn json(&mut self) -> Result<(Bytes, Reserved), Refusal> {
        let (bytes, mut room) = self.body().await?;
        Ok((text::utf8(bytes, &mut room)?, room))
    }

    /// A place among the requests that are worked on.
    ///
    /// # Errors
    /// There is none.
    pub(crate) fn enter(&self) -> Result<Place<'_>, Fault> {
        self.gateway.shared.enter(self.caller.charged)
    }

    /// Whether the caller may do this.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`.
    pub(crate) fn may(&self, permission: Permission, model: Option<&str>) -> Result<(), Fault> {
        if let Some(model) = model {
            let _the_first_stays = self.state.model.set(shown_name(model));
        }
        self.gateway.shared.may(&self.caller, permission, model)
    }

    /// What the request may take of shared memory.
    pub(crate) fn shared_memory(&self) -> Access {
        // It runs later, and from this machine, wherever it came from.
        if self.head.extensions.get::<Acting>().is_some() {
            return Err("shared memory is not supported in jobs: send the tensor with the request");
        }
        self.gateway.shared.shared_memory(self.origin.address, &self.head.headers)
    }

    /// Charges more of the caller, after the one call that every request pays at the gateway.
    ///
    /// # Errors
    /// `RATE_LIMITED`, with the limit that it met.
    pub(crate) fn charge(&mut self, cost: Cost<'_>) -> Result<(), TooSoon> {
        self.gateway.charge(self.state, &self.caller, cost)
    }
}
