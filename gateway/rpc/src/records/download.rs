//! `GET /v1/records/csv`: all records of a search, streamed page by page.

use futures_util::{StreamExt as _, TryStreamExt as _, future::ready, stream};
use http::{HeaderName, HeaderValue, StatusCode, header};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use lineside_gateway_core::{
    admission::capacity::Permit,
    errors::invalid,
    transport::{
        body::{BodyError, OutBody},
        response::HttpResponse,
    },
};
use lineside_records::{
    PAGE_RECORDS_MAX, Search,
    export::csv::{self, Separator},
};
use lineside_wire::{Fault, FaultCode};
use serde_json::{Map, Value};
use tokio::time::Instant;

use crate::records::{
    RecordService,
    backend::{SearchResult, decode},
    params::{SearchParams, read},
};

/// Names the members whose records a partial download lacks.
const UNREACHABLE: HeaderName = HeaderName::from_static("x-lineside-unreachable");

struct Download {
    service: RecordService,
    /// That of the next page; `None` at the end.
    search: Option<Search>,
    /// The members that the client knows to be missing.
    missing: Vec<String>,
    separator: Separator,
    _permit: Permit,
}

pub(crate) async fn csv(
    service: RecordService,
    mut fields: Map<String, Value>,
    permit: Permit,
) -> Result<HttpResponse, Fault> {
    let is_partial = fields.remove("partial") == Some(true.into());
    let separator = match fields.remove("separator").as_ref().and_then(Value::as_str) {
        None | Some("comma") => Separator::Comma,
        Some("semicolon") => Separator::Semicolon,
        Some(_) => return Err(invalid("separator must be comma or semicolon")),
    };
    let params: SearchParams = read(fields)?;
    if params.limit.is_some() || params.cursor.is_some() {
        return Err(invalid("the download has all records of its filters: leave out limit and cursor"));
    }
    let search = Some(Search { limit: PAGE_RECORDS_MAX, ..service.scoped(params)? });
    let mut download = Download { service, search, missing: Vec::new(), separator, _permit: permit };
    let first = download.next_page(is_partial).await?.unwrap_or_default();

    let attachment = HeaderValue::from_static("attachment; filename=\"records.csv\"");
    let mut headers = vec![(header::CONTENT_DISPOSITION, attachment)];
    let missing = HeaderValue::try_from(download.missing.join(", ").into_bytes())
        .ok()
        .filter(|names| !names.is_empty());
    headers.extend(missing.map(|names| (UNREACHABLE, names)));
    // A later error breaks the transfer, so that a part of the file does not pass for all of it.
    let rest = stream::try_unfold(download, async |mut download| {
        Ok::<_, Fault>(download.next_page(false).await?.map(|rows| (rows, download)))
    });
    let pages = stream::once(ready(Ok(csv::header(separator) + &first))).chain(rest);
    let frames =
        pages.map_ok(|rows| Frame::data(rows.into())).map_err(|fault| BodyError::from(fault.message));
    let body = OutBody::Stream(StreamBody::new(frames).boxed_unsync());
    Ok(HttpResponse { headers, ..HttpResponse::new(StatusCode::OK, csv::CONTENT_TYPE, body) })
}

impl Download {
    /// Returns the rows of the next page. Unless it `may_miss` them, further members that do not respond are an error.
    async fn next_page(&mut self, may_miss: bool) -> Result<Option<String>, Fault> {
        let Some(search) = self.search.take() else { return Ok(None) };
        let deadline = self.service.shared().deadline(Instant::now(), None);
        let found: SearchResult = decode(self.service.search(search.clone(), deadline).await?).await?;
        if may_miss {
            self.missing = found.unreachable;
        } else if found.unreachable.iter().any(|name| !self.missing.contains(name)) {
            let names = found.unreachable.join(", ");
            let text = format!("the records of {names} cannot be read now: try again, or add partial=true");
            return Err(Fault::new(FaultCode::Unreachable, text));
        }
        self.search = found.page.next.map(|cursor| Search { cursor: Some(cursor), ..search });
        Ok(Some(found.page.records.iter().map(|record| csv::row(record, self.separator)).collect()))
    }
}
