//! Several texts of one request, each begun in its turn.
//!
//! A node writes a few texts at once. One that waited there for the others would have used up the time for its first token.

use std::{sync::Arc, time::Duration};

use http::StatusCode;
use lineside_gateway_core::{
    errors::Rejection,
    inference::{Generation, GenerationRequest, Generations},
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep},
};

/// How long a text waits that others are before, once its request has an answer in part.
const LATER_MAX: Duration = Duration::from_secs(120);

/// When such a text is tried again, where nobody says when there may be room.
const AGAIN: Duration = Duration::from_secs(1);

/// What all texts of a request have together.
pub(super) struct Turns {
    generations: Generations,
    free: Arc<Semaphore>,
}

/// A text that has begun. The next one begins when this is dropped.
pub(super) struct StartedGeneration {
    pub(super) text: Generation,
    pub(super) turn: OwnedSemaphorePermit,
}

impl Turns {
    /// Lets so many run at once.
    pub(super) fn new(generations: Generations, at_once: usize) -> Arc<Self> {
        Arc::new(Self { generations, free: Arc::new(Semaphore::new(at_once)) })
    }

    /// As [`Self::begin`], behind others of the same request: what is full is waited for, so that theirs are not lost.
    pub(super) async fn begin_later(
        self: Arc<Self>,
        request: GenerationRequest,
    ) -> Result<StartedGeneration, Rejection> {
        let mut until = None;
        loop {
            let rejection = match Arc::clone(&self).begin(request.another(0)).await {
                Ok(begun) => return Ok(begun),
                Err(rejection) => rejection,
            };
            let may_pass = matches!(
                rejection.status,
                StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS | StatusCode::GATEWAY_TIMEOUT
            );
            if !may_pass || *until.get_or_insert_with(|| Instant::now() + LATER_MAX) <= Instant::now() {
                return Err(rejection);
            }
            sleep(rejection.retry_after.unwrap_or(AGAIN)).await;
        }
    }

    /// Waits for its turn, and then for the first token.
    pub(super) async fn begin(
        self: Arc<Self>,
        request: GenerationRequest,
    ) -> Result<StartedGeneration, Rejection> {
        let turn = Arc::clone(&self.free).acquire_owned().await.expect("nobody closes it");
        let text = self.generations.start(request).await?;
        Ok(StartedGeneration { text, turn })
    }
}
