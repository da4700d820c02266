//! The one outbound HTTP client, for webhooks, traces, downloads and upstreams: reqwest with this product's TLS.
//!
//! It reuses connections and tries every address of a name. It follows no redirect, and ignores `HTTP_PROXY` and its
//! kin: no data leaves the cluster unless the settings name the destination. Only a [`DownloadClient`], which serves a
//! command and no member, can be given those variables.
//!
//! **Invariant:** no other crate names `reqwest`.

mod download;
mod service;

use std::{
    error::Error,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use http::{HeaderMap, Response, header};
use lineside_certs::{outside_client_config, system_roots, web_provider};
use parking_lot::Mutex;
use reqwest::{Client, ClientBuilder, Proxy, redirect::Policy};
pub use reqwest::{RequestBuilder, Url};
use rustls::{ClientConfig, RootCertStore};

pub use download::{DownloadClient, DownloadResponse, Proxies};
pub use service::{RequestBody, SendError, ServiceClient, ServiceResponse};

/// Longest wait for a connection. It is divided among the addresses of a name, so a dead one does not take all of it.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);

/// How long an unused connection is kept: less than the five seconds after which many servers close theirs.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// Most bytes of an unwanted body that are read to keep its connection.
const DRAINED_BYTES_MAX: usize = 64 << 10;

/// The settings of a client. They may change from one request to the next.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientOptions<'a> {
    /// File with the trusted CAs (PEM); `None` is the system's.
    pub ca_file: Option<&'a Path>,
    /// URL of an HTTP proxy; `None` connects directly.
    pub proxy: Option<&'a str>,
}

/// A pool of connections, which is replaced when its options or its CA file change.
#[derive(Debug, Default)]
pub struct HttpClient(Mutex<Option<(PoolKey, Client)>>);

#[derive(Debug, PartialEq, Eq)]
struct PoolKey {
    /// The CA file with its modification time; `None` if it cannot be read.
    ca: Option<(PathBuf, SystemTime)>,
    proxy: Option<String>,
}

impl HttpClient {
    /// Begins a POST request. Give it a timeout, and pass it to [`send`].
    ///
    /// # Errors
    /// The proxy's URL is invalid, or the URL has HTTPS and there are no trusted CAs.
    pub fn post(&self, url: Url, options: ClientOptions<'_>) -> Result<RequestBuilder, ClientError> {
        let ca = ca_file(options.ca_file);
        // Plain HTTP works on a machine without any CA.
        let ca = if url.scheme() == "https" { Some(ca?) } else { ca.ok() };
        let key = PoolKey { ca, proxy: options.proxy.map(str::to_owned) };
        let mut pool = self.0.lock();
        if let Some((_, client)) = pool.as_ref().filter(|(known, _)| *known == key) {
            return Ok(client.post(url));
        }
        let client = build(&key)?;
        Ok(pool.insert((key, client)).1.post(url))
    }
}

/// Sends a request, and returns the status and the headers of its response.
///
/// # Errors
/// There is no response. The text has the causes and not the URL, whose query may hold a secret.
pub async fn send(request: RequestBuilder) -> Result<Response<()>, ClientError> {
    let mut received = request.send().await.map_err(describe).map_err(ClientError::Request)?;
    let mut response = Response::new(());
    (*response.status_mut(), *response.headers_mut()) =
        (received.status(), std::mem::take(received.headers_mut()));
    // A body of unknown length may never end. Its connection is closed instead.
    if received.content_length().is_some_and(|length| length <= DRAINED_BYTES_MAX as u64) {
        while let Ok(Some(_)) = received.chunk().await {}
    }
    Ok(response)
}

/// Returns the `Retry-After` of a response, if it is given in seconds.
#[must_use]
pub fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    headers.get(header::RETRY_AFTER)?.to_str().ok()?.parse().ok().map(Duration::from_secs)
}

/// Why a client cannot be made, or its request has failed. No text has a URL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// There are no trusted CAs, or their file is unusable.
    #[error("{0}")]
    Authorities(String),
    /// The proxy's settings are invalid.
    #[error("{0}")]
    Proxy(String),
    /// The request got no complete response.
    #[error("{0}")]
    Request(String),
}

fn ca_file(named: Option<&Path>) -> Result<(PathBuf, SystemTime), ClientError> {
    let file = named.map(Path::to_owned).or_else(system_roots);
    let file = file.ok_or_else(|| {
        ClientError::Authorities(
            "this machine has no trusted CAs: install ca-certificates, or name a CA file in the settings"
                .to_owned(),
        )
    })?;
    match fs::metadata(&file).and_then(|metadata| metadata.modified()) {
        Ok(modified) => Ok((file, modified)),
        Err(error) => Err(ClientError::Authorities(format!("{}: {error}", file.display()))),
    }
}

