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
use serde_json::value::RawValue;

use super::json::{Extra, RpcContext, encoding_fault};
use crate::jsonrpc::{Call, Outcome, by_name};

impl RpcContext<'_> {
    pub(super) async fn task(
        &self,
        route: TaskRoute,
        call: &Call<'_>,
        logged: &mut LoggedRequest,
    ) -> Outcome {
        let params = by_name(call.params)?;
        // The worker owns what it reads. Copying takes a hundredth of the time that parsing does.
        let reservation = self.shard.shared.bodies.reserve(params.len())?;
        let params = params.to_owned();
        let (extra, json, reservation) =
            worker_pool::run(params.len(), move || (Extra::read(&params), Bytes::from(params), reservation))
                .await;
        let extra = extra?;
        if extra.stream {
            return Err(invalid(
                "params: this method has one result, which is not streamed: leave stream out",
            ));
        }
        let inference = self.inference(call, logged, &extra);
        let outcome = match route {
            TaskRoute::Predict => {
                let (request, reservation) = PredictRequest::decode(json, reservation).await?;
                self.ignore(&request.ignored);
                logged.is_for(&request.model);
                request.run(inference, reservation).await
            }
            TaskRoute::Embed => {
                let (request, reservation) = EmbeddingsRequest::decode(json, reservation).await?;
                self.ignore(request.ignored());
                logged.is_for(&request.model);
                request.run(inference, reservation).await
            }
            TaskRoute::Rerank => {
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
        let check = move |bytes| {
            let json = String::from_utf8(bytes).map_err(|error| encoding_fault(&error))?;
            RawValue::from_string(json).map_err(|error| encoding_fault(&error))
        };
        let (json, reservation) = worker_pool::run(bytes.len(), move || (check(bytes), reservation)).await;
        self.hold_raw(json?, reservation)
    }
}
