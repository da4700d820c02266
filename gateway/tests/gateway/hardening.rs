//! Hostile and broken clients.

use std::{sync::atomic::Ordering, time::Duration};

use lineside_gateway::GatewayConfig;
use lineside_testing::eventually;
use tokio::io::AsyncWriteExt as _;

use crate::gate::{Gate, SHORT_TIMEOUT, config, with_short_timeouts};

const REQUEST: &str = r#"{"inputs":[]}"#;

/// Sends a request head, and asserts that it is rejected and the connection closed.
async fn assert_rejected(gate: &Gate, head: &str, status: u16, message: &str) {
    let mut caller = gate.caller().await;
    caller.write(head).await;
    let reply = caller.reply().await;
    assert!(reply.error(status).contains(message), "{head:.200}: {}", reply.text());
    assert_eq!(reply.header("connection"), Some("close"), "{head:.200}");
    caller.closed().await;
}

#[tokio::test]
async fn a_head_that_two_readers_could_read_in_two_ways_is_refused() {
    let gate = Gate::open();
    let infer = "POST /v2/models/echo/infer HTTP/1.1\r\n";
    let chunked = "Transfer-Encoding: chunked\r\n";
    let end = "\r\n0\r\n\r\n";
    for (head, message) in [
        (format!("{infer}Host: x\r\nContent-Length: 5\r\n{chunked}{end}"), "both Content-Length"),
        (format!("{infer}Host: x\r\n{chunked}Content-Length: 5\r\n{end}"), "both Content-Length"),
        (format!("{infer}Host: x\r\nContent-Length: 5\r\nContent-Length: 6\r\n\r\nhello"), "not valid HTTP"),
        (format!("{infer}Host: x\r\nContent-Length: +5\r\n\r\nhello"), "not valid HTTP"),
        (format!("{infer}Host: x\r\nContent-Length: -5\r\n\r\nhello"), "not valid HTTP"),
        (format!("{infer}Host: x\r\nTransfer-Encoding: gzip\r\n\r\n"), "not valid HTTP"),
        (format!("{infer}Content-Length: 0\r\n\r\n"), "Host header is missing"),
        (format!("{infer}Host: x\r\nHost: y\r\nContent-Length: 0\r\n\r\n"), "two Host"),
        (format!("{infer}Host: a b\r\nContent-Length: 0\r\n\r\n"), "not a host name"),
        (format!("{infer}Host: user@x\r\nContent-Length: 0\r\n\r\n"), "not a host name"),
        ("GET http://other/v2 HTTP/1.1\r\nHost: x\r\n\r\n".to_owned(), "different hosts"),
        ("GET /v2 HTTP/1.1\r\nHost : x\r\n\r\n".to_owned(), "not valid HTTP"),
        (format!("{infer}Host: x\r\nContent-Length: +4\r\n\r\ntext"), "not valid HTTP"),
        (format!("{infer}Host: x\r\nContent-Length: 4, 4\r\n\r\ntext"), "not valid HTTP"),
        (
            format!("{infer}Host: x\r\n{chunked}\r\n5;a\nb\r\nhello\r\n0\r\n\r\n"),
            "body of the request is broken",
        ),
    ] {
        assert_rejected(&gate, &head, 400, message).await;
    }
    assert!(gate.line.calls.lock().unwrap().is_empty(), "one of them reached the cluster");
    // Similar requests that are valid.
    for head in [
        "GET /v2 HTTP/1.1\r\nHost: press-7.local:8080\r\n\r\n",
        "GET /v2 HTTP/1.1\r\nHost: [fd00::1]:8080\r\n\r\n",
        "GET http://x/v2 HTTP/1.1\r\nHost: X\r\n\r\n",
        "GET /v2 HTTP/1.0\r\n\r\n",
    ] {
        let mut caller = gate.caller().await;
        caller.write(head).await;
        assert_eq!(caller.reply().await.status, 200, "{head}");
    }
}

#[tokio::test]
async fn tls_where_there_is_none_is_closed_without_a_word() {
    let gate = Gate::open();
    let mut caller = gate.caller().await;
    caller.write("\x16\x03\x01\x02\0\x01\0\x01\u{fc}\x03\x03").await;
    caller.closed().await;
}

