//! A small HTTP client: one kept connection, one request at a time.

use std::{io, net::SocketAddr, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, Method, Request};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::{net::TcpStream, task::JoinSet, time::timeout};

/// Longest wait for an answer: past every deadline that a gateway allows by default.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// Headers of the gateway.
pub mod header {
    /// Bytes of JSON before the binary tensors.
    pub const JSON_LENGTH: &str = "inference-header-content-length";
    /// Milliseconds that the gateway is given for a request.
    pub const TIMEOUT: &str = "x-request-timeout-ms";
    /// Which node did the work.
    pub const NODE: &str = "x-lineside-node";
    /// How many tries it took.
    pub const ATTEMPTS: &str = "x-lineside-attempts";
}

/// One client of a gateway.
#[derive(Debug)]
pub struct Http {
    address: SocketAddr,
    connection: Option<SendRequest<Full<Bytes>>>,
    // Ends the connection with the client.
    tasks: JoinSet<()>,
}

/// What the server said.
#[derive(Clone, Debug)]
pub struct HttpAnswer {
    /// The status code.
    pub status: u16,
    pub(crate) headers: HeaderMap,
    /// The body, whole.
    pub body: Bytes,
}

/// The body of an inference: JSON, and what may follow it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Body {
    /// All of it.
    pub bytes: Bytes,
    /// How much of it is JSON, when tensors follow.
    pub json_length: Option<usize>,
}

impl HttpAnswer {
    /// A header's value.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// All headers, those that are no text left out.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        self.headers.iter().filter_map(|(name, value)| Some((name.as_str(), value.to_str().ok()?)))
    }

    /// The body as text.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body as JSON.
    ///
    /// # Panics
    /// It is none.
    #[must_use]
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {}", self.text()))
    }
}

impl Http {
    /// A client that connects when it is used first.
    #[must_use]
    pub fn new(address: SocketAddr) -> Self {
        Self { address, connection: None, tasks: JoinSet::new() }
    }

    /// Asks for a path.
    ///
    /// # Errors
    /// There was no whole answer.
    pub async fn get(&mut self, path: &str) -> io::Result<HttpAnswer> {
        self.get_with(path, &[]).await
    }

    /// Like [`Http::get`], with headers.
    ///
    /// # Errors
    /// As [`Http::get`].
    pub async fn get_with(&mut self, path: &str, headers: &[(&str, &str)]) -> io::Result<HttpAnswer> {
        self.send(Method::GET, path, headers, Bytes::new()).await
    }

    /// Has something deleted.
    ///
    /// # Errors
    /// As [`Http::get`].
    pub async fn delete(&mut self, path: &str) -> io::Result<HttpAnswer> {
        self.send(Method::DELETE, path, &[], Bytes::new()).await
    }

    /// Sends a body.
    ///
    /// # Errors
    /// As [`Http::get`].
    pub async fn post(
        &mut self,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<HttpAnswer> {
        self.send(Method::POST, path, headers, Bytes::copy_from_slice(body)).await
    }

    /// Puts a body somewhere.
    ///
    /// # Errors
    /// As [`Http::get`].
    pub async fn put(&mut self, path: &str, body: &[u8]) -> io::Result<HttpAnswer> {
        self.put_with(path, &[], body).await
    }

    /// Like [`Http::put`], with headers.
    ///
    /// # Errors
    /// As [`Http::get`].
    pub async fn put_with(
        &mut self,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<HttpAnswer> {
        self.send(Method::PUT, path, headers, Bytes::copy_from_slice(body)).await
    }

    /// Sends an inference. The deadline is told to the gateway; holding it is the caller's business.
    ///
    /// # Errors
    /// As [`Http::get`].
    pub async fn infer(&mut self, path: &str, body: &Body, deadline: Duration) -> io::Result<HttpAnswer> {
        let deadline = deadline.as_millis().to_string();
        let json_length = body.json_length.map(|length| length.to_string());
        let mut headers = vec![(header::TIMEOUT, deadline.as_str())];
        headers.extend(json_length.as_deref().map(|length| (header::JSON_LENGTH, length)));
        self.send(Method::POST, path, &headers, body.bytes.clone()).await
    }

    async fn send(
        &mut self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> io::Result<HttpAnswer> {
        let mut request =
            Request::builder().method(method).uri(path).header(http::header::HOST, self.address.to_string());
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Full::new(body)).map_err(io::Error::other)?;
        let answer = timeout(ANSWER_WITHIN, self.exchange(request)).await;
        answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    async fn exchange(&mut self, request: Request<Full<Bytes>>) -> io::Result<HttpAnswer> {
        // Put back with the whole answer only: else an answer that nobody waits for may still come on it.
        let mut connection = match self.connection.take() {
            Some(connection) if !connection.is_closed() => connection,
            Some(_) | None => self.connect().await?,
        };
        connection.ready().await.map_err(io::Error::other)?;
        let answer = connection.send_request(request).await.map_err(io::Error::other)?;
        let (head, body) = answer.into_parts();
        let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
        self.connection = Some(connection);
        Ok(HttpAnswer { status: head.status.as_u16(), headers: head.headers, body })
    }

    async fn connect(&mut self) -> io::Result<SendRequest<Full<Bytes>>> {
        let stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        self.tasks.shutdown().await;
        // How it ends is what the request in flight reports.
        self.tasks.spawn(async { drop(connection.await) });
        Ok(sender)
    }
}
