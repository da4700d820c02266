//! Upstreams that are down, slow, busy or misconfigured.

use crate::{Forwarding, UpstreamReply, mock::upstream};
use std::fs;

use UpstreamFailure::*;
use lineside_testing::eventually;
use lineside_wire::{Executed, Fault, FaultCode};
use tokio::{
    net::{TcpListener, TcpSocket},
    task::JoinSet,
};

use super::*;
use crate::{
    breaker::FAILURES_MAX,
    mock::{Mock, MockState, Then, serve},
};

fn silent() -> MockResponse {
    MockResponse::raw("", Then::Hang)
}

/// A port that refuses connections, and that no other test can take.
fn closed_port() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    (socket, url)
}

fn config(urls: &[&str]) -> UpstreamConfig {
    let urls = urls.iter().map(ToString::to_string).collect();
    UpstreamConfig { name: "hq".into(), urls, protocol: Protocol::Oip, ..UpstreamConfig::default() }
}

fn within(ms: u64) -> Forwarding<'static> {
    Forwarding { deadline: Instant::now() + Duration::from_millis(ms), ..forwarding("m") }
}

#[tokio::test]
async fn bad_responses_give_clear_errors() {
    let error = |status, message: &str| MockResponse::json(status, &json!({ "error": message }));
    let html = |status| MockResponse::new(status, &["content-type: text/html"], "<html>");
    let endless = Then::Repeat(vec![b' '; 64 << 10], Duration::ZERO);
    let cut = |length| {
        MockResponse::raw(format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{{"), Then::Close)
    };
    let huge = json!([{ "name": "y", "datatype": "UINT8", "shape": [1], "parameters": { "binary_data_size": 1_u64 << 40 } }]);
    let cases = [
        (error(400, "wrong shape"), Rejected, FaultCode::InvalidParams, "wrong shape"),
        (error(400, "context_length_exceeded"), Context, FaultCode::InvalidParams, "too long"),
        (error(400, "Request for unknown model: 'm'"), Missing, FaultCode::ModelNotFound, "\"m\""),
        (error(401, ""), Unauthorized, FaultCode::Unreachable, "key_file"),
        (error(403, ""), Unauthorized, FaultCode::Unreachable, "permissions"),
        (error(404, ""), Missing, FaultCode::ModelNotFound, "\"m\""),
        (error(413, ""), Rejected, FaultCode::LimitExceeded, "too large"),
        (error(429, "slow down"), Full, FaultCode::Busy, "slow down"),
        (error(500, "see http://internal/x"), Failed, FaultCode::Lost, "see [removed]"),
        (error(501, "no embeddings"), Rejected, FaultCode::InvalidParams, "no embeddings"),
        (error(504, ""), Timeout, FaultCode::DeadlineExceededRunning, "timed out"),
        (MockResponse::json(503, &json!({ "executed": "maybe" })), Failed, FaultCode::Lost, "503"),
        (
            MockResponse::new(307, &["location: /elsewhere"], ""),
            Unavailable,
            FaultCode::Unreachable,
            "redirects",
        ),
        (html(502), Failed, FaultCode::Lost, "HTML"),
        (html(200), Failed, FaultCode::Lost, "HTML"),
        (MockResponse::new(200, &[], "{}"), Failed, FaultCode::Lost, "malformed"),
        (
            MockResponse::new(200, &["inference-header-content-length: 9"], "{}"),
            Failed,
            FaultCode::Lost,
            "shorter",
        ),
        (MockResponse::json(200, &json!({ "outputs": huge })), Failed, FaultCode::Lost, "limit of 1048576"),
        (
            MockResponse::stream("application/json", "", endless.clone()),
            Failed,
            FaultCode::Lost,
            "limit of 1048576",
        ),
        (MockResponse::raw("HTTP/1.1 500 X\r\n\r\n", endless), Failed, FaultCode::Lost, "500"),
        (cut(1_u64 << 40), Failed, FaultCode::Lost, "limit of 1048576"),
        (cut(9), Failed, FaultCode::Lost, "no complete response"),
        (MockResponse::raw("SSH-2.0\r\n", Then::Close), Failed, FaultCode::Lost, "no complete response"),
    ];
    for (response, failure, code, text) in cases {
        let mock = Mock::start([response]).await;
        let upstream = mock.upstream(Protocol::Oip);
        let error = call(&upstream).await.unwrap_err();
        assert_eq!((error.failure, error.fault.code), (failure, code), "{error}");
        let message = error.fault.message;
        assert!(
            message.starts_with("upstream hq ") && message.contains(text) && !message.contains("127."),
            "{message}"
        );
        let status = upstream.status();
        let counted: Vec<_> = status.outcomes.into_iter().filter(|(_, count)| *count > 0).collect();
        assert_eq!((counted, status.in_flight, mock.requests().len()), (vec![(failure.name(), 1)], 0, 1));
    }
}

#[tokio::test]
async fn silent_or_dripping_upstream_times_out_without_opening_the_breaker() {
    let drip =
        MockResponse::stream("application/json", "", Then::Repeat(b" ".into(), Duration::from_millis(5)));
    for response in [silent(), drip] {
        let mock = Mock::start([response]).await;
        let upstream = mock.upstream(Protocol::Oip);
        for _ in 0..=FAILURES_MAX {
            // On a loaded machine, the time may run out before anything is sent.
            let error = infer(&upstream, within(50)).await.unwrap_err();
            assert!(matches!(error.failure, Timeout | Unavailable), "{error}");
        }
        assert_eq!((upstream.status().urls_available, upstream.status().problem), (1, None));
        eventually("the connections close", async || mock.open_connections() == 0).await;
    }
}

#[tokio::test]
async fn own_timeouts_and_server_errors_open_the_breaker() {
    for (response, timeout) in
        [(silent(), Some(Duration::from_millis(50))), (MockResponse::new(500, &[], ""), None)]
    {
        let mock = Mock::start([response]).await;
        let upstream = upstream(UpstreamConfig { timeout, ..mock.config(Protocol::Oip) });
        for _ in 0..4 * FAILURES_MAX {
            call(&upstream).await.unwrap_err();
        }
        assert!(call(&upstream).await.unwrap_err().fault.message.contains("circuit breaker is open"));
        assert!(upstream.capacity() == 0 && mock.requests().len() <= FAILURES_MAX as usize);
    }
}

#[tokio::test]
async fn rejections_leave_the_breaker_closed() {
    let failed_model = MockResponse::json(500, &json!({ "code": "INFERENCE_FAILED" }));
    for response in [400, 401, 404, 429, 503]
        .map(|status| MockResponse::new(status, &[], ""))
        .into_iter()
        .chain([failed_model])
    {
        let mock = Mock::start([response]).await;
        let upstream = mock.upstream(Protocol::Oip);
        for _ in 0..2 * FAILURES_MAX {
            call(&upstream).await.unwrap_err();
        }
        assert_eq!(mock.requests().len(), 2 * FAILURES_MAX as usize);
    }
}

#[tokio::test]
async fn only_a_probe_closes_the_breaker() {
    let (socket, url) = closed_port();
    let upstream = upstream(config(&[&url]));
    let error = call(&upstream).await.unwrap_err();
    assert_eq!(
        (error.failure, error.fault.executed, upstream.status().sent_bytes),
        (Unavailable, Executed::No, 0)
    );
    assert!(upstream.status().problem.unwrap().contains("refused"));

    let mock = Mock::on(socket.listen(8).unwrap(), [MockResponse::new(503, &[], ""), ok()]);
    assert_eq!(call(&upstream).await.unwrap_err().failure, Unavailable);
    let mut tasks = JoinSet::new();
    tasks.spawn(Arc::clone(&upstream).maintain());
    eventually("the problem ends", async || upstream.status().problem.is_none()).await;
    call(&upstream).await.unwrap();
    let lines: Vec<_> = mock.requests().into_iter().map(|request| request.line).collect();
    assert_eq!(lines, ["GET /v2", "GET /v2", "POST /v2/models/m/infer"]);
}

#[tokio::test]
async fn call_fails_over_only_while_nothing_has_run() {
    let (_socket, down) = closed_port();
    let busy = Mock::start([MockResponse::new(503, &[], "")]).await;
    let broken = Mock::start([MockResponse::raw("", Then::Close)]).await;
    let good = Mock::start([ok()]).await;

    let spread = upstream(config(&[&down, &busy.url, &good.url]));
    call(&spread).await.unwrap();
    assert!(spread.status().problem.unwrap().contains("URL 1 of 3"));
    assert_eq!(spread.status().outcomes.iter().map(|(_, count)| count).sum::<u64>(), 1);

    let error = call(&upstream(config(&[&broken.url, &good.url]))).await.unwrap_err();
    assert_eq!((error.fault.executed, busy.requests().len(), good.requests().len()), (Executed::Maybe, 1, 1));
}

#[tokio::test]
async fn retry_after_is_bounded_and_holds_back_one_model() {
    let mock = Mock::start([MockResponse::new(429, &["retry-after: 18446744073709551615"], ""), ok()]).await;
    let upstream = mock.upstream(Protocol::Oip);
    assert_eq!(call(&upstream).await.unwrap_err().fault.retry_after_ms, Some(30_000));
    assert_eq!((call(&upstream).await.unwrap_err().failure, mock.requests().len()), (Full, 1));
    infer(&upstream, forwarding("other")).await.unwrap();
}

#[tokio::test]
async fn concurrency_limit_rejects_at_once_and_a_cancelled_call_frees_its_slot() {
    let mock = Mock::start([silent(), ok()]).await;
    let upstream = upstream(UpstreamConfig { concurrency_max: 1, ..mock.config(Protocol::Oip) });
    let (mut tasks, shared) = (JoinSet::new(), Arc::clone(&upstream));
    tasks.spawn(async move { call(&shared).await });
    eventually("the request arrives", async || mock.requests().len() == 1).await;
    assert_eq!((call(&upstream).await.unwrap_err().failure, upstream.capacity()), (Full, 0));

    tasks.shutdown().await;
    eventually("the connections close", async || mock.open_connections() == 0).await;
    assert_eq!(upstream.status().outcomes[1], ("cancelled", 1));
    call(&upstream).await.unwrap();
}

#[tokio::test]
async fn response_without_room_in_memory_is_dropped() {
    let mock = Mock::start([ok()]).await;
    let forwarding = Forwarding { reserve: &|_| Err(Fault::new(FaultCode::Busy, "full")), ..forwarding("m") };
    let upstream = mock.upstream(Protocol::Oip);
    let error = infer(&upstream, forwarding).await.unwrap_err();
    assert_eq!((error.fault.executed, upstream.status().problem), (Executed::Maybe, None));
}

#[tokio::test]
async fn key_is_read_again_and_never_quoted() {
    let echo = |status, text: &str| MockResponse::json(status, &json!({ "error": { "message": text } }));
    let mock =
        Mock::start([echo(401, "sk-f***ret"), echo(400, "bad key 'sk-first-secret', sk-first***"), ok()])
            .await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("hq.key");
    let upstream = upstream(UpstreamConfig { key_file: Some(file.clone()), ..mock.config(Protocol::Oip) });
    assert_eq!((call(&upstream).await.unwrap_err().failure, mock.connections()), (Unauthorized, 0));
    assert!(upstream.status().problem.unwrap().contains("`key_file` does not exist"));

    fs::write(&file, "\u{feff}sk-first-secret\r\n").unwrap();
    let mut tasks = JoinSet::new();
    tasks.spawn(Arc::clone(&upstream).maintain());
    eventually("the problem ends", async || upstream.status().problem.is_none()).await;
    for _ in 0..2 {
        let error = call(&upstream).await.unwrap_err();
        assert!(!format!("{error:?} {:?}", upstream.status()).contains("sk-"), "{error}");
    }
    assert_eq!(mock.requests()[0].headers["authorization"], "Bearer sk-first-secret");
    assert!(upstream.status().problem.unwrap().contains("401"));

    fs::write(&file, "second").unwrap();
    let deadline = forwarding("").deadline;
    eventually("the new key is sent", async || {
        upstream.probe(deadline).await.unwrap();
        mock.requests().last().unwrap().headers["authorization"] == "Bearer second"
    })
    .await;
    assert_eq!(upstream.status().problem, None);
}

/// Calls a server whose certificate ends in this year, and which the upstream's CA file has or lacks.
async fn call_over_tls(end_year: i32, is_trusted: bool) -> Result<UpstreamReply, UpstreamError> {
    let certify = || {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(end_year, 1, 1);
        (params.self_signed(&key).unwrap(), key)
    };
    let (certificate, key) = certify();
    let ca_file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&ca_file, if is_trusted { certificate.pem() } else { certify().0.pem() }).unwrap();
    let tls =
        rustls::ServerConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into());
    let tls = tls.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let tls = tls.with_single_cert(vec![certificate.der().clone()], key.serialize_der().try_into().unwrap());
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(tls.unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        let stream = acceptor.accept(listener.accept().await.ok()?.0).await.ok()?;
        let mut state = MockState::default();
        state.responses.push_back(ok());
        serve(stream, &Mutex::new(state)).await
    });
    call(&upstream(UpstreamConfig { ca_file: Some(ca_file.path().into()), ..config(&[&url]) })).await
}

#[tokio::test]
async fn certificate_must_be_trusted_and_valid() {
    call_over_tls(2999, true).await.unwrap();
    for (year, is_trusted, text) in [(2020, true, "certificate has expired"), (2999, false, "`ca_file`")] {
        let error = call_over_tls(year, is_trusted).await.unwrap_err();
        assert!(error.failure == Unavailable && error.fault.message.contains(text), "{error}");
    }
}
