//! `POST /v1/rerank`, `/v2/rerank` and `/rerank`: a query and documents in, the documents by relevance out.
//!
//! The formats of Cohere, Jina and Text Embeddings Inference (TEI) all become one prediction on the node.

mod request;
mod response;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lineside_gateway_core::{
    admission::auth::Permission,
    dispatch::InferenceError,
    endpoints::RerankApi,
    errors::Rejection,
    inference::{Inference, TaskBody, TaskInput, TaskRoute, split_tag},
    request_context::RequestContext,
    transport::{body::Reservation, query::query_pairs, response::HttpResponse},
    worker_pool,
};
use lineside_wire::{Fault, Parameter, Parameters, Task};

pub use request::{DOCUMENTS_MAX, RerankRequest};
pub use response::{CohereResponse, TeiResponse, tei_error_body};

/// Handles a request in the format of `api`.
pub fn answer<'a>(
    ctx: &'a mut RequestContext<'_>,
    api: RerankApi,
) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        // Check the permission before reading the body. The model, which the body names, is checked later.
        ctx.may(Permission::Infer, None)?;
        let (body, reservation) = ctx.json().await?;
        let (mut request, reservation) = RerankRequest::decode(body, reservation, api).await?;
        let name = request.model.take().or_else(|| model_in_query(ctx.head.uri.query()));
        let id = ctx.state.id.to_str().unwrap_or_default().to_owned();
        let inference = ctx.inference()?;
        let model = name.map_or_else(|| inference.only_reranker(), Ok)?;
        Ok(request.run(inference, reservation, &model, id).await?.into_json_response())
    })
}

/// The value of `?model=`, for clients whose requests have no field for it.
pub fn model_in_query(query: Option<&str>) -> Option<String> {
    query_pairs(query?).find(|(name, _)| name == "model").map(|(_, model)| model.into_owned())
}

impl RerankRequest {
    /// Decodes a request, in the worker pool if it is large. The reservation `reservation` covers the JSON, and then
    /// the decoded request.
    ///
    /// # Errors
    /// The request is invalid, or the memory budget is exhausted.
    pub async fn decode(
        json: Bytes,
        mut reservation: Reservation,
        api: RerankApi,
    ) -> Result<(Self, Reservation), Fault> {
        // Reserve memory for the texts, and for the document that is sent to the node.
        reservation.grow(json.len().saturating_mul(2))?;
        worker_pool::run(json.len(), move || Ok((Self::parse(&json, api)?, reservation))).await
    }

    /// Runs the request on `model`, and encodes the response, which echoes `id`.
    ///
    /// # Errors
    /// The model is not a reranker, or the call fails.
    pub async fn run(
        self,
        inference: Inference<'_>,
        reservation: Reservation,
        model: &str,
        id: String,
    ) -> Result<TaskBody, InferenceError> {
        let Self { api, version, document, count, echoed, ignored, .. } = self;
        let inference = inference.ignoring(&ignored);
        let (model, tag) = split_tag(model);
        let model = inference.task_model(model, version.as_deref().or(tag), TaskRoute::Rerank)?;
        // The echoed documents outlive the call, which releases `reservation`, so they need their own reservation.
        let echoed_bytes = echoed.iter().map(String::len).sum();
        let echoed_reservation = inference.shared().bodies.reserve(echoed_bytes)?;
        let json = (Task::CONTENT_TYPE.to_owned(), Parameter::Text("application/json".to_owned()));
        let input = TaskInput::one(Task::DOCUMENT, count, document, Parameters::from([json]))?;
        let ranking = inference.run_task(model, input, reservation).await?;
        ranking
            .encode(echoed_bytes, move |ranking| {
                let _reservation = echoed_reservation;
                response::write(ranking, api, &id, count, &echoed)
            })
            .await
    }
}