#[tokio::test]
async fn first_bytes_that_come_one_by_one_are_understood() {
    let gate = Gate::open();
    let mut caller = gate.caller().await;
    for byte in b"PUT /livez HTTP/1.1\r\nHost: x\r\n\r\n".chunks(1) {
        caller.write(byte).await;
    }
    caller.reply().await.error(405);
    // The client stalls before its protocol can be detected.
    let gate = Gate::with(GatewayConfig { head_max: Duration::from_millis(150), ..config() });
    let mut undecided = gate.caller().await;
    undecided.write("P").await;
    undecided.closed().await;
}

/// A Slowloris attack (V12).
#[tokio::test]
async fn two_hundred_heads_that_never_end_are_all_closed_and_a_request_is_served_meanwhile() {
    let gate = Gate::paused(GatewayConfig { head_max: SHORT_TIMEOUT, ..config() });
    let mut slow = Vec::new();
    for part in ["G", "PO", "GET /v2 HT", "GET /v2 HTTP/1.1\r\nHost: x\r\nX-A"].iter().cycle().take(200) {
        let mut caller = gate.caller().await;
        caller.write(part).await;
        slow.push(caller);
    }
    let mut normal = gate.caller().await;
    for _ in 0..20 {
        assert_eq!(normal.post("/v2/models/echo/infer", REQUEST).await.status, 200);
    }
    for caller in &mut slow {
        gate.ticking(caller.closed()).await;
    }
    eventually("all places are free", async || gate.metric("lineside_http_connections").await <= 2.0).await;
}

#[tokio::test]
async fn a_length_cannot_be_hidden_in_a_head_that_begins_before_its_turn() {
    let gate = Gate::open();
    let mut caller = gate.caller().await;
    caller.send("/v2/models/slow/infer", &[], REQUEST).await;
    eventually("the call waits", async || gate.line.waiting.load(std::sync::atomic::Ordering::SeqCst) == 1)
        .await;
    // `Content-Length` arrives while the connection is busy, so the raw head does not capture it.
    caller.write("POST /v2/models/echo/infer HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\nX: ").await;
    // Once the gateway has served later connections, it must have read those bytes.
    for _ in 0..3 {
        assert_eq!(gate.caller().await.get("/livez").await.status, 200);
    }
    gate.line.go.add_permits(1);
    assert_eq!(caller.reply().await.status, 200);
    caller.write("GET / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n").await;
    caller.reply().await.error(400);
}

#[tokio::test]
async fn too_many_headers_and_too_long_ones_are_refused_in_words() {
    let gate = Gate::open();
    let head = |headers: usize| {
        let more: String = (1..headers).map(|i| format!("X-{i}: y\r\n")).collect();
        format!("GET /v2 HTTP/1.1\r\nHost: x\r\n{more}\r\n")
    };
    let mut caller = gate.caller().await;
    caller.write(head(64)).await;
    assert_eq!(caller.reply().await.status, 200);
    for headers in [65, 120] {
        assert_rejected(&gate, &head(headers), 431, "at most 64 headers").await;
    }
    let long = "y".repeat(40 << 10);
    assert_rejected(&gate, &format!("GET /v2 HTTP/1.1\r\nHost: x\r\nX: {long}\r\n\r\n"), 431, "32 KiB").await;
    assert_rejected(&gate, &format!("GET /{long}{long} HTTP/1.1\r\nHost: x\r\n\r\n"), 431, "32 KiB").await;
}

#[tokio::test]
async fn who_says_nothing_or_never_ends_is_closed_and_the_others_are_served() {
    let gate = Gate::paused(with_short_timeouts(config()));
    let mut silent = gate.caller().await;
    let mut idle = gate.caller().await;
    assert_eq!(idle.get("/livez").await.status, 200);
    let mut slow = Vec::new();
    for _ in 0..50 {
        let mut caller = gate.caller().await;
        caller.write("GET /v2 HTTP/1.1\r\nHost: x\r\nX-A").await;
        slow.push(caller);
    }
    // Trickling bytes does not extend the timeout.
    let mut dripping = gate.caller().await.into_stream();
    dripping.write_all(b"GET /v2 HTTP/1.1\r\nHost: ").await.unwrap();
    assert_eq!(gate.caller().await.get("/v2").await.status, 200);
    gate.ticking(eventually("it is closed", async || dripping.write_all(b"x").await.is_err())).await;
    gate.ticking(silent.closed()).await;
    gate.ticking(idle.closed()).await;
    for caller in &mut slow {
        gate.ticking(caller.closed()).await;
    }
    eventually("all places are free", async || gate.metric("lineside_http_connections").await <= 1.0).await;
}

