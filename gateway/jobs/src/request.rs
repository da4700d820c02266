//! The requests of the job service, and their form as a method and a URL. Pure.
//!
//! Clients send that form over HTTP, and gateways send it to each other in `jobs.forward`.

use std::{fmt::Write as _, time::Duration};

use http::{Method, Uri};
use lineside_gateway_core::{endpoints::JobAction, errors::Rejection, transport::query::query_pairs};
use lineside_jobs::{JobId, Kind, Position, Status};
use lineside_wire::NodeId;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::{
    errors::unknown_after,
    file_id::{BATCH, FileId, ResultFile, id},
    options::WAIT_MAX,
};

/// The default `limit` of a job list, as in Replicate's API.
const LIMIT_DEFAULT: u32 = 100;

/// The maximum number of entries in any list.
const LIMIT_MAX: u32 = 1000;

/// The job states that each value of `status` selects.
const STATUSES: [(&str, &[Status]); 5] = [
    ("starting", &[Status::Delayed, Status::Waiting]),
    ("processing", &[Status::Running]),
    ("succeeded", &[Status::Succeeded]),
    ("failed", &[Status::Failed]),
    ("canceled", &[Status::Canceled]),
];

/// Bytes of a revision that are escaped in a query.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.');

/// A request without a body, which any gateway can forward to the one that stores the job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobRequest {
    List(JobFilter),
    /// A job's document; with a [`Watch`], once it has changed.
    Get(JobId, Option<Watch>),
    /// The response to the job's stored request.
    Output(JobId),
    Cancel(JobId),
    Retry(JobId),
    /// The changes of one gateway's jobs after this sequence number.
    Changes(Option<u64>),
    /// Lists files or batches, starting after the one with the id `after`, or else after the cursor.
    ListDocuments {
        kind: Kind,
        count: u32,
        after: Option<JobId>,
        cursor: Option<Position>,
    },
    GetFile(FileId),
    /// An uploaded file or, for a batch's results, the chunk after the cursor.
    FileContent(FileId, Option<Position>),
    DeleteFile(FileId),
    GetBatch(JobId),
    CancelBatch(JobId),
}

/// The filter and page of a job list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobFilter {
    limit: Option<u32>,
    status: Option<(&'static str, &'static [Status])>,
    pub(super) cursor: Option<Position>,
    /// Selects only the caller's job with this idempotency key, regardless of the cursor.
    pub(super) key: Option<String>,
    /// The hash of the request that another gateway is about to store under the key.
    pub(super) fingerprint: Option<[u8; 32]>,
}

/// A long poll that waits until a job's revision differs from this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watch {
    pub(super) revision: String,
    pub(super) timeout: Duration,
}

/// Looks up a parameter by its name: in a query, or in the params of JSON-RPC.
pub(super) type Parameters<'a> = &'a dyn Fn(&str) -> Option<String>;

impl JobRequest {
    /// Parses a request from its URL. Returns `None` for an endpoint that has a body or responds with a stream.
    ///
    /// # Errors
    /// The id or a parameter is invalid.
    pub(super) fn of_url(action: JobAction, uri: &Uri) -> Result<Option<Self>, Rejection> {
        let parameters = |name: &str| {
            query_pairs(uri.query().unwrap_or_default())
                .find(|(given, _)| given == name)
                .map(|(_, value)| value.into_owned())
        };
        let name = name_in(uri);
        let file = || Ok::<_, Rejection>(FileId { id: id(name)?, of_batch: ResultFile::of(name) });
        Ok(Some(match action {
            JobAction::List => Self::List(JobFilter::read(&parameters)?),
            JobAction::Get => Self::Get(id(name)?, Watch::read(&parameters)),
            JobAction::Output => Self::Output(id(name)?),
            JobAction::Cancel => Self::Cancel(id(name)?),
            JobAction::Retry => Self::Retry(id(name)?),
            JobAction::AllEvents => {
                Self::Changes(parameters("after").and_then(|sequence| sequence.parse().ok()))
            }
            JobAction::ListFiles => Self::list_documents(Kind::File, &parameters)?,
            JobAction::ListBatches => Self::list_documents(Kind::Batch, &parameters)?,
            JobAction::GetFile => Self::GetFile(file()?),
            JobAction::FileContent => Self::FileContent(file()?, cursor(&parameters)?),
            JobAction::DeleteFile => Self::DeleteFile(file()?),
            JobAction::GetBatch => Self::GetBatch(id(name)?),
            JobAction::CancelBatch => Self::CancelBatch(id(name)?),
            JobAction::Create
            | JobAction::CreateFile
            | JobAction::CreateBatch
            | JobAction::Events
            | JobAction::Secret => return Ok(None),
        }))
    }