fn build(PoolKey { ca, proxy }: &PoolKey) -> Result<Client, ClientError> {
    let builder = builder(tls(ca.as_ref().map(|(file, _)| file.as_path()))?);
    let builder = match proxy {
        Some(proxy) => builder.proxy(Proxy::all(proxy).map_err(describe).map_err(ClientError::Proxy)?),
        None => builder,
    };
    builder.build().map_err(describe).map_err(ClientError::Proxy)
}

/// Without a CA file, no server is trusted.
fn tls(ca_file: Option<&Path>) -> Result<ClientConfig, ClientError> {
    Ok(match ca_file {
        Some(file) => Arc::unwrap_or_clone(
            outside_client_config(file)
                .map_err(|error| ClientError::Authorities(format!("{}: {error}", file.display())))?,
        ),
        None => ClientConfig::builder_with_provider(web_provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| ClientError::Authorities(error.to_string()))?
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth(),
    })
}

/// What all clients share.
fn builder(tls: ClientConfig) -> ClientBuilder {
    Client::builder()
        .tls_backend_preconfigured(tls)
        .user_agent(concat!("lineside/", env!("CARGO_PKG_VERSION")))
        .redirect(Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .pool_idle_timeout(IDLE_TIMEOUT)
        .no_proxy()
}

fn describe(error: reqwest::Error) -> String {
    if error.is_timeout() {
        return "no response before the timeout".to_owned();
    }
    let error = error.without_url();
    // The outer errors say only "error sending request" and "client error".
    let causes = std::iter::successors(Some(&error as &dyn Error), |error| (*error).source());
    causes.last().map_or_else(String::new, ToString::to_string)
}

#[cfg(test)]
mod tests {
    use lineside_testing::PATIENCE;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    /// Accepts one connection, answers a request on it with each response, and returns their first lines.
    async fn serve(listener: &TcpListener, responses: &[&str]) -> Vec<String> {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut lines = Vec::new();
        for response in responses {
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap());
            }
            lines.push(String::from_utf8(request).unwrap().lines().next().unwrap().to_owned());
            stream.write_all(response.as_bytes()).await.unwrap();
        }
        lines
    }

    async fn post(client: &HttpClient, url: &str, proxy: Option<&str>) -> Result<u16, ClientError> {
        let request = client.post(url.parse().unwrap(), ClientOptions { proxy, ca_file: None })?;
        Ok(send(request.timeout(PATIENCE)).await?.status().as_u16())
    }

    const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";

    #[tokio::test]
    async fn requests_to_localhost_share_one_connection() {
        // Only IPv4 listens, while `localhost` may name ::1 first.
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://localhost:{}?line=4", listener.local_addr().unwrap().port());
        let client = HttpClient::default();
        let twice = async {
            let first = post(&client, &url, None).await;
            // The connection's task hands it back to the pool.
            tokio::task::yield_now().await;
            [first, post(&client, &url, None).await]
        };
        let (lines, statuses) = tokio::join!(serve(&listener, &[OK, OK]), twice);
        assert_eq!(statuses, [Ok(200), Ok(200)]);
        assert_eq!(lines, ["POST /?line=4 HTTP/1.1"; 2]);
    }

    #[tokio::test]
    async fn redirect_is_not_followed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/done", listener.local_addr().unwrap());
        let moved = ["HTTP/1.1 307 Moved\r\nlocation: /elsewhere\r\ncontent-length: 0\r\n\r\n"];
        let client = HttpClient::default();
        assert_eq!(tokio::join!(serve(&listener, &moved), post(&client, &url, None)).1, Ok(307));
    }

    #[tokio::test]
    async fn proxy_gets_the_whole_url() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = format!("http://{}", listener.local_addr().unwrap());
        let client = HttpClient::default();
        let (lines, status) =
            tokio::join!(serve(&listener, &[OK]), post(&client, "http://mes.invalid/done", Some(&proxy)));
        assert_eq!((lines, status), (vec!["POST http://mes.invalid/done HTTP/1.1".to_owned()], Ok(200)));
    }

    #[tokio::test]
    async fn error_names_the_cause_and_not_the_query() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/?secret=7", listener.local_addr().unwrap());
        let client = HttpClient::default();
        let error = tokio::join!(serve(&listener, &[""]), post(&client, &url, None)).1.unwrap_err();
        assert!(error.to_string().contains("closed") && !error.to_string().contains("secret"), "{error}");
    }

    #[test]
    fn missing_ca_file_fails_https_only() {
        let options = ClientOptions { ca_file: Some(Path::new("/nonexistent/ca.pem")), proxy: None };
        let client = HttpClient::default();
        assert!(client.post("http://mes.invalid".parse().unwrap(), options).is_ok());
        let error = client.post("https://mes.invalid".parse().unwrap(), options).unwrap_err();
        assert!(error.to_string().contains("/nonexistent/ca.pem"), "{error}");
    }
}
