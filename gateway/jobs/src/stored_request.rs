//! Builds the HTTP request that a job stores.

use bytes::Bytes;
use http::{Method, header};
use lineside_jobs::Request;

pub(crate) fn post(target: String, media: &str, body: Bytes) -> Request {
    let headers = vec![(header::CONTENT_TYPE.to_string(), media.to_owned())];
    Request { method: Method::POST.to_string(), target, headers, body }
}

pub(crate) fn model_path(name: &str, version: Option<&str>) -> String {
    let version = version.map(|version| format!("/versions/{version}")).unwrap_or_default();
    format!("/v2/models/{name}{version}")
}
