//! Keeps a route's targets from passing an image that the model's own image check has not accepted.

use std::sync::Arc;

use bytes::Bytes;
use lineside_balancer::InferReply;
use lineside_wire::{
    Executed, Fault, FaultCode, PayloadBuilder, Verdict,
    doubt::Doubts,
    image_check::{CheckState, ImageLimits},
    summary::{PredictionView, VerdictWords},
};
use tokio::time::timeout_at;

use super::{
    Attempt, Target,
    escalation::{document, input},
};
use crate::worker_pool;

/// The image check of a request that the edge has not served.
pub(crate) struct StandInCheck {
    /// `None` once the image has passed.
    limits: Option<ImageLimits>,
    checks_crops: bool,
}

impl StandInCheck {
    pub(crate) fn new(limits: Option<ImageLimits>) -> Self {
        Self { limits, checks_crops: limits.is_some_and(|limits| limits.checks_crops) }
    }

    /// Checks the image in this process, before it is sent to a target.
    pub(crate) async fn before(
        &mut self,
        attempt: Attempt<'_>,
        payload: &PayloadBuilder,
    ) -> Result<(), Fault> {
        let Some(limits) = self.limits.take() else { return Ok(()) };
        let (cluster, image) = (Arc::clone(&attempt.dispatcher.cluster), input(payload));
        // Always in the pool: a small file can hold a large image.
        let measured = worker_pool::run(usize::MAX, move || cluster.measure_image(&image));
        let late =
            |_| Fault::new(FaultCode::DeadlineExceeded, "the request timed out before its image was checked");
        let measures = timeout_at(attempt.deadline, measured).await.map_err(late)??;
        limits.check(measures).failure().map_or(Ok(()), Err)
    }

    /// Rejects a target's pass where a check of crops is missing.
    pub(crate) async fn after(
        &self,
        attempt: Attempt<'_>,
        target: &Target,
        reply: &InferReply,
    ) -> Result<(), Fault> {
        if !self.checks_crops {
            return Ok(());
        }
        let (document, models) = (
            document(reply),
            attempt.routing.models_for(&*attempt.dispatcher.cluster, attempt.route.model.as_str()),
        );
        let (name, version) = (attempt.route.model.clone(), reply.result.version);
        let may_pass = worker_pool::run(document.len(), move || {
            let Ok(whole) = PredictionView::parse(&document) else { return true };
            let (words, mut may_pass) = (VerdictWords::of(&models, name.as_str(), version), false);
            whole.each_part(&document, &mut |part, _| {
                may_pass |= !matches!(part.verdict(words, false), Verdict::Nok | Verdict::None);
            });
            may_pass
        });
        if !may_pass.await {
            return Ok(());
        }
        let text = format!(
            "{} passes the part, but that does not count: the pipeline {} checks the images of crops, and could not run here",
            target.name, attempt.route.model
        );
        Err(Fault { executed: Executed::Yes, ..Fault::new(FaultCode::InferenceFailed, text) })
    }
}

/// Whether a prediction reports that its image has failed the check.
pub(super) async fn has_failed(prediction: Bytes) -> bool {
    worker_pool::run(prediction.len(), move || {
        let Doubts { image_check, .. } = serde_json::from_slice(&prediction).unwrap_or_default();
        image_check.is_some_and(|report| report.state == CheckState::Failed)
    })
    .await
}
