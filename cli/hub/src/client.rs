//! Sends requests to the hub: redirects, the token, retries, and the meaning of error responses.

use std::time::Duration;

use http::{HeaderMap, HeaderValue, StatusCode, header};
use lineside_http::{DownloadClient, DownloadResponse, Url, retry_after};

use crate::{HubError, HubSettings};

/// Most redirects of one request. The hub takes up to three: to a new name, to its cache, to a CDN.
const REDIRECTS_MAX: usize = 10;

/// Most retries in a row that bring no new byte. Their pauses bridge 15 s, and a person waits for the error.
const RETRIES_MAX: u32 = 4;

/// Longest pause that a server can ask for: Hugging Face counts requests in windows of five minutes.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// What happens during a download.
#[derive(Debug)]
pub enum Event<'a> {
    /// A file is begun or resumed.
    File {
        /// Its path in the repository.
        path: &'a str,
        /// Its size.
        bytes: u64,
    },
    /// More bytes are on the disk.
    Progress {
        /// Bytes so far.
        done: u64,
        /// Bytes of all files. Grows once, if the graph names external data.
        total: u64,
    },
    /// A request failed, and is repeated.
    Retry {
        /// Why it failed.
        error: &'a HubError,
        /// The wait before the next one.
        pause: Duration,
    },
}

/// A client of Hugging Face or of a mirror.
pub struct Hub {
    client: DownloadClient,
    endpoint: Url,
    authorization: Option<HeaderValue>,
    retry_pause: Duration,
}

/// A successful response.
pub(crate) struct Response {
    host: String,
    inner: DownloadResponse,
}

impl Hub {
    /// Creates the client; nothing is sent yet.
    ///
    /// # Errors
    /// The trusted CAs cannot be read.
    pub fn new(settings: HubSettings) -> Result<Self, HubError> {
        let HubSettings { endpoint, authorization, proxies, retry_pause } = settings;
        let client =
            DownloadClient::new(proxies).map_err(|error| HubError::Environment(error.to_string()))?;
        Ok(Self { client, endpoint, authorization, retry_pause })
    }

