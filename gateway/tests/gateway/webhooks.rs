//! Webhook delivery over HTTP and HTTPS, with retries.

use std::{net::SocketAddr, path::Path, sync::Arc};

use lineside_gateway::{GatewayConfig, JobsConfig};
use lineside_testing::PATIENCE;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::ServerConfig;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpListener,
    sync::mpsc,
    task::JoinSet,
    time::timeout,
};
use tokio_rustls::TlsAcceptor;

use crate::{
    caller::{Caller, Reply},
    gate::{Gate, config},
    jobs::Plant,
};

/// The maximum number of unread requests that a receiver queues.
const QUEUE_MAX: usize = 100;

/// A local webhook receiver.
struct Receiver {
    address: SocketAddr,
    received: mpsc::Receiver<String>,
    _serving: JoinSet<()>,
}

impl Receiver {
    /// Starts a receiver that responds with these statuses in turn, and then with 204.
    async fn with(statuses: &'static [u16]) -> Self {
        Self::open(None, Some(statuses)).await
    }

    async fn open(tls: Option<TlsAcceptor>, statuses: Option<&'static [u16]>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (sender, received) = mpsc::channel(QUEUE_MAX);
        let mut serving = JoinSet::new();
        serving.spawn(async move {
            let mut calls = JoinSet::new();
            let mut statuses = statuses.map(|statuses| statuses.iter().copied());
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let status = statuses.as_mut().map(|statuses| statuses.next().unwrap_or(204));
                let sender = sender.clone();
                let tls = tls.clone();
                calls.spawn(async move {
                    match tls {
                        // A client that does not trust the certificate aborts the handshake.
                        Some(tls) => match tls.accept(stream).await {
                            Ok(stream) => respond(stream, status, &sender).await,
                            Err(error) => sender.send(format!("no TLS: {error}")).await.unwrap(),
                        },
                        None => respond(stream, status, &sender).await,
                    }
                });
            }
        });
        Self { address, received, _serving: serving }
    }

    fn listed(&self) -> JobsConfig {
        JobsConfig { webhook_hosts: vec![self.address.to_string()], ..JobsConfig::default() }
    }

    /// The next request.
    async fn next_request(&mut self) -> String {
        timeout(PATIENCE, self.received.recv()).await.expect("it is told").unwrap()
    }
}

/// Reads a request, reports it to the test, and responds with `status`. Without a status, it never responds.
async fn respond(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    status: Option<u16>,
    sender: &mpsc::Sender<String>,
) {
    let mut request = Vec::new();
    let whole = |request: &[u8]| {
        let text = String::from_utf8_lossy(request).into_owned();
        let (head, body) = text.split_once("\r\n\r\n")?;
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "))?;
        (body.len() >= length.parse().ok()?).then_some(text.clone())
    };
    while whole(&request).is_none() {
        assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0);
    }
    sender.send(whole(&request).unwrap()).await.unwrap();
    let Some(status) = status else {
        // Wait for the client to time out.
        let _ = stream.read_u8().await;
        return sender.send("it has hung up".to_owned()).await.unwrap();
    };
    let response = format!("HTTP/1.1 {status} So\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
    stream.write_all(response.as_bytes()).await.unwrap();
    stream.shutdown().await.unwrap();
}

fn job(webhook: &str) -> Value {
    json!({"model": "echo", "input": {"x": [[1.0, 2.0]]}, "webhook": webhook, "webhook_events_filter": ["completed"]})
}

async fn submit(caller: &mut Caller, webhook: &str) -> Reply {
    caller.post("/v1/predictions", job(webhook).to_string()).await
}