    fn list_documents(kind: Kind, parameters: Parameters<'_>) -> Result<Self, Rejection> {
        let count = parameters("limit").map_or(Some(LIMIT_MAX), |limit| limit.parse().ok());
        let count = count.ok_or_else(|| Rejection::bad_request("limit must be a whole number"))?;
        let after = parameters("after").map(|name| id(&name).map_err(|_| unknown_after())).transpose()?;
        Ok(Self::ListDocuments { kind, count: count.clamp(1, LIMIT_MAX), after, cursor: cursor(parameters)? })
    }

    /// Returns the method and the URL from which [`Self::of_url`] reads this request.
    pub(super) fn to_url(&self) -> (Method, String) {
        let get = |path: String, query: &[(&str, Option<String>)]| (Method::GET, url(path, query));
        let text = |position: &Option<Position>| position.map(|position| position.to_string());
        match self {
            Self::List(filter) => (Method::GET, filter.url()),
            Self::Get(id, watch) => {
                let after =
                    watch.as_ref().map(|watch| utf8_percent_encode(&watch.revision, ESCAPED).to_string());
                let wait_ms = watch.as_ref().map(|watch| watch.timeout.as_millis().to_string());
                get(format!("/v1/predictions/{id}"), &[("after", after), ("wait_ms", wait_ms)])
            }
            Self::Output(id) => (Method::GET, format!("/v1/predictions/{id}/output")),
            Self::Cancel(id) => (Method::POST, format!("/v1/predictions/{id}/cancel")),
            Self::Retry(id) => (Method::POST, format!("/v1/predictions/{id}/retry")),
            Self::Changes(after) => get(
                "/v1/predictions/events".to_owned(),
                &[("after", after.map(|sequence| sequence.to_string()))],
            ),
            Self::ListDocuments { kind, count, after, cursor } => {
                let path = if *kind == Kind::File { "/v1/files" } else { "/v1/batches" };
                let after = after.map(|id| id.to_string());
                get(
                    path.to_owned(),
                    &[("limit", Some(count.to_string())), ("after", after), ("cursor", text(cursor))],
                )
            }
            Self::GetFile(file) => (Method::GET, file.path()),
            Self::FileContent(file, cursor) => get(file.path() + "/content", &[("cursor", text(cursor))]),
            Self::DeleteFile(file) => (Method::DELETE, file.path()),
            Self::GetBatch(id) => (Method::GET, format!("/v1/batches/{BATCH}{id}")),
            Self::CancelBatch(id) => (Method::POST, format!("/v1/batches/{BATCH}{id}/cancel")),
        }
    }

    /// Returns the id of the job, file or batch that the request concerns. The id names the member that stores it.
    pub(super) const fn id(&self) -> Option<JobId> {
        match self {
            Self::List(_) | Self::Changes(_) | Self::ListDocuments { .. } => None,
            Self::Get(id, _)
            | Self::Output(id)
            | Self::Cancel(id)
            | Self::Retry(id)
            | Self::GetBatch(id)
            | Self::CancelBatch(id) => Some(*id),
            Self::GetFile(file) | Self::FileContent(file, _) | Self::DeleteFile(file) => Some(file.id),
        }
    }

    /// Returns the same request, with the member in its id replaced.
    pub(super) fn with_member(&self, member: NodeId) -> Self {
        let mut request = self.clone();
        match &mut request {
            Self::List(_) | Self::Changes(_) | Self::ListDocuments { .. } => {}
            Self::Get(id, _)
            | Self::Output(id)
            | Self::Cancel(id)
            | Self::Retry(id)
            | Self::GetBatch(id)
            | Self::CancelBatch(id) => id.member = member,
            Self::GetFile(file) | Self::FileContent(file, _) | Self::DeleteFile(file) => {
                file.id.member = member;
            }
        }
        request
    }
}

impl JobFilter {
    pub(super) fn read(parameters: Parameters<'_>) -> Result<Self, Rejection> {
        let limit = parameters("limit").map(|limit| {
            let limit = limit.parse().ok().filter(|limit| (1..=LIMIT_MAX).contains(limit));
            limit.ok_or_else(|| Rejection::bad_request("limit must be a whole number from 1 to 1000"))
        });
        let status = parameters("status").map(|word| {
            let text = "status must be starting, processing, succeeded, failed or canceled";
            STATUSES.into_iter().find(|(name, _)| *name == word).ok_or_else(|| Rejection::bad_request(text))
        });
        let key = parameters("idempotency_key");
        let fingerprint = parameters("fingerprint").and_then(|text| hex::FromHex::from_hex(text).ok());
        Ok(Self {
            limit: limit.transpose()?,
            cursor: cursor(parameters)?,
            status: status.transpose()?,
            key,
            fingerprint,
        })
    }

    pub(super) fn of_key(key: &str, fingerprint: Option<[u8; 32]>) -> Self {
        Self { limit: None, status: None, cursor: None, key: Some(key.to_owned()), fingerprint }
    }