    /// The URL below the endpoint with these path segments, each percent-encoded.
    pub(crate) fn url<'a>(&self, segments: impl IntoIterator<Item = &'a str>) -> Url {
        let mut url = self.endpoint.clone();
        url.path_segments_mut().expect("an HTTP URL has a path").pop_if_empty().extend(segments);
        url
    }

    /// Requests a resource from the byte `offset` on, and follows redirects.
    pub(crate) async fn get(&self, mut url: Url, offset: u64) -> Result<Response, HubError> {
        for _ in 0..=REDIRECTS_MAX {
            let is_endpoint = url.origin() == self.endpoint.origin();
            let host = url.host_str().unwrap_or_default().to_owned();
            // Without it, a server may compress.
            let mut headers =
                HeaderMap::from_iter([(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"))]);
            if let Some(authorization) = self.authorization.as_ref().filter(|_| is_endpoint) {
                headers.insert(header::AUTHORIZATION, authorization.clone());
            }
            if offset > 0 {
                let range = format!("bytes={offset}-").try_into().expect("digits are valid in a header");
                headers.insert(header::RANGE, range);
            }
            let response = match self.client.get(url.clone(), headers).await {
                Ok(inner) => Response { host, inner },
                Err(cause) => return Err(HubError::Network { host, cause: cause.to_string() }),
            };
            match response.status() {
                status if status.is_success() => return Ok(response),
                status if status.is_redirection() => url = redirect(&url, response.header("location"))?,
                _ => return Err(response.into_error(is_endpoint)),
            }
        }
        Err(HubError::Protocol(format!("more than {REDIRECTS_MAX} redirects")))
    }

    /// Waits before the next attempt and counts it in `retries`, or returns the error if none should follow.
    pub(crate) async fn back_off(
        &self,
        error: HubError,
        retries: &mut u32,
        report: &mut impl FnMut(Event<'_>),
    ) -> Result<(), HubError> {
        if !error.is_retryable() || *retries == RETRIES_MAX {
            return Err(error);
        }
        let pause = match &error {
            HubError::Status { retry_after: Some(pause), .. } => RETRY_AFTER_MAX.min(*pause),
            _ => self.retry_pause * (1 << *retries),
        };
        *retries += 1;
        report(Event::Retry { error: &error, pause });
        tokio::time::sleep(pause).await;
        Ok(())
    }
}

fn redirect(from: &Url, location: Option<&str>) -> Result<Url, HubError> {
    let to = location.and_then(|location| from.join(location).ok());
    // The listing has the hashes, so it must never come over plain HTTP from an HTTPS endpoint.
    to.filter(|to| to.scheme() == "https" || to.scheme() == from.scheme())
        .ok_or_else(|| HubError::Protocol("a redirect has no target, or leaves HTTPS".to_owned()))
}

impl Response {
    pub(crate) fn status(&self) -> StatusCode {
        self.inner.status()
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.inner.headers().get(name)?.to_str().ok()
    }

    /// The next part of the body; `None` at its end.
    pub(crate) async fn chunk(&mut self) -> Result<Option<impl AsRef<[u8]> + use<>>, HubError> {
        let chunk = self.inner.chunk().await;
        chunk.map_err(|cause| self.broken(cause.to_string()))
    }

    pub(crate) fn broken(&self, cause: String) -> HubError {
        HubError::Network { host: self.host.clone(), cause }
    }

    fn into_error(self, is_endpoint: bool) -> HubError {
        let status = self.status();
        let is_about_token =
            self.header("x-error-message").is_some_and(|text| text.contains("Invalid credentials"));
        match (status.as_u16(), self.header("x-error-code")) {
            (_, Some("GatedRepo")) => HubError::Gated,
            (_, Some("RevisionNotFound")) => HubError::NoRevision,
            (401, _) if is_about_token => HubError::InvalidToken,
            // A CDN's rejection says nothing about the repository, nor does a proxy's, which has no such header.
            (401 | 404, _) if is_endpoint => HubError::NoAccess(status),
            (403, _) if is_endpoint && self.header("x-error-message").is_some() => HubError::NoAccess(status),
            (code, _) => {
                // Every response has that header, also an error that has another cause.
                let reset = self.header("ratelimit").filter(|_| code == 429).and_then(rate_limit_reset);
                HubError::Status {
                    status,
                    retry_after: retry_after(self.inner.headers()).or(reset),
                    host: self.host,
                }
            }
        }
    }
}

/// The time until a spent quota returns, from a `RateLimit` header such as `"api";r=0;t=55`.
fn rate_limit_reset(header: &str) -> Option<Duration> {
    let number = |policy: &str, name: &str| {
        policy.split(';').find_map(|pair| pair.trim().strip_prefix(name)?.parse::<u64>().ok())
    };
    let spent =
        header.split(',').filter(|policy| number(policy, "r=").is_none_or(|remaining| remaining == 0));
    spent.filter_map(|policy| number(policy, "t=")).max().map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_may_be_relative_and_never_leaves_https() {
        let from: Url = "https://hub.invalid/a/b".parse().unwrap();
        assert_eq!(redirect(&from, Some("/c?d")).unwrap().as_str(), "https://hub.invalid/c?d");
        for location in [None, Some("http://hub.invalid/c"), Some("file:///c")] {
            assert!(redirect(&from, location).is_err(), "{location:?}");
        }
    }

    #[test]
    fn the_pause_is_that_of_the_quota_which_is_spent() {
        let seconds = |header| rate_limit_reset(header).map(|pause| pause.as_secs());
        assert_eq!(seconds(r#""api";r=0;t=55"#), Some(55));
        assert_eq!(seconds(r#""daily";r=9;t=9000, "api"; t=7; r=0"#), Some(7));
        assert_eq!(seconds("soon"), None);
    }
}
