//! Several texts of one request, each begun in its turn.
//!
//! A node writes a few texts at once. One that waited there for the others would have used up the time for its first token.

use std::{sync::Arc, time::Duration};

use http::StatusCode;
use lineside_wire::CallContext;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep},
};

use crate::{
    errors::Refusal,
    gateway::Gateway,
    generation::{RunningText, TextRequest},
    limit::ClientKey,
    request_context::RequestContext,
};

/// How long a text waits that others are before, once its request has an answer in part.
const LATER_MAX: Duration = Duration::from_secs(120);

/// When such a text is tried again, where nobody says when there may be room.
const AGAIN: Duration = Duration::from_secs(1);

/// What all texts of a request have together.
pub(super) struct Turns {
    gateway: Arc<Gateway>,
    charged: ClientKey,
    timeout: Option<Duration>,
    context: CallContext,
    free: Arc<Semaphore>,
}

/// A text that has begun. The next one begins when this is dropped.
pub(super) struct Begun {
    pub(super) text: RunningText,
    pub(super) turn: OwnedSemaphorePermit,
}

impl Turns {
    /// Lets so many run at once.
    ///
    /// # Errors
    /// The head of the request is wrong.
    pub(super) fn new(ctx: &RequestContext<'_, '_>, at_once: usize) -> Result<Arc<Self>, Refusal> {
        Ok(Arc::new(Self {
            gateway: Arc::clone(ctx.gateway),
            charged: ctx.caller.charged,
            timeout: ctx.timeout,
            context: ctx.context()?,
            free: Arc::new(Semaphore::new(at_once)),
        }))
    }

    /// As [`Self::begin`], behind others of the same request: what is full is waited for, so that theirs are not lost.
    pub(super) async fn begin_later(self: Arc<Self>, request: TextRequest) -> Result<Begun, Refusal> {
        let mut until = None;
        loop {
            let refusal = match Arc::clone(&self).begin(request.another(0)).await {
                Ok(begun) => return Ok(begun),
                Err(refusal) => refusal,
            };
            let may_pass = matches!(
                refusal.status,
                StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS | StatusCode::GATEWAY_TIMEOUT
            );
            if !may_pass || *until.get_or_insert_with(|| Instant::now() + LATER_MAX) <= Instant::now() {
                return Err(refusal);
            }
            sleep(refusal.retry_after.unwrap_or(AGAIN)).await;
        }
    }

    /// Waits for its turn, and then for the first token.
    pub(super) async fn begin(self: Arc<Self>, request: TextRequest) -> Result<Begun, Refusal> {
        let turn = Arc::clone(&self.free).acquire_owned().await.expect("nobody closes it");
        let Gateway { shared, cluster, .. } = &*self.gateway;
        let place = Some(shared.enter_held(self.charged)?);
        let text = shared.generate(&**cluster, place, request, self.timeout, self.context.clone()).await;
        let text = text.map_err(|(error, fault)| Refusal::from_call(&error, fault))?;
        Ok(Begun { text, turn })
    }
}
