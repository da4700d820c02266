//! The Files APIs of OpenAI and Replicate, and the listing that files and batches share.

use std::{borrow::Cow, time::Duration};

use bytes::Bytes;
use futures_util::future::try_join_all;
use http::{StatusCode, header};
use lineside_gateway_api::predict::form;
use lineside_gateway_core::{
    errors::Rejection, request_context::RequestContext, transport::response::HttpResponse,
};
use lineside_jobs::{Document, JobId, Kind, NewDocument, Page, Position, UnixMs};
use lineside_wire::{FaultCode, time};
use serde::{Deserialize, Serialize};
use serde_json::{
    Value, json,
    value::{RawValue, to_raw_value},
};

use super::{batches, results};
use crate::{
    JobService,
    errors::{gone, rejection, unknown_after},
    file_id::{BATCH, FILE, FileId, bare_id},
    now,
    request::JobRequest,
    service::remote::{self, Lists},
    state::Jobs,
};

/// The retry hint for a file that is temporarily unreadable.
const FILE_RETRY_AFTER: Duration = Duration::from_secs(5);

/// The stored metadata of a file.
#[derive(Default, Serialize, Deserialize)]
struct FileHead {
    purpose: String,
    /// Whether a Replicate client uploaded the file. Such clients expect a different description format.
    is_replicates: bool,
    /// Empty if the upload had no file name.
    #[serde(default)]
    name: String,
}

/// Converts a timestamp to seconds, as OpenAI's clients expect.
pub(super) fn seconds(ms: UnixMs) -> u64 {
    ms / 1000
}

/// Describes a file in the format of the client that uploaded it.
fn file(document: &Document) -> Value {
    let FileHead { purpose, is_replicates, name } = serde_json::from_str(&document.head).unwrap_or_default();
    let or = |text: String, default: &str| if text.is_empty() { default.to_owned() } else { text };
    let id = format!("{FILE}{}", document.id);
    let get = format!("/v1/files/{id}");
    if is_replicates {
        return json!({
            "id": id, "name": or(name, "file"), "content_type": "application/octet-stream", "size": document.bytes,
            "etag": id, "checksums": {}, "metadata": {}, "created_at": time::text(document.created_at),
            "expires_at": time::text(document.expires_at), "urls": {"get": get},
        });
    }
    json!({
        "id": id, "object": "file", "bytes": document.bytes, "created_at": seconds(document.created_at),
        "created_at_ms": document.created_at, "expires_at": seconds(document.expires_at),
        "filename": or(name, "batch.jsonl"), "status": "processed", "purpose": or(purpose, "batch"),
    })
}

/// `POST /v1/files`.
pub(crate) async fn create(ctx: &mut RequestContext<'_>, jobs: &Jobs) -> Result<HttpResponse, Rejection> {
    let media = ctx.head.headers.get(header::CONTENT_TYPE).and_then(|media| media.to_str().ok());
    let reject = |error: form::BrokenForm| {
        Rejection::bad_request(format!("the body is not a form (multipart/form-data) with a file: {error}"))
    };
    let boundary = form::boundary(media.unwrap_or_default()).map_err(reject)?;
    let (body, _reservation) = ctx.body().await?;
    let parts = form::parts(&body, &boundary).map_err(reject)?;
    let named = |name: &str| parts.iter().find(|part| part.name == name);
    let is_replicates = named("file").is_none();
    let content = named("file").or_else(|| named("content"));
    let content =
        content.ok_or_else(|| Rejection::bad_request("the form has no part `file` or `content`"))?;
    let purpose = named("purpose").map(|part| String::from_utf8_lossy(&part.bytes).into_owned());
    let name = content.file_name.clone().unwrap_or_default();
    let head = FileHead { purpose: purpose.unwrap_or_default(), is_replicates, name };
    let config = jobs.config.load();
    // Replicate's client uploads a file for each job, and never deletes it. The job has its own copy of the content.
    let retention = if is_replicates { config.keep_results } else { config.keep_failures };
    let retention = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
    let document = NewDocument {
        kind: Kind::File,
        owner: ctx.caller.owner(),
        head: serde_json::to_string(&head).expect("texts and flags"),
        body: content.bytes.clone(),
        expires_at: now().saturating_add(retention),
        number: None,
    };
    let document = jobs.store.keep(document, now()).await.map_err(rejection)?;
    Ok(HttpResponse::json(StatusCode::OK, &file(&document)))
}

/// Returns a file or batch, if the caller may see it.
pub(super) async fn find_document(
    service: &JobService,
    kind: Kind,
    id: JobId,
) -> Result<Document, Rejection> {
    let document = service.local()?.store.document(id).await.map_err(rejection)?;
    let is_visible = |document: &Document| document.kind == kind && service.caller.sees(document.owner);
    document.filter(is_visible).ok_or_else(gone)
}

/// `GET /v1/files/{id}`.
pub(crate) async fn get(
    service: &JobService,
    FileId { id, of_batch }: FileId,
) -> Result<HttpResponse, Rejection> {
    let Some(result_file) = of_batch else {
        let document = find_document(service, Kind::File, id).await?;
        return Ok(HttpResponse::json(StatusCode::OK, &file(&document)));
    };
    let batch = find_document(service, Kind::Batch, id).await?;
    let jobs = service.local()?;
    let ended_at = jobs.store.batch_times(id.number).await.map_err(rejection)?.last_ended_at;
    let bytes = results::size(jobs, id, result_file).await?;
    let description = json!({
        "id": result_file.file(id), "object": "file", "bytes": bytes, "expires_at": null,
        "created_at": seconds(ended_at.unwrap_or(batch.created_at)),
        "filename": format!("{BATCH}{id}{}.jsonl", result_file.suffix()), "status": "processed", "purpose": "batch_output",
    });
    Ok(HttpResponse::json(StatusCode::OK, &description))
}