    pub(super) fn count(&self) -> u32 {
        self.limit.unwrap_or(LIMIT_DEFAULT)
    }

    /// Returns the states to list. Empty means all.
    pub(super) fn states(&self) -> &'static [Status] {
        self.status.map_or(&[], |(_, states)| states)
    }

    /// Returns the URL of the page after this position.
    pub(super) fn next_url(&self, last: Position) -> String {
        Self { cursor: Some(last), ..self.clone() }.url()
    }

    fn url(&self) -> String {
        let query = [
            ("cursor", self.cursor.map(|cursor| cursor.to_string())),
            ("limit", self.limit.map(|limit| limit.to_string())),
            ("status", self.status.map(|(name, _)| name.to_owned())),
            ("idempotency_key", self.key.as_ref().map(|key| utf8_percent_encode(key, ESCAPED).to_string())),
            ("fingerprint", self.fingerprint.map(hex::encode)),
        ];
        url("/v1/predictions".to_owned(), &query)
    }
}

impl Watch {
    pub(super) fn read(parameters: Parameters<'_>) -> Option<Self> {
        let timeout = parameters("wait_ms").and_then(|ms| ms.parse().ok()).map(Duration::from_millis);
        Some(Self { revision: parameters("after")?, timeout: timeout.unwrap_or_default().min(WAIT_MAX) })
    }
}

/// Returns the name in a path such as `/v1/predictions/NAME/cancel`.
pub(super) fn name_in(uri: &Uri) -> &str {
    uri.path().split('/').nth(3).unwrap_or_default()
}

/// Parses a position as it is displayed.
pub(super) fn position(text: &str) -> Option<Position> {
    let (created_at, number) = text.split_once('.')?;
    Some(Position { created_at: created_at.parse().ok()?, number: number.parse().ok()? })
}

fn cursor(parameters: Parameters<'_>) -> Result<Option<Position>, Rejection> {
    let invalid = || Rejection::bad_request("cursor is invalid: take it from `next` of the previous page");
    parameters("cursor").map(|cursor| position(&cursor).ok_or_else(invalid)).transpose()
}

fn url(mut path: String, query: &[(&str, Option<String>)]) -> String {
    for (at, (name, value)) in
        query.iter().filter_map(|(name, value)| Some((name, value.as_ref()?))).enumerate()
    {
        // Writing to a String cannot fail.
        let _ = write!(path, "{}{name}={value}", if at == 0 { '?' } else { '&' });
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;
    use lineside_gateway_core::endpoints::{Endpoint, Route};

    #[test]
    fn every_request_is_read_back_from_its_url() {
        let id = JobId { member: NodeId::from_bytes([7; 16]), number: 42 };
        let cursor = Some(Position { created_at: 1_798_092_000_250, number: 9 });
        let results = FileId { id, of_batch: Some(ResultFile::Errors) };
        for request in [
            JobRequest::List(JobFilter {
                limit: None,
                status: None,
                cursor: None,
                key: None,
                fingerprint: None,
            }),
            JobRequest::List(JobFilter {
                limit: Some(3),
                status: Some(STATUSES[0]),
                cursor,
                key: None,
                fingerprint: None,
            }),
            JobRequest::List(JobFilter::of_key("a b&c+", Some([7; 32]))),
            JobRequest::Get(id, None),
            JobRequest::Get(
                id,
                Some(Watch { revision: "1.running".to_owned(), timeout: Duration::from_secs(2) }),
            ),
            JobRequest::Output(id),
            JobRequest::Cancel(id),
            JobRequest::Retry(id),
            JobRequest::Changes(Some(5)),
            JobRequest::ListDocuments { kind: Kind::File, count: 7, after: Some(id), cursor: None },
            JobRequest::ListDocuments { kind: Kind::Batch, count: 7, after: None, cursor },
            JobRequest::GetFile(results),
            JobRequest::FileContent(results, cursor),
            JobRequest::DeleteFile(FileId::uploaded(id)),
            JobRequest::GetBatch(id),
            JobRequest::CancelBatch(id),
        ] {
            let (method, url) = request.to_url();
            let uri: Uri = url.parse().unwrap();
            let Endpoint::Jobs(action) = Route::find(&method, uri.path()).unwrap().operation.endpoint else {
                panic!("{url} is no route of jobs");
            };
            assert_eq!(JobRequest::of_url(action, &uri).unwrap(), Some(request), "{url}");
        }
    }

    #[test]
    fn revision_cannot_add_parameters() {
        let id = JobId { member: NodeId::from_bytes([7; 16]), number: 42 };
        let watch = Watch { revision: "1&wait_ms=9 #".to_owned(), timeout: Duration::ZERO };
        let (_, url) = JobRequest::Get(id, Some(watch)).to_url();
        assert!(url.ends_with("?after=1%26wait%5Fms%3D9%20%23&wait_ms=0"), "{url}");
    }
}
