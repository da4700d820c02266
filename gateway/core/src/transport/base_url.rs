//! The URL under which a proxy serves this gateway, for the URLs in responses. Pure.
//!
//! The proxy removes its path prefix from requests, and names it in `X-Forwarded-Prefix`. That changes only the response to
//! the same request, so the sender need not be trusted.

use std::{collections::BTreeMap, sync::Arc};

use http::{HeaderMap, HeaderValue, header};
use lineside_wire::Fault;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{
    body::{MemoryBudget, OutBody, Pieces},
    response::HttpResponse,
};
use crate::errors::{has_run, invalid};

const PREFIX: &str = "x-forwarded-prefix";
const PROTO: &str = "x-forwarded-proto";
const HOST: &str = "x-forwarded-host";

/// Longest prefix, and longest host, in bytes: a list of jobs repeats them thousands of times.
const PART_BYTES_MAX: usize = 260;

/// The prefix of the gateway's own paths: empty, `/prefix`, or `https://host/prefix`. It needs no escaping in JSON or
/// in a header.
#[derive(Clone, Debug, Default)]
pub struct BaseUrl(String);

impl BaseUrl {
    /// Reads a proxy's headers.
    ///
    /// # Errors
    /// The prefix is not a path.
    pub fn of(headers: &HeaderMap) -> Result<Self, Fault> {
        let text = |name: &str| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
        let mut prefix = String::new();
        // Each proxy of a chain adds the prefix that it has removed.
        for line in headers.get_all(PREFIX) {
            for part in String::from_utf8_lossy(line.as_bytes()).split(',') {
                let part = part.trim().trim_end_matches('/');
                prefix.push_str(part);
                // Two slashes would begin the name of another host.
                let is_path = part.starts_with('/') && !part.contains("//");
                if !(part.is_empty() || is_path && consists_of(&prefix, "/-._~%@:+")) {
                    return Err(invalid(format!(
                        "X-Forwarded-Prefix must be a path of at most {PART_BYTES_MAX} bytes, such as /lineside"
                    )));
                }
            }
        }
        if prefix.is_empty() {
            return Ok(Self::default());
        }
        let scheme = text(PROTO).filter(|scheme| *scheme == "http" || *scheme == "https");
        let host = text(HOST).filter(|host| consists_of(host, "-._:[]"));
        // Replicate's client appends a path to its own base URL, and would send the prefix twice.
        let origin = scheme.zip(host).map(|(scheme, host)| format!("{scheme}://{host}"));
        Ok(Self(origin.unwrap_or_default() + &prefix))
    }

    /// Returns the gateway's own path for a URL from one of its responses.
    pub fn strip<'a>(&self, url: &'a str) -> &'a str {
        url.strip_prefix(self.0.as_str()).unwrap_or(url)
    }

    /// Returns a document of the gateway with its URLs under this base; `None` if that changes nothing.
    ///
    /// This edits the JSON text, because a job's document may come from another gateway.
    pub fn in_json(&self, json: &[u8]) -> Option<String> {
        if self.0.is_empty() {
            return None;
        }
        let json = std::str::from_utf8(json).ok()?;
        let mut offsets = Vec::new();
        serde_json::from_str::<Links<'_>>(json).ok()?.find_paths(json, &mut offsets);
        offsets.sort_unstable();
        let (mut changed, mut copied) = (String::new(), 0);
        for offset in offsets {
            changed.extend([&json[copied..offset], self.0.as_str()]);
            copied = offset;
        }
        (copied > 0).then(|| changed + &json[copied..])
    }

    /// Returns a response with its `Location` under this base.
    pub fn in_location(&self, mut response: HttpResponse) -> HttpResponse {
        for (_, location) in response.headers.iter_mut().filter(|(name, _)| *name == header::LOCATION) {
            let url = [self.0.as_bytes(), location.as_bytes()].concat();
            *location = HeaderValue::from_bytes(&url).expect("both parts are legal");
        }
        response
    }

    /// Applies [`Self::in_location`] and [`Self::in_json`]. The body must be the gateway's own, not a model's or a user's.
    ///
    /// # Errors
    /// There is no memory for the longer body.
    pub fn in_response(
        &self,
        mut response: HttpResponse,
        bodies: &Arc<MemoryBudget>,
    ) -> Result<HttpResponse, Fault> {
        if self.0.is_empty() {
            return Ok(response);
        }
        let OutBody::Pieces(pieces) = &mut response.body else { return Ok(response) };
        let mut json = Vec::new();
        while let Some(piece) = pieces.next_piece() {
            json.extend_from_slice(&piece);
        }
        let json = self.in_json(&json).map_or(json, String::into_bytes);
        let reservation = bodies.reserve(json.len()).map_err(has_run)?;
        response.body = Pieces::new(json, Vec::new()).holding(reservation).into();
        Ok(self.in_location(response))
    }
}