/// Returns the content of one of the caller's uploads, from whichever gateway stores it. `field` names the source of
/// the id, for error messages.
pub(crate) async fn read(service: &JobService, field: &str, id: &str) -> Result<Bytes, Rejection> {
    let reject = |_| Rejection::bad_request(format!("{field} is not the id of a file"));
    let id: JobId = bare_id(id).parse().map_err(reject)?;
    let response = service.fetch(JobRequest::FileContent(FileId::uploaded(id), None)).await;
    match StatusCode::from_u16(response.status).unwrap_or(StatusCode::BAD_GATEWAY) {
        StatusCode::OK => Ok(response.body),
        status if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS => {
            Err(Rejection::bad_request(format!("there is no file with this {field}, or it has expired")))
        }
        // The file's gateway is offline, or is short of memory.
        _ => {
            let text = format!("the file with this {field} cannot be read now: try again in a moment");
            let name = FaultCode::Busy.name();
            Err(Rejection::new(StatusCode::SERVICE_UNAVAILABLE, name, text).retry_in(FILE_RETRY_AFTER))
        }
    }
}

/// `GET /v1/files/{id}/content`.
pub(crate) async fn content(
    service: &JobService,
    FileId { id, of_batch }: FileId,
    cursor: Option<Position>,
) -> Result<HttpResponse, Rejection> {
    let jobs = service.local()?;
    if let Some(result_file) = of_batch {
        let batch = find_document(service, Kind::Batch, id).await?;
        return results::chunk(service, jobs, batch.id, result_file, cursor).await;
    }
    let document = find_document(service, Kind::File, id).await?;
    let reservation =
        service.shared().bodies.reserve(usize::try_from(document.bytes).unwrap_or(usize::MAX))?;
    let body = jobs.store.document_body(id).await.map_err(rejection)?.ok_or_else(gone)?;
    Ok(HttpResponse::text(StatusCode::OK, "application/octet-stream", body).holding(reservation))
}

/// `DELETE /v1/files/{id}`.
pub(crate) async fn delete(
    service: &JobService,
    FileId { id, of_batch }: FileId,
) -> Result<HttpResponse, Rejection> {
    let jobs = service.local()?;
    if of_batch.is_some() {
        let text = "this file holds the results of a batch, and is deleted with them (jobs.keep_results)";
        return Err(Rejection::new(StatusCode::CONFLICT, "FILE_OF_BATCH", text));
    }
    let document = find_document(service, Kind::File, id).await?;
    jobs.store.remove_document(document.id).await.map_err(rejection)?;
    let deleted = json!({"id": format!("{FILE}{id}"), "object": "file", "deleted": true});
    Ok(HttpResponse::json(StatusCode::OK, &deleted))
}

/// A list in OpenAI's format.
#[derive(Serialize)]
struct List {
    object: &'static str,
    data: Vec<Box<RawValue>>,
    first_id: Option<String>,
    last_id: Option<String>,
    has_more: bool,
    /// The members that are offline, whose files or batches are therefore not listed.
    missing: Vec<String>,
}

/// `GET /v1/files` and `GET /v1/batches`: lists the files or batches of all gateways that respond.
pub(crate) async fn list(
    service: &JobService,
    kind: Kind,
    count: u32,
    after: Option<JobId>,
    cursor: Option<Position>,
) -> Result<HttpResponse, Rejection> {
    let start = match after {
        Some(id) => position_of(service, kind, id).await?,
        None => cursor.unwrap_or(Position::LATEST),
    };
    let request = JobRequest::ListDocuments { kind, count, after: None, cursor: Some(start) };
    let Lists { mut found, missing, .. } = remote::lists(service, &request).await;
    if let Some(jobs) = &service.jobs {
        let owner = service.visible_owner();
        let page = Page { owner, behind: Some(start), count, ..Page::default() };
        let own = jobs.store.documents(kind, page).await.map_err(rejection)?;
        let descriptions = own.iter().map(|document| async move {
            let description = match kind {
                Kind::File => file(document),
                Kind::Batch => batches::batch(jobs, document).await?,
            };
            let description = to_raw_value(&description).expect("it is JSON");
            Ok::<_, Rejection>((Position::new(document.created_at, document.id), description))
        });
        found.extend(try_join_all(descriptions).await?);
    }
    found.sort_by_key(|(position, _)| std::cmp::Reverse(*position));
    let has_more = found.len() >= count as usize;
    let data: Vec<_> = found.into_iter().take(count as usize).map(|(_, description)| description).collect();
    let first_id = data.first().and_then(|description| remote::id(description)).map(Cow::into_owned);
    let last_id = data.last().and_then(|description| remote::id(description)).map(Cow::into_owned);
    let list = List { object: "list", data, first_id, last_id, has_more, missing };
    Ok(HttpResponse { compress: true, ..HttpResponse::json(StatusCode::OK, &list) })
}

/// Returns the list position of a file or batch, which may be stored on any gateway.
async fn position_of(service: &JobService, kind: Kind, id: JobId) -> Result<Position, Rejection> {
    let request = match kind {
        Kind::File => JobRequest::GetFile(FileId::uploaded(id)),
        Kind::Batch => JobRequest::GetBatch(id),
    };
    let response = service.fetch(request).await;
    serde_json::from_slice(&response.body).ok().and_then(remote::position).ok_or_else(unknown_after)
}