#[tokio::test]
async fn who_is_listed_is_told_of_a_job_and_nobody_else() {
    let mut receiver = Receiver::with(&[200, 410]).await;
    let plant = Plant::with(receiver.listed());
    let mut caller = plant.gate.caller().await;
    let rejected = submit(&mut caller, "http://mes.lan/done").await;
    assert_eq!(rejected.status, 400);
    assert!(rejected.text().contains("jobs.webhook_hosts"), "{}", rejected.text());

    let mut both = job(&format!("http://{}/done?line=7", receiver.address));
    both.as_object_mut().unwrap().remove("webhook_events_filter");
    let accepted = caller.post("/v1/predictions", both.to_string()).await;
    let id = accepted.json()["id"].as_str().unwrap().to_owned();
    let received = [receiver.next_request().await, receiver.next_request().await];
    assert!(
        received
            .iter()
            .all(|request| request.starts_with("POST /done?line=7 HTTP/1.1") && request.contains(&id))
    );
    let started = received.iter().find(|request| request.contains(r#"{"type":"prediction.started""#));
    assert!(started.is_some_and(|received| received.contains(r#""status":"processing""#)), "{received:?}");
    assert!(
        received.iter().any(|request| request.contains(r#"{"type":"prediction.completed""#)),
        "{received:?}"
    );
    for header in ["webhook-id: msg_", "webhook-timestamp: 1", "webhook-signature: v1,"] {
        assert!(received.iter().all(|request| request.contains(header)), "{header}");
    }
    let secret = caller.get("/v1/webhooks/default/secret").await.json();
    assert!(secret["key"].as_str().unwrap().starts_with("whsec_"));
}

#[tokio::test]
async fn who_cannot_take_it_now_is_told_again_under_the_same_id() {
    let mut receiver = Receiver::with(&[500]).await;
    let plant = Plant::with(receiver.listed());
    let mut caller = plant.gate.caller().await;
    assert_eq!(submit(&mut caller, &format!("http://{}/done", receiver.address)).await.status, 201);
    let id = |request: &str| {
        let id = request.lines().find_map(|line| line.strip_prefix("webhook-id: ").map(ToOwned::to_owned));
        id.unwrap_or_else(|| panic!("no id: {request}"))
    };
    let first = id(&receiver.next_request().await);
    assert_eq!(id(&receiver.next_request().await), first);
}

#[tokio::test]
async fn a_receiver_that_never_answers_holds_up_nobody_else() {
    let mut silent = Receiver::open(None, None).await;
    let mut good = Receiver::with(&[]).await;
    let hosts = [&silent, &good].map(|receiver| receiver.address.to_string());
    let plant = Plant::with(JobsConfig { webhook_hosts: hosts.to_vec(), ..JobsConfig::default() });
    let mut caller = plant.gate.caller().await;
    for _ in 0..70 {
        let accepted = submit(&mut caller, &format!("http://{}/", silent.address)).await;
        assert_eq!(accepted.status, 201, "{}", accepted.text());
    }
    assert!(silent.next_request().await.starts_with("POST / "));
    submit(&mut caller, &format!("http://{}/", good.address)).await;
    assert!(good.next_request().await.starts_with("POST / "));
    // None of the silent receiver's requests has timed out yet.
    while let Ok(received) = silent.received.try_recv() {
        assert!(received.starts_with("POST / "), "{received}");
    }
}

/// Returns an acceptor with a loopback certificate from a new CA, whose own certificate is written to `authority`.
fn certificate(authority: &Path) -> TlsAcceptor {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().unwrap();
    let own = params.self_signed(&key).unwrap();
    std::fs::write(authority, own.pem()).unwrap();
    let issuer = Issuer::new(params, key);
    let key = KeyPair::generate().unwrap();
    let server = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap().signed_by(&key, &issuer).unwrap();
    let chain = vec![CertificateDer::from(server.der().to_vec())];
    let key = PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes()).unwrap();
    let config = ServerConfig::builder_with_provider(lineside_certs::web_provider());
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    TlsAcceptor::from(Arc::new(config.with_single_cert(chain, key).unwrap()))
}

#[tokio::test]
async fn with_https_only_a_server_is_told_whose_authority_is_trusted() {
    let home = tempfile::tempdir().unwrap();
    let authority = home.path().join("plant.pem");
    let mut receiver = Receiver::open(Some(certificate(&authority)), Some(&[])).await;
    let url = format!("https://{}/done", receiver.address);

    let plant = Plant::with(JobsConfig { webhook_ca: Some(authority), ..receiver.listed() });
    assert_eq!(submit(&mut plant.gate.caller().await, &url).await.status, 201);
    let received = receiver.next_request().await;
    assert!(received.starts_with("POST /done ") && received.contains("prediction.completed"), "{received}");

    let other = home.path().join("other.pem");
    certificate(&other);
    let plant = Plant::with(JobsConfig { webhook_ca: Some(other), ..receiver.listed() });
    assert_eq!(submit(&mut plant.gate.caller().await, &url).await.status, 201);
    let received = receiver.next_request().await;
    assert!(received.starts_with("no TLS"), "{received}");
}

#[tokio::test]
async fn webhook_to_localhost_with_only_a_query_arrives() {
    let mut receiver = Receiver::with(&[]).await;
    let plant =
        Plant::with(JobsConfig { webhook_hosts: vec!["localhost".to_owned()], ..JobsConfig::default() });
    let url = format!("http://localhost:{}?line=4", receiver.address.port());
    assert_eq!(submit(&mut plant.gate.caller().await, &url).await.status, 201);
    let received = receiver.next_request().await;
    assert!(received.starts_with("POST /?line=4 HTTP/1.1"), "{received}");
}

#[tokio::test]
async fn webhook_goes_through_the_proxy_of_the_settings() {
    let mut proxy = Receiver::with(&[]).await;
    let plant = Plant::with(JobsConfig {
        webhook_hosts: vec!["mes.invalid".to_owned()],
        webhook_proxy: Some(format!("http://{}", proxy.address)),
        ..JobsConfig::default()
    });
    assert_eq!(submit(&mut plant.gate.caller().await, "http://mes.invalid/done").await.status, 201);
    let received = proxy.next_request().await;
    assert!(received.starts_with("POST http://mes.invalid/done "), "{received}");
}

#[tokio::test]
async fn traces_are_retried_over_https_with_the_headers_of_their_file() {
    let home = tempfile::tempdir().unwrap();
    let (ca, headers) = (home.path().join("plant.pem"), home.path().join("headers"));
    std::fs::write(&headers, "\u{feff}# Of the collector.\r\nAuthorization: Bearer 7 \r\n").unwrap();
    let mut collector = Receiver::open(Some(certificate(&ca)), Some(&[503])).await;
    let gate = Gate::with(GatewayConfig {
        traces: Some(format!("https://{}", collector.address)),
        traces_ca: Some(ca),
        traces_headers_file: Some(headers),
        ..config()
    });
    let body = json!({"inputs": [{"name": "x", "datatype": "FP32", "shape": [1, 2], "data": [1, 2]}]});
    assert_eq!(gate.caller().await.post("/v2/models/echo/infer", body.to_string()).await.status, 200);
    let rejected = collector.next_request().await;
    assert!(
        rejected.starts_with("POST /v1/traces ") && rejected.contains("authorization: Bearer 7\r\n"),
        "{rejected}"
    );
    assert_eq!(collector.next_request().await, rejected);
}

#[tokio::test]
async fn the_output_event_has_the_output_and_a_job_without_one_has_no_such_event() {
    let mut receiver = Receiver::with(&[]).await;
    let plant = Plant::with(receiver.listed());
    let mut caller = plant.gate.caller().await;
    let url = format!("http://{}/", receiver.address);
    let mut last = Value::Null;
    for (event, x, status) in [
        ("logs", json!([[1, 2]]), "succeeded"),
        ("output", json!("x"), "failed"),
        ("output", json!([[1, 2]]), "succeeded"),
    ] {
        let job =
            json!({"model": "echo", "input": {"x": x}, "webhook": url, "webhook_events_filter": [event]});
        last = caller.post_with("/v1/predictions", &[("Prefer", "wait")], job.to_string()).await.json();
        assert_eq!(last["status"], status);
    }
    let received = receiver.next_request().await;
    let event: Value = serde_json::from_str(received.split_once("\r\n\r\n").unwrap().1).unwrap();
    assert_eq!((&event["id"], &event["output"]), (&last["id"], &last["output"]));
}