#[tokio::test]
async fn a_connection_is_closed_when_idle_after_a_request_that_outlasted_every_timeout() {
    let gate = Gate::paused(with_short_timeouts(config()));
    let mut caller = gate.caller().await;
    caller.send("/v2/models/slow/infer", &[], REQUEST).await;
    eventually("the call waits", async || gate.line.waiting.load(Ordering::SeqCst) == 1).await;
    gate.ticking(gate.caller().await.closed()).await;
    gate.line.go.add_permits(1);
    assert_eq!(caller.reply().await.status, 200);
    gate.ticking(caller.closed()).await;
}

#[tokio::test]
async fn a_body_that_stops_is_told_so_and_holds_no_place() {
    let gate = Gate::paused(GatewayConfig {
        body_idle_max: Duration::from_millis(150),
        in_flight_max: 1,
        ..config()
    });
    let mut stalled = gate.caller().await;
    stalled.write("POST /v2/models/echo/infer HTTP/1.1\r\nHost: x\r\nContent-Length: 500\r\n\r\n{").await;
    assert_eq!(gate.caller().await.post("/v2/models/echo/infer", REQUEST).await.status, 200);
    let reply = gate.ticking(stalled.reply()).await;
    assert!(reply.error(408).contains("stalled for 150ms"));
    assert_eq!(reply.header("connection"), Some("close"));
    // A client that dies in the middle of its body leaves nothing behind.
    let mut gone = gate.caller().await;
    gone.write("POST /v2/models/echo/infer HTTP/1.1\r\nHost: x\r\nContent-Length: 500\r\n\r\n{").await;
    drop(gone);
    eventually("its request is counted", async || {
        gate.metric("lineside_http_requests_total{route=\"infer\",code=\"499\"}").await
            + gate.metric("lineside_http_requests_total{route=\"infer\",code=\"400\"}").await
            >= 1.0
    })
    .await;
}

#[tokio::test]
async fn a_client_that_does_not_read_its_answer_is_let_go() {
    let gate = Gate::with(GatewayConfig { write_idle_max: Duration::from_millis(150), ..config() });
    let length = 30 << 20;
    let json = format!(
        r#"{{"inputs":[{{"name":"x","shape":[{length}],"datatype":"UINT8","parameters":{{"binary_data_size":{length}}}}}],"parameters":{{"binary_data_output":true}}}}"#
    );
    let body = [json.as_bytes(), &vec![7; length]].concat();
    let mut caller = gate.caller().await;
    let headers = [("Inference-Header-Content-Length", json.len().to_string())];
    let headers = headers.each_ref().map(|(name, value)| (*name, value.as_str()));
    caller.send("/v2/models/echo/infer", &headers, body).await;
    eventually("its place is free", async || gate.metric("lineside_http_connections").await <= 1.0).await;
}

#[tokio::test]
async fn a_defect_ends_one_connection_and_nothing_else() {
    let gate = Gate::open();
    let mut unlucky = gate.caller().await;
    unlucky.send("/v2/models/panics/infer", &[], REQUEST).await;
    unlucky.closed().await;
    assert_eq!(gate.caller().await.post("/v2/models/echo/infer", REQUEST).await.status, 200);
    assert!(gate.metric("lineside_http_in_flight").await.abs() < 0.5, "the place was not given back");
}

#[tokio::test]
async fn a_client_that_posts_once_a_minute_keeps_its_connection() {
    let gate = Gate::paused(GatewayConfig { keep_alive: GatewayConfig::default().keep_alive, ..config() });
    let mut caller = gate.caller().await;
    for pause in [30, 60, 60, 65, 68] {
        assert_eq!(caller.post("/v2/models/echo/infer", REQUEST).await.status, 200);
        gate.wait(Duration::from_secs(pause)).await;
        // A round trip, during which the gateway acts on an expired timeout.
        assert_eq!(gate.caller().await.get("/livez").await.status, 200);
    }
    gate.ticking(caller.closed()).await;
}
