//! A hand-written HTTP/1.1 client, which can also send malformed requests.

use std::net::SocketAddr;

use lineside_testing::PATIENCE;
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

pub(crate) struct Caller<S = TcpStream> {
    stream: S,
    unread: Vec<u8>,
}

#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl Reply {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(there, _)| there == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {}", self.text()))
    }

    /// Asserts that this is a well-formed error with `status`, and returns its message.
    pub(crate) fn error(&self, status: u16) -> String {
        assert_eq!(self.status, status, "{}", self.text());
        let body = self.json();
        assert_eq!(self.header("content-type"), Some("application/json"));
        assert_eq!(body["request_id"].as_str(), self.header("x-request-id"), "{body}");
        assert!(body["code"].is_string(), "{body}");
        body["error"].as_str().unwrap().to_owned()
    }
}

impl Caller {
    /// Connects with a small receive buffer. By default, Linux would buffer up to 32 MiB of an unread response.
    pub(crate) async fn connect_lazily(address: SocketAddr) -> Self {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(64 << 10).unwrap();
        Self { stream: socket.connect(address).await.unwrap(), unread: Vec::new() }
    }

    pub(crate) async fn connect(address: SocketAddr) -> Self {
        Self { stream: TcpStream::connect(address).await.unwrap(), unread: Vec::new() }
    }

    /// Returns the socket, for protocols other than HTTP/1.1.
    pub(crate) fn into_stream(self) -> TcpStream {
        self.stream
    }

    /// Waits for the first byte of the response, without reading it.
    pub(crate) async fn readable(&self) {
        timeout(PATIENCE, self.stream.readable()).await.expect("an answer comes").unwrap();
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Caller<S> {
    /// Wraps an established stream.
    pub(crate) fn over(stream: S) -> Self {
        Self { stream, unread: Vec::new() }
    }

    /// Writes `bytes`, ignoring errors from a closed connection.
    pub(crate) async fn write(&mut self, bytes: impl AsRef<[u8]>) {
        let sent = async {
            self.stream.write_all(bytes.as_ref()).await?;
            // TLS keeps the last records back while the socket is full.
            self.stream.flush().await
        };
        drop(timeout(PATIENCE, sent).await.expect("the gateway reads"));
    }

    pub(crate) async fn get(&mut self, path: &str) -> Reply {
        self.write(format!("GET {path} HTTP/1.1\r\nHost: line\r\n\r\n")).await;
        self.reply().await
    }

    pub(crate) async fn post(&mut self, path: &str, body: impl AsRef<[u8]>) -> Reply {
        self.post_with(path, &[], body).await
    }

    pub(crate) async fn post_with(
        &mut self,
        path: &str,
        headers: &[(&str, &str)],
        body: impl AsRef<[u8]>,
    ) -> Reply {
        self.send(path, headers, body).await;
        self.reply().await
    }

    /// Sends a POST without waiting for the response.
    pub(crate) async fn send(&mut self, path: &str, headers: &[(&str, &str)], body: impl AsRef<[u8]>) {
        let body = body.as_ref();
        let mut head = format!("POST {path} HTTP/1.1\r\nHost: line\r\nContent-Length: {}\r\n", body.len());
        for (name, value) in headers {
            head += &format!("{name}: {value}\r\n");
        }
        self.write([head.as_bytes(), b"\r\n", body].concat()).await;
    }

    /// Posts JSON followed by binary tensors.
    pub(crate) async fn post_binary(&mut self, path: &str, json: &Value, tensors: &[&[u8]]) -> Reply {
        let json = json.to_string();
        let length = json.len().to_string();
        let body = [json.as_bytes(), &tensors.concat()].concat();
        self.post_with(path, &[("Inference-Header-Content-Length", &length)], body).await
    }

    pub(crate) async fn reply(&mut self) -> Reply {
        timeout(PATIENCE, self.read_reply()).await.expect("an answer comes")
    }

    /// Reads only the head of a response, as after a HEAD request.
    pub(crate) async fn head(&mut self) -> Reply {
        timeout(PATIENCE, self.read_head()).await.expect("an answer comes")
    }

    async fn read_head(&mut self) -> Reply {
        let end = loop {
            if let Some(at) = self.unread.windows(4).position(|end| end == b"\r\n\r\n") {
                break at;
            }
            assert!(self.read().await, "closed within a head: {:?}", String::from_utf8_lossy(&self.unread));
        };
        let head = String::from_utf8(self.unread.drain(..end + 4).collect()).unwrap();
        let mut lines = head.trim_end().split("\r\n");
        let status = lines.next().unwrap().split(' ').nth(1).unwrap().parse().unwrap();
        let header = |line: &str| {
            let (name, value) = line.split_once(": ").unwrap();
            (name.to_ascii_lowercase(), value.to_owned())
        };
        Reply { status, headers: lines.map(header).collect(), body: Vec::new() }
    }

    async fn read_reply(&mut self) -> Reply {
        let mut reply = self.read_head().await;
        if reply.header("transfer-encoding") == Some("chunked") {
            reply.body = self.read_chunks().await;
            return reply;
        }
        let length = reply.header("content-length").map_or(0, |length| length.parse().unwrap());
        while self.unread.len() < length {
            assert!(self.read().await, "closed within a body");
        }
        reply.body = self.unread.drain(..length).collect();
        reply
    }

    async fn read_chunks(&mut self) -> Vec<u8> {
        let mut body = Vec::new();
        loop {
            let end = loop {
                if let Some(at) = self.unread.windows(2).position(|end| end == b"\r\n") {
                    break at;
                }
                assert!(self.read().await, "closed within a chunk's head");
            };
            let digits = String::from_utf8(self.unread.drain(..end + 2).collect()).unwrap();
            let length = usize::from_str_radix(digits.trim_end(), 16).unwrap();
            while self.unread.len() < length + 2 {
                assert!(self.read().await, "closed within a chunk");
            }
            body.extend(self.unread.drain(..length));
            self.unread.drain(..2);
            if length == 0 {
                return body;
            }
        }
    }

    /// Reads until `end` arrives, and returns all buffered text.
    pub(crate) async fn text_until(&mut self, end: &str) -> String {
        let found = async {
            loop {
                let text = String::from_utf8_lossy(&self.unread).into_owned();
                if text.contains(end) {
                    return text;
                }
                assert!(self.read().await, "closed without {end:?}: {text}");
            }
        };
        timeout(PATIENCE, found).await.unwrap_or_else(|_| panic!("{end:?} does not come"))
    }

    /// Reads the available bytes. Returns false at the end of the stream.
    async fn read(&mut self) -> bool {
        let mut piece = [0; 4096];
        let read = self.stream.read(&mut piece).await.unwrap_or(0);
        self.unread.extend_from_slice(&piece[..read]);
        read > 0
    }

    /// Waits until the gateway has closed this connection.
    pub(crate) async fn closed(&mut self) {
        let closed = async { while self.read().await {} };
        timeout(PATIENCE, closed).await.expect("the connection is closed");
        assert!(self.unread.is_empty(), "{:?}", String::from_utf8_lossy(&self.unread));
    }
}
