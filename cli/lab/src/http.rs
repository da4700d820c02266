//! A small HTTP client with one keep-alive connection, for one request at a time.

use std::{io, net::SocketAddr, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, Method, Request};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::{net::TcpStream, task::JoinSet, time::timeout};

/// The response timeout, which is longer than any deadline that a gateway allows by default.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Headers of the gateway.
pub mod header {
    /// Bytes of JSON before the binary tensors.
    pub const JSON_LENGTH: &str = "inference-header-content-length";
    /// The request's timeout at the gateway, in milliseconds.
    pub const TIMEOUT: &str = "x-request-timeout-ms";
    /// The node that ran the request.
    pub const NODE: &str = "x-lineside-node";
    /// The number of attempts that the request took.
    pub const ATTEMPTS: &str = "x-lineside-attempts";
}

/// One client of a gateway.
#[derive(Debug)]
pub struct Http {
    address: SocketAddr,
    connection: Option<SendRequest<Full<Bytes>>>,
    // Dropping the client aborts the connection's task.
    tasks: JoinSet<()>,
}

/// An HTTP response.
#[derive(Clone, Debug)]
pub struct HttpAnswer {
    /// The status code.
    pub status: u16,
    pub(crate) headers: HeaderMap,
    /// The complete body.
    pub body: Bytes,
}

/// The body of an inference request: JSON, optionally followed by binary tensors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Body {
    /// The complete body.
    pub bytes: Bytes,
    /// The length of the JSON part, if binary tensors follow it.
    pub json_length: Option<usize>,
}

impl HttpAnswer {
    /// A header's value.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns all headers whose values are text.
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
    /// The body is not valid JSON.
    #[must_use]
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {}", self.text()))
    }
}

impl Http {
    /// Creates a client that connects on first use.
    #[must_use]
    pub fn new(address: SocketAddr) -> Self {
        Self { address, connection: None, tasks: JoinSet::new() }
    }

    /// Sends a GET request.
    ///
    /// # Errors
    /// The connection failed, or no complete response arrived in time.
    pub async fn get(&mut self, path: &str) -> io::Result<HttpAnswer> {
        self.get_with(path, &[]).await
    }

    /// Like [`Http::get`], with headers.
    ///
    /// # Errors
    /// Same as [`Http::get`].
    pub async fn get_with(&mut self, path: &str, headers: &[(&str, &str)]) -> io::Result<HttpAnswer> {
        self.send(Method::GET, path, headers, Bytes::new()).await
    }

    /// Sends a DELETE request.
    ///
    /// # Errors
    /// Same as [`Http::get`].
    pub async fn delete(&mut self, path: &str) -> io::Result<HttpAnswer> {
        self.send(Method::DELETE, path, &[], Bytes::new()).await
    }

    /// Sends a POST request.
    ///
    /// # Errors
    /// Same as [`Http::get`].
    pub async fn post(
        &mut self,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<HttpAnswer> {
        self.send(Method::POST, path, headers, Bytes::copy_from_slice(body)).await
    }

    /// Sends a PUT request.
    ///
    /// # Errors
    /// Same as [`Http::get`].
    pub async fn put(&mut self, path: &str, body: &[u8]) -> io::Result<HttpAnswer> {
        self.put_with(path, &[], body).await
    }

    /// Like [`Http::put`], with headers.
    ///
    /// # Errors
    /// Same as [`Http::get`].
    pub async fn put_with(
        &mut self,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<HttpAnswer> {
        self.send(Method::PUT, path, headers, Bytes::copy_from_slice(body)).await
    }

    /// Sends an inference request. The deadline is passed to the gateway; this client does not enforce it.
    ///
    /// # Errors
    /// Same as [`Http::get`].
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
            request = request.header(*name, value.as_bytes());
        }
        let request = request.body(Full::new(body)).map_err(io::Error::other)?;
        let response = timeout(RESPONSE_TIMEOUT, self.exchange(request)).await;
        response.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    async fn exchange(&mut self, request: Request<Full<Bytes>>) -> io::Result<HttpAnswer> {
        // The connection is put back only after a complete response, or a cancelled request's response could arrive on
        // it.
        let mut connection = match self.connection.take() {
            Some(connection) if !connection.is_closed() => connection,
            Some(_) | None => self.connect().await?,
        };
        connection.ready().await.map_err(io::Error::other)?;
        let response = connection.send_request(request).await.map_err(io::Error::other)?;
        let (head, body) = response.into_parts();
        let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
        self.connection = Some(connection);
        Ok(HttpAnswer { status: head.status.as_u16(), headers: head.headers, body })
    }

    async fn connect(&mut self) -> io::Result<SendRequest<Full<Bytes>>> {
        let stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        self.tasks.shutdown().await;
        // The request in flight reports any connection error.
        self.tasks.spawn(async { drop(connection.await) });
        Ok(sender)
    }
}
