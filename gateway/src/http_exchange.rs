//! One request to another server, and the head of its answer: for webhooks and the collector of traces.

use std::pin::pin;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// Sends a request on a connection of its own.
///
/// # Errors
/// Why there is no answer, in words.
pub(crate) async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<Full<Bytes>>,
) -> Result<Response<()>, String> {
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(|error| error.to_string())?;
    let mut answered = pin!(async {
        let (head, body) = sender.send_request(request).await?.into_parts();
        // Nothing in it is of interest, and it may never end.
        drop(body);
        Ok::<_, hyper::Error>(Response::from_parts(head, ()))
    });
    tokio::select! {
        biased;
        answered = &mut answered => answered.map_err(|error| error.to_string()),
        // The last thing that came may have been the answer.
        _ = connection => answered.await.map_err(|_| "it closed the connection without an answer".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// What comes of a request to a server that writes this, and closes the connection.
    async fn answered_with(text: &'static str) -> Result<Response<()>, String> {
        let (near, mut far) = tokio::io::duplex(1 << 10);
        let server = async move {
            drop(far.read(&mut [0; 1 << 10]).await);
            far.write_all(text.as_bytes()).await.expect("a reader");
        };
        let request = Request::post("/done").body(Full::new(Bytes::from_static(b"{}"))).expect("a request");
        tokio::join!(exchange(near, request), server).0
    }

    #[tokio::test]
    async fn an_answer_counts_although_its_connection_ends_with_it() {
        for text in ["HTTP/1.0 204 No Content\r\n\r\n", "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nok"] {
            let answer = answered_with(text).await.expect("an answer");
            assert!(answer.status().is_success(), "{text}");
        }
        let none = answered_with("").await.expect_err("no answer");
        assert_eq!(none, "it closed the connection without an answer");
    }
}
