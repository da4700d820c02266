//! The files that a batch makes: a line for each of its requests that was answered, or that failed.
//!
//! They lie nowhere. Each is read out of the jobs while it is sent, piece by piece, so that the longest batch takes no more
//! memory than a short one, whichever gateway keeps it.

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

/// From this length on a piece is sent, in bytes; one long answer is in one piece.
const PIECE_BYTES: usize = 1 << 20;

/// Jobs that are looked for in one step.
const STEP: u32 = 100;

/// Says behind which job the next piece begins; the last one does not have it.
const CURSOR: HeaderName = HeaderName::from_static("x-lineside-cursor");

/// One piece, from the gateway that keeps the jobs.
pub(super) async fn piece(
    service: &JobService,
    jobs: &Jobs,
    batch: JobId,
    which: ResultFile,
    begin: Option<Position>,
) -> Result<HttpResponse, Rejection> {
    let (lines, next) = read(jobs, batch, which, begin.unwrap_or(Position::LATEST)).await?;
    let room = service.shared().bodies.reserve(lines.len())?;
    let cursor =
        |next: Position| (CURSOR, HeaderValue::try_from(next.to_string()).expect("numbers are ASCII"));
    Ok(HttpResponse {
        headers: next.map(cursor).into_iter().collect(),
        ..HttpResponse::text(StatusCode::OK, "application/octet-stream", lines).holding(room)
    })
}

/// Returns the file's length in bytes. It is not stored, so this takes as long as reading the file.
pub(super) async fn size(jobs: &Jobs, batch: JobId, which: ResultFile) -> Result<usize, Rejection> {
    let (mut bytes, mut next) = (0, Some(Position::LATEST));
    while let Some(behind) = next {
        let (lines, following) = read(jobs, batch, which, behind).await?;
        (bytes, next) = (bytes + lines.len(), following);
    }
    Ok(bytes)
}

/// Returns the lines of one piece, and the position of the next.
async fn read(
    jobs: &Jobs,
    batch: JobId,
    which: ResultFile,
    mut behind: Position,
) -> Result<(Vec<u8>, Option<Position>), Rejection> {
    let mut lines = Vec::new();
    let mut is_last = false;
    while !is_last && lines.len() < PIECE_BYTES {
        let only = which.states();
        let page = Page { behind: Some(behind), batch: Some(batch.number), only, count: STEP, owner: None };
        let found = jobs.store.list(page).await.map_err(rejection)?;
        is_last = found.len() < STEP as usize;
        for job in found {
            if lines.len() >= PIECE_BYTES {
                is_last = false;
                break;
            }
            let answer = jobs.store.answer(job.id).await.map_err(rejection)?;
            serde_json::to_writer(&mut lines, &Line::of(&job, answer.as_ref())).expect("it is JSON");
            lines.push(b'\n');
            behind = Position::of(&job);
        }
    }
    Ok((lines, (!is_last).then_some(behind)))
}

/// A line in OpenAI's form.
#[derive(Serialize)]
struct Line<'a> {
    id: String,
    custom_id: Option<&'a str>,
    response: Option<Answered>,
    error: Option<Value>,
}

#[derive(Serialize)]
struct Answered {
    status_code: u16,
    request_id: String,
    body: Box<RawValue>,
}

impl<'a> Line<'a> {
    fn of(job: &'a Job, answer: Option<&lineside_jobs::Answer>) -> Self {
        let request_id = job.id.to_string();
        let id = format!("batch_req_{request_id}");
        let response = answer.map(|answer| Answered {
            status_code: answer.status,
            request_id,
            body: in_one_line(&String::from_utf8_lossy(&answer.body)),
        });
        let reason = job.attempts.last().map_or("it was cancelled", |last| last.reason.as_str());
        let error = response.is_none().then(|| json!({"code": job.status.as_str(), "message": reason}));
        Self { id, custom_id: job.custom_id.as_deref(), response, error }
    }
}

/// What was answered as JSON: as it is, where it can be. What is none is a text.
fn in_one_line(answer: &str) -> Box<RawValue> {
    let json = if answer.contains('\n') {
        serde_json::from_str::<Value>(answer).and_then(|value| to_raw_value(&value))
    } else {
        RawValue::from_string(answer.to_owned())
    };
    json.or_else(|_| to_raw_value(answer)).expect("a text is JSON")
}

/// Where a client is in such a file.
struct Reader {
    service: JobService,
    file: FileId,
    /// Behind this the next piece begins; `None` after the last one.
    behind: Option<Position>,
}

/// The whole file, wherever its batch is kept.
pub(crate) async fn whole(service: JobService, file: FileId) -> Result<HttpResponse, Rejection> {
    let mut reader = Reader { service, file, behind: Some(Position::LATEST) };
    let first = reader.next().await.ok_or_else(gone)?;
    if first.status != StatusCode::OK {
        return service::as_it_was(reader.service.shared(), first);
    }
    let first = reader.frame(first);
    let rest = stream::unfold(reader, |mut reader| async move {
        let piece = reader.next().await?;
        Some((reader.frame(piece), reader))
    });
    let pieces = StreamBody::new(stream::iter([first]).chain(rest)).boxed_unsync();
    Ok(HttpResponse::new(StatusCode::OK, "application/octet-stream", OutBody::Stream(pieces)))
}

impl Reader {
    /// The next piece; `None` at the end.
    async fn next(&mut self) -> Option<lineside_jobs::Answer> {
        let piece = self.service.fetch(JobRequest::FileContent(self.file, Some(self.behind.take()?))).await;
        let cursor = piece.headers.iter().find(|(name, _)| CURSOR == **name);
        self.behind = cursor.and_then(|(_, cursor)| request::position(cursor));
        Some(piece)
    }

    /// The piece on its way to the client. An error breaks the response off, so that nobody takes a part for the whole.
    fn frame(&self, piece: lineside_jobs::Answer) -> Result<Frame<Bytes>, BodyError> {
        if piece.status != StatusCode::OK {
            return Err(format!("a chunk of the results cannot be read: {}", piece.status).into());
        }
        let piece = piece.body;
        let room = self.service.shared().bodies.reserve(piece.len()).map_err(|fault| fault.message)?;
        let held = Pieces::new(piece, Vec::new()).holding(room).next_piece();
        Ok(Frame::data(held.unwrap_or_default()))
    }
}
