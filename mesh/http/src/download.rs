//! GET requests with a streamed response. The caller follows redirects, and so decides which headers each host gets.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use lineside_certs::system_roots;
use reqwest::{Client, NoProxy, Proxy, Response, Url};

use crate::{ClientError, builder, describe, tls};

/// Longest silence of a server. A mirror may fetch a file before it responds; a download as a whole has no timeout.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// The proxies of a [`DownloadClient`]; none by default. Not `Debug`, because their URLs may hold passwords.
#[derive(Clone, Default)]
pub struct Proxies(Vec<Proxy>);

impl Proxies {
    /// Reads `http_proxy`, `https_proxy`, `all_proxy` and `no_proxy`, in lower or upper case.
    ///
    /// # Errors
    /// A variable does not name an HTTP proxy. The text has its name and not its value.
    pub fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Result<Self, ClientError> {
        let find = |name: &str| {
            let mut spellings = [name.to_owned(), name.to_ascii_uppercase()].into_iter();
            spellings
                .find_map(|name| variable(&name).filter(|value| !value.is_empty()).map(|value| (name, value)))
        };
        let exceptions = find("no_proxy").map(|(_, hosts)| hosts).unwrap_or_default();
        let mut proxies = Vec::new();
        for scheme in ["http", "https"] {
            let Some((name, url)) = find(&format!("{scheme}_proxy")).or_else(|| find("all_proxy")) else {
                continue;
            };
            let url = Url::parse(&if url.contains("://") { url } else { format!("http://{url}") }).ok();
            let url = url.filter(|url| matches!(url.scheme(), "http" | "https")).ok_or_else(|| {
                ClientError::Proxy(format!(
                    "{name} is not the URL of an HTTP proxy, such as http://proxy:3128"
                ))
            })?;
            let (hosts, exceptions) = (NoProxy::from_string(&exceptions), exceptions.clone());
            let proxy =
                move |to: &Url| (to.scheme() == scheme && !is_excepted(&exceptions, to)).then(|| url.clone());
            proxies.push(Proxy::custom(proxy).no_proxy(hosts));
        }
        Ok(Self(proxies))
    }
}

/// Matches the entries that [`NoProxy`] does not: `HOST:PORT`, and `*` for an IP address.
fn is_excepted(exceptions: &str, to: &Url) -> bool {
    let host = to.host_str().unwrap_or_default();
    let address = format!(".{host}:{}", to.port_or_known_default().unwrap_or_default());
    let mut entries =
        exceptions.split(',').map(|entry| entry.trim().trim_start_matches('.').to_ascii_lowercase());
    entries.any(|entry| entry == "*" || address.ends_with(&format!(".{entry}")))
}

/// A pool of connections that trusts the system's CAs, or those in `SSL_CERT_FILE`.
pub struct DownloadClient(Client);

impl DownloadClient {
    /// Creates the pool; nothing is connected yet.
    ///
    /// # Errors
    /// The CA file cannot be read.
    pub fn new(proxies: Proxies) -> Result<Self, ClientError> {
        let builder = builder(tls(system_roots().as_deref())?).read_timeout(READ_TIMEOUT);
        let builder = proxies.0.into_iter().fold(builder, |builder, proxy| builder.proxy(proxy));
        builder.build().map(Self).map_err(describe).map_err(ClientError::Proxy)
    }

    /// Sends a GET request, and waits for the head of its response.
    ///
    /// # Errors
    /// There is no response. The text has the cause and not the URL.
    pub async fn get(&self, url: Url, headers: HeaderMap) -> Result<DownloadResponse, ClientError> {
        self.0
            .get(url)
            .headers(headers)
            .send()
            .await
            .map(DownloadResponse)
            .map_err(describe)
            .map_err(ClientError::Request)
    }
}

/// A response whose body is not read yet.
pub struct DownloadResponse(Response);

impl DownloadResponse {
    /// Its status.
    #[must_use]
    pub fn status(&self) -> StatusCode {
        self.0.status()
    }

    /// Its headers.
    #[must_use]
    pub fn headers(&self) -> &HeaderMap {
        self.0.headers()
    }

    /// The next part of the body; `None` at its end.
    ///
    /// # Errors
    /// The connection broke or timed out.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, ClientError> {
        self.0.chunk().await.map_err(describe).map_err(ClientError::Request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_covers_addresses_and_a_port_only_itself() {
        let is_direct = |exceptions, url: &str| is_excepted(exceptions, &url.parse().unwrap());
        assert!(
            is_direct("mes, *", "http://10.0.0.7/") && is_direct("10.0.0.7:8080", "http://10.0.0.7:8080/")
        );
        assert!(is_direct("Mirror.lan:443", "https://eu.mirror.lan/"));
        assert!(
            !is_direct("mirror.lan:8080,", "https://mirror.lan/")
                && !is_direct("or.lan:443", "https://mirror.lan/")
        );
    }
}
