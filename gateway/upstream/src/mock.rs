//! A scripted HTTP server on loopback, for tests.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use http::{HeaderMap, HeaderName};
use lineside_testing::PATIENCE;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader},
    net::TcpListener,
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{
    Forwarding, Upstream,
    config::{Protocol, UpstreamConfig},
};

/// An upstream that is known to read binary tensors, so that no scripted response goes to that question.
pub(crate) fn upstream(config: UpstreamConfig) -> Arc<Upstream> {
    let upstream = Upstream::new(config, Arc::default());
    *upstream.extensions() = Some(Arc::new(crate::extensions::Extensions::binary()));
    upstream
}

/// Answers requests with its responses in order, and repeats the last.
pub(crate) struct Mock {
    /// `http://127.0.0.1:PORT`
    pub url: String,
    state: Arc<Mutex<MockState>>,
    _server: JoinSet<()>,
}

#[derive(Default)]
pub(crate) struct MockState {
    pub responses: VecDeque<MockResponse>,
    requests: Vec<MockRequest>,
    connections: usize,
    open_connections: usize,
}

#[derive(Clone, Debug)]
pub(crate) struct MockRequest {
    /// Such as `POST /v1/embeddings`.
    pub line: String,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

impl MockRequest {
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap()
    }
}

#[derive(Clone)]
pub(crate) struct MockResponse {
    bytes: Vec<u8>,
    then: Then,
}

/// What follows a response's bytes.
#[derive(Clone)]
pub(crate) enum Then {
    KeepAlive,
    Close,
    /// Silence, until the client closes the connection.
    Hang,
    /// These bytes for ever, with this pause.
    Repeat(Vec<u8>, Duration),
}

impl MockResponse {
    pub(crate) fn raw(bytes: impl Into<Vec<u8>>, then: Then) -> Self {
        Self { bytes: bytes.into(), then }
    }

    /// `headers` are lines such as `retry-after: 1`.
    pub(crate) fn new(status: u16, headers: &[&str], body: impl AsRef<[u8]>) -> Self {
        let body = body.as_ref();
        let lines: String = headers.iter().flat_map(|line| [line, "\r\n"]).collect();
        let head = format!("HTTP/1.1 {status} X\r\n{lines}content-length: {}\r\n\r\n", body.len());
        Self::raw([head.as_bytes(), body].concat(), Then::KeepAlive)
    }

    pub(crate) fn json(status: u16, body: &serde_json::Value) -> Self {
        Self::new(status, &["content-type: application/json"], body.to_string())
    }

    /// A 200 response of unknown length, whose body ends with the connection.
    pub(crate) fn stream(content_type: &str, body: impl AsRef<[u8]>, then: Then) -> Self {
        let head = format!("HTTP/1.1 200 OK\r\ncontent-type: {content_type}\r\nconnection: close\r\n\r\n");
        Self::raw([head.as_bytes(), body.as_ref()].concat(), then)
    }
}

impl Mock {
    pub(crate) async fn start(responses: impl IntoIterator<Item = MockResponse>) -> Self {
        Self::on(TcpListener::bind("127.0.0.1:0").await.unwrap(), responses)
    }

    pub(crate) fn on(listener: TcpListener, responses: impl IntoIterator<Item = MockResponse>) -> Self {
        let url = format!("http://{}", listener.local_addr().unwrap());
        let responses = responses.into_iter().collect();
        let state = Arc::new(Mutex::new(MockState { responses, ..MockState::default() }));
        let (shared, mut server) = (Arc::clone(&state), JoinSet::new());
        server.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let state = Arc::clone(&shared);
                connections.spawn(async move {
                    state.lock().connections += 1;
                    state.lock().open_connections += 1;
                    serve(stream, &state).await;
                    state.lock().open_connections -= 1;
                });
            }
        });
        Self { url, state, _server: server }
    }

    /// The settings of an upstream `hq` at this server.
    pub(crate) fn config(&self, protocol: Protocol) -> UpstreamConfig {
        UpstreamConfig {
            name: "hq".into(),
            urls: vec![self.url.clone()],
            protocol,
            ..UpstreamConfig::default()
        }
    }

    /// An upstream `hq` at this server, without a budget.
    pub(crate) fn upstream(&self, protocol: Protocol) -> Arc<Upstream> {
        upstream(self.config(protocol))
    }

    pub(crate) fn requests(&self) -> Vec<MockRequest> {
        self.state.lock().requests.clone()
    }

    /// Connections accepted so far.
    pub(crate) fn connections(&self) -> usize {
        self.state.lock().connections
    }

    pub(crate) fn open_connections(&self) -> usize {
        self.state.lock().open_connections
    }
}

/// A call of `model` with a patient deadline and a response of at most 1 MiB.
pub(crate) fn forwarding(model: &str) -> Forwarding<'_> {
    let deadline = Instant::now() + PATIENCE;
    Forwarding { body_bytes_max: 1 << 20, ..Forwarding::control(model, deadline) }
}

pub(crate) async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    state: &Mutex<MockState>,
) -> Option<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let request = read_request(&mut stream).await?;
        let response = {
            let mut state = state.lock();
            state.requests.push(request);
            if state.responses.len() > 1 {
                state.responses.pop_front()
            } else {
                state.responses.front().cloned()
            }
        }?;
        stream.write_all(&response.bytes).await.ok()?;
        // TLS keeps the last records back while the socket is full.
        stream.flush().await.ok()?;
        match response.then {
            Then::KeepAlive => {}
            Then::Close => return None,
            Then::Hang => return stream.read_u8().await.ok().map(drop),
            Then::Repeat(bytes, pause) => loop {
                stream.write_all(&bytes).await.ok()?;
                sleep(pause).await;
            },
        }
    }
}

async fn read_request(stream: &mut BufReader<impl AsyncRead + Unpin>) -> Option<MockRequest> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        stream.read_line(&mut head).await.ok().filter(|read| *read > 0)?;
    }
    let line = head.lines().next()?.trim_end_matches(" HTTP/1.1").to_owned();
    let fields = head.lines().skip(1).filter_map(|line| line.split_once(": "));
    let headers: HeaderMap =
        fields.map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap())).collect();
    let length = headers.get("content-length").map_or(0, |length| length.to_str().unwrap().parse().unwrap());
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await.ok()?;
    Some(MockRequest { line, headers, body })
}
