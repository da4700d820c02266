//! A batch's result files, which have one line for each request that succeeded or failed.
//!
//! The files are not stored. Each is generated from the jobs while it is sent, chunk by chunk, so a large batch takes
//! no more memory than a small one, whichever gateway stores it.

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::{HeaderName, HeaderValue, StatusCode};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use lineside_gateway_core::{
    errors::Rejection,
    transport::{
        body::{BodyError, OutBody, Pieces},
        response::HttpResponse,
    },
};
use lineside_jobs::{Job, JobId, Page, Position};
use serde::Serialize;
use serde_json::{
    Value, json,
    value::{RawValue, to_raw_value},
};

use crate::{
    JobService,
    errors::{gone, rejection},
    file_id::{FileId, ResultFile},
    request::{self, JobRequest},
    service,
    state::Jobs,
};

/// A chunk ends once it has this many bytes. A long response is never split.
const CHUNK_BYTES: usize = 1 << 20;

/// The number of jobs in one query of the store.
const PAGE_SIZE: u32 = 100;

/// The header with the position after which the next chunk begins. The last chunk does not have it.
const CURSOR: HeaderName = HeaderName::from_static("x-lineside-cursor");

/// Returns one chunk, on the gateway that stores the jobs.
pub(super) async fn chunk(
    service: &JobService,
    jobs: &Jobs,
    batch: JobId,
    result_file: ResultFile,
    begin: Option<Position>,
) -> Result<HttpResponse, Rejection> {
    let (lines, next) = read(jobs, batch, result_file, begin.unwrap_or(Position::LATEST)).await?;
    let reservation = service.shared().bodies.reserve(lines.len())?;
    if next.is_none() && result_file == ResultFile::Output {
        // If the store fails, the results are only kept longer.
        drop(jobs.store.mark_delivered(lineside_jobs::Delivered::Batch(batch.number), crate::now()).await);
    }
    let cursor =
        |next: Position| (CURSOR, HeaderValue::try_from(next.to_string()).expect("numbers are ASCII"));
    Ok(HttpResponse {
        headers: next.map(cursor).into_iter().collect(),
        ..HttpResponse::text(StatusCode::OK, "application/octet-stream", lines).holding(reservation)
    })
}

/// Returns the file's length in bytes. It is not stored, so this takes as long as reading the file.
pub(super) async fn size(jobs: &Jobs, batch: JobId, result_file: ResultFile) -> Result<usize, Rejection> {
    let (mut bytes, mut next) = (0, Some(Position::LATEST));
    while let Some(after) = next {
        let (lines, following) = read(jobs, batch, result_file, after).await?;
        (bytes, next) = (bytes + lines.len(), following);
    }
    Ok(bytes)
}

/// Returns the lines of one chunk, and the position of the next.
async fn read(
    jobs: &Jobs,
    batch: JobId,
    result_file: ResultFile,
    mut after: Position,
) -> Result<(Vec<u8>, Option<Position>), Rejection> {
    let mut lines = Vec::new();
    let mut is_last = false;
    while !is_last && lines.len() < CHUNK_BYTES {
        let only = result_file.states();
        let page =
            Page { behind: Some(after), batch: Some(batch.number), only, count: PAGE_SIZE, owner: None };
        let found = jobs.store.list(page).await.map_err(rejection)?;
        is_last = found.len() < PAGE_SIZE as usize;
        for job in found {
            if lines.len() >= CHUNK_BYTES {
                is_last = false;
                break;
            }
            let answer = jobs.store.answer(job.id).await.map_err(rejection)?;
            serde_json::to_writer(&mut lines, &Line::of(&job, answer.as_ref())).expect("it is JSON");
            lines.push(b'\n');
            after = Position::of(&job);
        }
    }
    Ok((lines, (!is_last).then_some(after)))
}

/// A result line in OpenAI's format.
#[derive(Serialize)]
struct Line<'a> {
    id: String,
    custom_id: Option<&'a str>,
    response: Option<LineResponse>,
    error: Option<Value>,
}

#[derive(Serialize)]
struct LineResponse {
    status_code: u16,
    request_id: String,
    body: Box<RawValue>,
}

impl<'a> Line<'a> {
    fn of(job: &'a Job, answer: Option<&lineside_jobs::Answer>) -> Self {
        let request_id = job.id.to_string();
        let id = format!("batch_req_{request_id}");
        let response = answer.map(|answer| LineResponse {
            status_code: answer.status,
            request_id,
            body: to_single_line(&String::from_utf8_lossy(&answer.body)),
        });
        let reason = job.attempts.last().map_or("it was cancelled", |last| last.reason.as_str());
        let error = response.is_none().then(|| json!({"code": job.status.as_str(), "message": reason}));
        Self { id, custom_id: job.custom_id.as_deref(), response, error }
    }
}

/// Returns a response body as JSON on one line, unchanged if possible. A body that is not JSON becomes a string.
fn to_single_line(answer: &str) -> Box<RawValue> {
    let json = if answer.contains('\n') {
        serde_json::from_str::<Value>(answer).and_then(|value| to_raw_value(&value))
    } else {
        RawValue::from_string(answer.to_owned())
    };
    json.or_else(|_| to_raw_value(answer)).expect("a text is JSON")
}

/// A client's position in a result file.
struct Reader {
    service: JobService,
    file: FileId,
    /// The position after which the next chunk begins, or `None` after the last chunk.
    after: Option<Position>,
}

/// Streams a complete result file, from whichever gateway stores its batch.
pub(crate) async fn stream_file(service: JobService, file: FileId) -> Result<HttpResponse, Rejection> {
    let mut reader = Reader { service, file, after: Some(Position::LATEST) };
    let first = reader.next().await.ok_or_else(gone)?;
    if first.status != StatusCode::OK {
        return service::stored_response(reader.service.shared(), first);
    }
    let first = reader.frame(first);
    let rest = stream::unfold(reader, |mut reader| async move {
        let chunk = reader.next().await?;
        Some((reader.frame(chunk), reader))
    });
    let chunks = StreamBody::new(stream::iter([first]).chain(rest)).boxed_unsync();
    Ok(HttpResponse::new(StatusCode::OK, "application/octet-stream", OutBody::Stream(chunks)))
}

impl Reader {
    /// Fetches the next chunk, or returns `None` at the end.
    async fn next(&mut self) -> Option<lineside_jobs::Answer> {
        let chunk = self.service.fetch(JobRequest::FileContent(self.file, Some(self.after.take()?))).await;
        let cursor = chunk.headers.iter().find(|(name, _)| CURSOR == **name);
        self.after = cursor.and_then(|(_, cursor)| request::position(cursor));
        Some(chunk)
    }

    /// Converts a chunk to a body frame. An error aborts the response, so that the client cannot mistake a partial file
    /// for a complete one.
    fn frame(&self, chunk: lineside_jobs::Answer) -> Result<Frame<Bytes>, BodyError> {
        if chunk.status != StatusCode::OK {
            return Err(format!("a chunk of the results cannot be read: {}", chunk.status).into());
        }
        let chunk = chunk.body;
        let reservation = self.service.shared().bodies.reserve(chunk.len()).map_err(|fault| fault.message)?;
        let held = Pieces::new(chunk, Vec::new()).holding(reservation).next_piece();
        Ok(Frame::data(held.unwrap_or_default()))
    }
}
