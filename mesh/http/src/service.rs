//! Many requests to one service: bodies are not copied, no file is touched, and a cut link is noticed in seconds.

use std::{
    error::Error,
    io,
    path::{Path, PathBuf},
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    thread::{self, ThreadId},
    time::{Duration, SystemTime},
    vec,
};

use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use http_body::{Body, Frame, SizeHint};
use lineside_certs::device_client_config;
use parking_lot::Mutex;
use reqwest::{Client, Proxy, Request, Response, Url};
use rustls::{CertificateError, ClientConfig};

use crate::{ClientError, ClientOptions, builder, ca_file, describe, tls};

/// Longest wait for a connection with its TLS handshake, and for a TCP acknowledgement. It allows for one lost SYN on a
/// satellite link.
const LINK_TIMEOUT: Duration = Duration::from_secs(3);

/// Time between TCP keepalive probes. They find a cut link while a response is awaited and nothing else is sent.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// A pool of connections for each calling thread, so that a request never waits for another thread's runtime.
pub struct ServiceClient {
    ca: Option<(PathBuf, SystemTime)>,
    tls: ClientConfig,
    proxy: Option<Proxy>,
    pools: Mutex<Vec<(ThreadId, Client)>>,
}

/// Why a response did not come, or did not end. No text has the URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SendError {
    /// No connection came about, so nothing was sent.
    Connect(String),
    /// The server's certificate is not trusted, so nothing was sent.
    Certificate {
        /// What TLS says.
        cause: String,
        /// Whether its time is over, by this machine's clock.
        is_expired: bool,
    },
    /// The other host stopped acknowledging packets.
    LinkDown,
    /// The connection was closed, or what came is not HTTP.
    Broken(String),
}

impl ServiceClient {
    /// Blocks while it reads the CA file, which it does only if `uses_tls`.
    ///
    /// # Errors
    /// There are no trusted CAs, or the proxy's URL is invalid.
    pub fn new(options: ClientOptions<'_>, uses_tls: bool) -> Result<Self, ClientError> {
        let ca = uses_tls.then(|| ca_file(options.ca_file)).transpose()?;
        let tls = tls(ca.as_ref().map(|(file, _)| file.as_path()))?;
        let proxy =
            options.proxy.map(Proxy::all).transpose().map_err(describe).map_err(ClientError::Proxy)?;
        Ok(Self { ca, tls, proxy, pools: Mutex::default() })
    }

    /// For a device whose own certificate may be in `file`, in place of its CA's. Blocks while it reads it.
    ///
    /// # Errors
    /// The file cannot be read, or has no certificate.
    pub fn for_device(file: &Path) -> Result<Self, ClientError> {
        let tls = device_client_config(file)
            .map_err(|error| ClientError::Authorities(format!("{}: {error}", file.display())))?;
        Ok(Self { ca: Some(ca_file(Some(file))?), tls, proxy: None, pools: Mutex::default() })
    }

    /// Whether its CA file has changed since it was read. Blocks.
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        self.ca.as_ref().is_some_and(|read| ca_file(Some(&read.0)).as_ref() != Ok(read))
    }

    /// Sends a request, and waits for the head of its response. It has no timeout while the link is up.
    ///
    /// # Errors
    /// There is no response.
    pub async fn send(
        &self,
        method: Method,
        url: Url,
        headers: HeaderMap,
        body: RequestBody,
    ) -> Result<ServiceResponse, SendError> {
        let mut request = Request::new(method, url);
        *request.headers_mut() = headers;
        *request.body_mut() = Some(reqwest::Body::wrap(body));
        self.pool()?.execute(request).await.map(ServiceResponse).map_err(send_error)
    }

    fn pool(&self) -> Result<Client, SendError> {
        let thread = thread::current().id();
        let mut pools = self.pools.lock();
        if let Some((_, pool)) = pools.iter().find(|(owner, _)| *owner == thread) {
            return Ok(pool.clone());
        }
        let builder = builder(self.tls.clone())
            .connect_timeout(LINK_TIMEOUT)
            .tcp_nodelay(true)
            .tcp_keepalive(KEEPALIVE_INTERVAL)
            .tcp_keepalive_interval(KEEPALIVE_INTERVAL);
        #[cfg(target_os = "linux")]
        let builder = builder.tcp_user_timeout(LINK_TIMEOUT);
        let builder = self.proxy.iter().cloned().fold(builder, |builder, proxy| builder.proxy(proxy));
        let pool = builder.build().map_err(|error| SendError::Connect(describe(error)))?;
        pools.push((thread, pool.clone()));
        Ok(pool)
    }
}

/// A body of known length, in pieces.
pub struct RequestBody {
    pieces: vec::IntoIter<Bytes>,
    left: u64,
    is_sent: Arc<OnceLock<bool>>,
}

impl RequestBody {
    /// The body sets `is_sent` before its first byte leaves. Whoever sets it to `false` first keeps it from leaving.
    #[must_use]
    pub fn new(pieces: Vec<Bytes>, is_sent: Arc<OnceLock<bool>>) -> Self {
        let left = pieces.iter().map(|piece| piece.len() as u64).sum();
        Self { pieces: pieces.into_iter(), left, is_sent }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if !*self.is_sent.get_or_init(|| true) {
            return Poll::Ready(Some(Err(io::Error::other("the request was cancelled"))));
        }
        let piece = self.pieces.next();
        self.left -= piece.as_ref().map_or(0, |piece| piece.len() as u64);
        Poll::Ready(piece.map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.left == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}

/// A response whose body is not read yet. Dropped before its end, it closes its connection.
pub struct ServiceResponse(Response);

impl ServiceResponse {
    /// Its status.
    #[must_use]
    pub fn status(&self) -> StatusCode {
        self.0.status()
    }

    /// Takes its headers.
    pub fn take_headers(&mut self) -> HeaderMap {
        std::mem::take(self.0.headers_mut())
    }

    /// The length of the rest of its body, if the server has announced it.
    #[must_use]
    pub fn content_length(&self) -> Option<u64> {
        self.0.content_length()
    }

    /// The next part of the body; `None` at its end. Cancel safe.
    ///
    /// # Errors
    /// The connection broke.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, SendError> {
        self.0.chunk().await.map_err(send_error)
    }
}

fn certificate_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a CertificateError> {
    if let Some(rustls::Error::InvalidCertificate(error)) = error.downcast_ref() {
        return Some(error);
    }
    // The source of an I/O error skips the error that it wraps.
    match error.downcast_ref::<io::Error>() {
        Some(error) => certificate_error(error.get_ref()?),
        None => certificate_error(error.source()?),
    }
}

fn send_error(error: reqwest::Error) -> SendError {
    match (error.is_connect(), error.is_timeout()) {
        (true, true) => SendError::Connect(format!("no connection within {} s", LINK_TIMEOUT.as_secs())),
        (true, false) => match certificate_error(&error) {
            Some(why) => {
                let is_expired =
                    matches!(why, CertificateError::Expired | CertificateError::ExpiredContext { .. });
                SendError::Certificate { cause: describe(error), is_expired }
            }
            None => SendError::Connect(describe(error)),
        },
        // The client sets no timeout of its own after connecting, so this one is TCP's.
        (false, true) => SendError::LinkDown,
        (false, false) => SendError::Broken(describe(error)),
    }
}
