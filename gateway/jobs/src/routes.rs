//! The job service over HTTP.

use futures_util::future::BoxFuture;
use http::StatusCode;
use lineside_gateway_core::{
    endpoints::{JobAction, Target},
    errors::Rejection,
    request_context::RequestContext,
    transport::{base_url::BaseUrl, response::HttpResponse},
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    JobService,
    batch::{batches, files, results},
    events,
    file_id::{FileId, id},
    request::{self, JobRequest},
    service::feed,
    submit,
};

/// The secret for verifying the caller's webhooks, in Replicate's format.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "WebhookSecret")]
pub struct Secret {
    key: String,
}

/// Handles a request about jobs, files or batches.
///
/// # Errors
/// The request is invalid, or the service rejects it.
pub fn answer<'a>(
    ctx: &'a mut RequestContext<'_>,
    service: JobService,
    action: JobAction,
    target: Option<&'a Target<'_>>,
) -> BoxFuture<'a, Result<HttpResponse, Rejection>> {
    Box::pin(async move {
        let base = BaseUrl::of(&ctx.head.headers)?;
        let service = service.under(base.clone());
        let request = JobRequest::of_url(action, &ctx.head.uri)?;
        let is_content = matches!(request, Some(JobRequest::Output(_) | JobRequest::FileContent(..)));
        let response = match (request, action) {
            // Clients get streams. Only gateways request the individual chunks.
            (Some(JobRequest::Changes(_)), _) => {
                feed::handle(service, events::last_event_id(&ctx.head.headers))
            }
            (Some(JobRequest::FileContent(file @ FileId { of_batch: Some(_), .. }, None)), _) => {
                results::stream_file(service, file).await
            }
            (Some(request), _) => service.call(request).await,
            (None, JobAction::Events) => {
                let id = id(request::name_in(&ctx.head.uri))?;
                events::handle(service, id, events::last_event_id(&ctx.head.headers)).await
            }
            (None, JobAction::Create) => submit::create(ctx, &service, target).await,
            (None, JobAction::CreateFile) => files::create(ctx, service.local()?).await,
            (None, JobAction::CreateBatch) => batches::create(ctx, &service).await,
            (None, _) => {
                let key = service.local()?.secret.of(service.caller.owner());
                Ok(HttpResponse::json(StatusCode::OK, &Secret { key }))
            }
        }?;
        // Outputs and files are returned byte for byte. With 202, the job's document stands in for its output.
        if is_content && response.status != StatusCode::ACCEPTED {
            return Ok(response);
        }
        Ok(base.in_response(response, &ctx.shared().bodies)?)
    })
}
