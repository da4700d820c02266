//! `predict`, `embed` and `rerank` as JSON-RPC. Their results are the bodies of the HTTP routes.

use bytes::Bytes;
use lineside_gateway_api::{openai::EmbeddingsRequest, predict::PredictRequest, rerank::RerankRequest};
use lineside_gateway_core::{
    endpoints::RerankApi,
    errors::invalid,
    inference::{TaskBody, TaskRoute},
    request_log::LoggedRequest,
    worker_pool,
};

use super::json::{Extra, RpcContext};
use crate::jsonrpc::{Call, Outcome, by_name, params};

impl RpcContext<'_> {
    pub(super) async fn task(&self, route: TaskRoute, call: &Call, logged: &mut LoggedRequest) -> Outcome {
        by_name(call.params.as_deref())?;
        let json = call.params.clone().unwrap_or(Bytes::from_static(b"{}"));
        // The pool keeps the params if the call is cancelled.
        let reservation = self.shard.shared.bodies.reserve(json.len())?;
        let inference = |extra: Extra, logged: &mut LoggedRequest| {
            if extra.stream {
                return Err(invalid(
                    "params: this method has one result, which is not streamed: leave stream out",
                ));
            }
            Ok(self.inference(call, logged, &extra))
        };
        let read_extra = |json: Bytes| worker_pool::run(json.len(), move || params::<Extra>(Some(&json)));
        let outcome = match route {
            TaskRoute::Predict => {
                let ((extra, request), reservation) = PredictRequest::decode(json, reservation).await?;
                let inference = inference(extra, logged)?;
                self.ignore(&request.ignored);
                logged.is_for(&request.model);
                request.run(inference, reservation).await
            }
            TaskRoute::Embed => {
                let inference = inference(read_extra(json.clone()).await?, logged)?;
                let (request, reservation) = EmbeddingsRequest::decode(json, reservation).await?;
                self.ignore(request.ignored());
                logged.is_for(&request.model);
                request.run(inference, reservation).await
            }
            TaskRoute::Rerank => {
                let inference = inference(read_extra(json.clone()).await?, logged)?;
                let (mut request, reservation) =
                    RerankRequest::decode(json, reservation, RerankApi::CohereV2).await?;
                self.ignore(&request.ignored);
                let model = request.model.take().map_or_else(|| inference.only_reranker(), Ok)?;
                logged.is_for(&model);
                request.run(inference, reservation, &model, self.id.clone()).await
            }
        };
        let TaskBody { bytes, room: reservation, flight } =
            outcome.map_err(|error| self.failed(logged, error))?;
        self.record(logged, flight);
        self.hold(bytes, reservation)
    }
}