fn consists_of(text: &str, others: &str) -> bool {
    (1..=PART_BYTES_MAX).contains(&text.len())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
}

/// Where jobs, files, their lists, and the OpenAPI and OpenRPC documents have URLs.
#[derive(Deserialize)]
struct Links<'a> {
    #[serde(borrow, alias = "next")]
    url: Option<&'a RawValue>,
    #[serde(borrow, default)]
    urls: BTreeMap<&'a str, &'a RawValue>,
    #[serde(borrow, default, alias = "data", alias = "methods")]
    results: Vec<Links<'a>>,
    #[serde(borrow, default)]
    servers: Vec<Links<'a>>,
}

impl Links<'_> {
    /// Adds the offset of each path in `json`, which this was read from.
    fn find_paths(&self, json: &str, offsets: &mut Vec<usize>) {
        let urls = self.url.iter().chain(self.urls.values()).map(|url| url.get());
        let paths = urls.filter(|url| url.starts_with("\"/"));
        offsets.extend(paths.map(|path| path.as_ptr().addr() - json.as_ptr().addr() + 1));
        for inner in self.results.iter().chain(&self.servers) {
            inner.find_paths(json, offsets);
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
    use serde_json::{Value, json};

    use super::*;

    /// Reads the values of the prefix, the scheme and the host.
    fn base(values: &[&str]) -> Result<BaseUrl, Fault> {
        let values = values.iter().map(|value| HeaderValue::from_bytes(value.as_bytes()).unwrap());
        BaseUrl::of(
            &[PREFIX, PROTO, HOST].map(http::HeaderName::from_static).into_iter().zip(values).collect(),
        )
    }

    fn changed(base: &BaseUrl, document: &Value) -> Option<Value> {
        base.in_json(document.to_string().as_bytes()).map(|json| serde_json::from_str(&json).unwrap())
    }

    #[test]
    fn a_base_is_absolute_if_the_proxy_names_scheme_and_host() {
        let cases: &[(&[&str], &str)] = &[
            (&[], ""),
            (&["/", "https", "vision.example.com"], ""),
            (&["/a/b/"], "/a/b"),
            (&["/a/, /, /b"], "/a/b"),
            (&["/a", "https"], "/a"),
            (&["/a", "javascript", "vision.example.com"], "/a"),
            (&["/a", "https", "user@vision.example.com"], "/a"),
            (&["/a", "https", "vision.example.com:8443"], "https://vision.example.com:8443/a"),
        ];
        for (values, expected) in cases {
            assert_eq!(base(values).unwrap().0, *expected, "{values:?}");
        }
    }

    #[test]
    fn a_prefix_that_is_no_path_is_rejected() {
        for prefix in
            ["a", "//other.example", "/\\other.example", "/a\"", "/a?b", "/a, b", "/,//b", &"/a".repeat(200)]
        {
            assert!(base(&[prefix]).unwrap_err().message.contains("X-Forwarded-Prefix"), "{prefix}");
        }
    }

    #[test]
    fn urls_change_and_a_models_output_does_not() {
        let output = json!({"url": "/a", "urls": {"get": "/b"}});
        let list = |base: &str| {
            let job = json!({"output": output, "urls": {"get": format!("{base}/v1/predictions/7")}});
            json!({"next": format!("{base}/v1/predictions?cursor=7"), "results": [job, job]})
        };
        let base = base(&["/p"]).unwrap();
        assert_eq!(changed(&base, &list("")), Some(list("/p")));
        assert_eq!(changed(&base, &json!({"next": null, "servers": [{"url": "lineside/1"}]})), None);
        assert_eq!(changed(&BaseUrl::default(), &list("")), None);
    }

    #[test]
    fn no_accepted_headers_break_a_document() {
        let pieces = ["/", "/", "a", "https", "\"", "\\", ":", "%", " ", ",", "é"];
        let mut random = StdRng::seed_from_u64(lineside_testing::seed());
        let mut text = || -> String {
            (0..random.random_range(0..5)).map(|_| pieces[random.random_range(0..pieces.len())]).collect()
        };
        for _ in 0..2000 {
            let Ok(base) = base(&[&text(), "https", &text()]) else { continue };
            let document = json!({"error": text(), "url": "/v2"});
            let changed = changed(&base, &document).unwrap_or_else(|| document.clone());
            assert_eq!(base.strip(changed["url"].as_str().unwrap()), "/v2", "{base:?}");
            assert_eq!(changed["error"], document["error"]);
        }
    }
}
