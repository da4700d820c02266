//! What a gateway does for the whole cluster: models everywhere, keys that end, settings that change while it serves, HTTPS.

use std::{
    error::Error,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{
    Request, Version,
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use lineside_tests::{Addends, Http, Plan, TestCluster, add_by_http, eventually};
use serde_json::{Value, json};
use tokio::{net::TcpStream, task::JoinSet, time::Instant};
use tokio_rustls::TlsConnector;

const SUM: Addends = Addends::new(2.0, 3.0);

/// How soon a revoked key has to be unknown everywhere.
const REVOKED_WITHIN: Duration = Duration::from_secs(5);

/// A cluster of two members with a gateway each. The first one has the authority's key.
async fn two_gateways() -> TestCluster {
    let mut cluster = TestCluster::founded(&["add", "echo"], Plan::up("press")).await;
    cluster.join_all("press", [Plan::up("weld")]).await;
    cluster
}

/// A key that a person makes on the machine of the authority's key.
async fn key(cluster: &TestCluster, scopes: &[&str]) -> String {
    let made = cluster.lineside("press", &[&["keys", "create"], scopes].concat()).await;
    assert_eq!(made.code, Some(0), "{}", made.stderr);
    made.stdout.trim().to_owned()
}

/// The status of a request of `add` with this key.
async fn status_with(http: &mut Http, key: &str) -> u16 {
    add_by_http(http, SUM, &[("x-api-key", key)]).await.unwrap().status
}

async fn until_status(http: &mut Http, key: &str, status: u16) {
    eventually(&format!("the key is answered with {status}"), async || match status_with(http, key).await {
        got if got == status => Ok(()),
        got => Err(format!("{got}")),
    })
    .await;
}

async fn is_ready(cluster: &TestCluster, at: &str, model: &str) -> Vec<String> {
    let mut ready = Vec::new();
    for row in cluster.seen_by(at).await.unwrap().members {
        let models = row.member.map(|member| member.models).unwrap_or_default();
        let serves =
            |info: &lineside_wire::ModelInfo| info.name.as_str() == model && info.state.as_str() == "READY";
        if models.iter().any(serves) {
            ready.push(row.name);
        }
    }
    ready.sort();
    ready
}

#[tokio::test]
async fn a_model_is_unloaded_and_loaded_on_every_node_by_one_request() {
    let cluster = two_gateways().await;
    let key = key(&cluster, &["--name", "engineer", "--method", "models.*"]).await;
    let mut http = cluster.http("weld");
    let path = |what: &str| format!("/v2/repository/models/echo/{what}");

    let refused = http.post(&path("unload"), &[], b"").await.unwrap();
    assert_eq!(refused.status, 403, "{}", refused.text());
    assert_eq!(is_ready(&cluster, "press", "echo").await, ["press", "weld"]);

    for (what, ready) in [("unload", vec![]), ("load", vec!["press", "weld"])] {
        let done = eventually("the gateway knows the key", async || {
            let answer = http.post(&path(what), &[("x-api-key", &key)], b"").await.unwrap();
            if answer.status == 200 { Ok(answer) } else { Err(answer.text()) }
        })
        .await;
        let nodes = done.json()["nodes"].clone();
        let done: Vec<_> =
            nodes.as_array().unwrap().iter().map(|node| (&node["name"], &node["done"])).collect();
        assert_eq!(done, [(&"press".into(), &true.into()), (&"weld".into(), &true.into())], "{nodes}");
        eventually(&format!("both gateways know of the {what}"), async || {
            for gateway in ["press", "weld"] {
                let seen = is_ready(&cluster, gateway, "echo").await;
                if seen != ready {
                    return Err(format!("{gateway} sees {seen:?}"));
                }
            }
            Ok(())
        })
        .await;
    }
    // A key for this and nothing else.
    assert_eq!(status_with(&mut http, &key).await, 403);
    let missing = http.post("/v2/repository/models/nope/load", &[("x-api-key", &key)], b"").await.unwrap();
    assert_eq!(missing.status, 404, "{}", missing.text());
}

#[tokio::test]
async fn a_revoked_key_opens_no_gateway_of_the_cluster_after_five_seconds() {
    let cluster = two_gateways().await;
    let lasting = key(&cluster, &["--name", "lasting"]).await;
    let ending = key(&cluster, &["--name", "ending"]).await;
    let mut gateways = [cluster.http("press"), cluster.http("weld")];
    for http in &mut gateways {
        until_status(http, &lasting, 200).await;
        until_status(http, &ending, 200).await;
    }
    let revoked = cluster.lineside("press", &["keys", "revoke", "ending"]).await;
    assert_eq!(revoked.code, Some(0), "{}", revoked.stderr);
    let begin = Instant::now();
    for http in &mut gateways {
        until_status(http, &ending, 401).await;
    }
    assert!(begin.elapsed() < REVOKED_WITHIN, "it took {:?}", begin.elapsed());
    for http in &mut gateways {
        assert_eq!(status_with(http, &lasting).await, 200);
    }
    let listed = cluster.lineside("press", &["keys", "list", "-o", "json"]).await;
    let listed: Value = serde_json::from_str(&listed.stdout).unwrap();
    assert!(!listed.to_string().contains(lasting.splitn(3, '_').nth(2).unwrap()), "a list holds no secret");
}

#[tokio::test]
async fn limits_change_while_the_gateway_serves_and_a_broken_file_changes_nothing() {
    let floor_file = |text: &str, path: &PathBuf| fs::write(path, text).unwrap();
    let mut cluster = TestCluster::empty(&["add"]).await;
    let file = cluster.path("lineside.toml");
    floor_file("", &file);
    let gateway = Plan::gateway("gateway").flag("--config").flag(file.to_str().unwrap());
    cluster.start_all([gateway, Plan::node("press")]).await;
    let mut http = cluster.http("gateway");
    for _ in 0..20 {
        assert_eq!(add_by_http(&mut http, SUM, &[]).await.unwrap().status, 200);
    }

    floor_file("[gateway]\nrate_per_second = 1\nburst = 2\n", &file);
    cluster.member("gateway").reload();
    let refused = eventually("the limit is in force", async || {
        let answer = add_by_http(&mut http, SUM, &[]).await.unwrap();
        if answer.status == 429 { Ok(answer) } else { Err(answer.status.to_string()) }
    })
    .await;
    let wait: u64 = refused.header("retry-after").unwrap().parse().unwrap();
    assert!(1 <= wait, "{wait}");

    floor_file("[gateway]\nrate_per_second = \"many\"\n", &file);
    cluster.member("gateway").reload();
    cluster.member("gateway").logs(&["gateway.rate_per_second"]).await;
    eventually("the old limit holds", async || {
        let answer = add_by_http(&mut http, SUM, &[]).await.unwrap();
        if answer.status == 429 { Ok(()) } else { Err(answer.status.to_string()) }
    })
    .await;

    floor_file("[gateway]\nrate_per_second = 0\n", &file);
    cluster.member("gateway").reload();
    eventually("there is no limit any more", async || {
        for _ in 0..10 {
            let answer = add_by_http(&mut http, SUM, &[]).await.unwrap();
            if answer.status != 200 {
                return Err(answer.status.to_string());
            }
        }
        Ok(())
    })
    .await;
}

/// Posts to `localhost`, trusting only `ca_file`, and returns the response's HTTP version and body.
async fn add_by_https(
    ca_file: &Path,
    port: u16,
    alpn: &str,
    body: &Value,
) -> Result<(Version, String), Box<dyn Error>> {
    let mut tls = Arc::unwrap_or_clone(lineside_certs::outside_client_config(ca_file)?);
    tls.alpn_protocols = vec![alpn.as_bytes().to_vec()];
    let stream = TcpStream::connect(("127.0.0.1", port)).await?;
    let stream = TlsConnector::from(Arc::new(tls)).connect("localhost".try_into()?, stream).await?;
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(alpn.as_bytes()));
    let (host, path) = (format!("localhost:{port}"), "/v2/models/add/infer");
    let body = Full::new(Bytes::from(body.to_string()));
    let mut tasks = JoinSet::new();
    let response = if alpn == "h2" {
        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        tasks.spawn(connection);
        sender.send_request(Request::post(format!("https://{host}{path}")).body(body)?).await?
    } else {
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tasks.spawn(connection);
        sender.send_request(Request::post(path).header("host", host).body(body)?).await?
    };
    let (head, body) = response.into_parts();
    let text = String::from_utf8(body.collect().await?.to_bytes().to_vec())?;
    if head.status.is_success() { Ok((head.version, text)) } else { Err(text.into()) }
}

#[tokio::test]
async fn a_gateway_serves_https_with_a_certificate_of_the_cluster() {
    let cluster = TestCluster::founded(&["add"], Plan::up("press").set("gateway.tls", "cluster")).await;
    let authority = cluster.lineside("press", &["certs", "ca"]).await;
    assert_eq!(authority.code, Some(0), "{}", authority.stderr);
    let file = cluster.path("cluster-ca.pem");
    fs::write(&file, &authority.stdout).unwrap();
    let port = cluster.member("press").http_address().port();
    let body = json!({"inputs": [
        {"name": "a", "datatype": "FP32", "shape": [1], "data": [2.0]},
        {"name": "b", "datatype": "FP32", "shape": [1], "data": [3.0]},
    ]});
    for (alpn, version) in [("h2", Version::HTTP_2), ("http/1.1", Version::HTTP_11)] {
        let (served, text) = eventually("HTTPS is served", async || {
            add_by_https(&file, port, alpn, &body).await.map_err(|error| error.to_string())
        })
        .await;
        assert_eq!(served, version);
        assert!(text.contains("\"data\":[5.0]"), "{text}");
    }
    // Plain HTTP is served beside it, on the same port.
    assert_eq!(add_by_http(&mut cluster.http("press"), SUM, &[]).await.unwrap().status, 200);
}

#[tokio::test]
async fn an_answer_tells_how_it_came_about_when_it_is_asked() {
    let cluster = TestCluster::with_nodes(["press", "weld"]).await;
    let mut http = cluster.http("gateway");
    let answer =
        add_by_http(&mut http, SUM, &[("x-explain", "1"), ("x-request-id", "part-7")]).await.unwrap();
    let record: Value = serde_json::from_str(answer.header("x-lineside-flight").unwrap()).unwrap();
    assert_eq!(record["request_id"], "part-7");
    assert_eq!(record["flight"]["attempts"], 1);
    assert_eq!(record["flight"]["node"], answer.header("x-lineside-node").unwrap());
    assert!(record["total_us"].as_u64() >= record["flight"]["run_us"].as_u64(), "{record}");
    let quiet = add_by_http(&mut http, SUM, &[]).await.unwrap();
    assert_eq!(quiet.header("x-lineside-flight"), None);
}
