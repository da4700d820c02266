//! Health looks at requests: the status and the metrics report what clients experience, and only updates degrade it.

use std::{fs, path::Path, time::Duration};

use lineside_tests::{Addends, PATIENCE, Plan, TestCluster, add_by_quic, eventually, within};
use lineside_wire::Role;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    sync::watch,
    task::JoinSet,
    time::sleep,
};

const OK: i32 = 0;
const DEGRADED: i32 = 3;

/// The promised time from a bad update to the status.
const SHOWN_WITHIN: Duration = Duration::from_secs(30);

const MODELS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../models");
const PREDICT: &str = "/v2/models/color/predict?verdict";

/// A client that sends one image a second, until it is dropped.
struct Camera {
    status: watch::Receiver<u16>,
    _task: JoinSet<()>,
}

impl Camera {
    /// Starts it, and waits for its first verdict.
    async fn start(cluster: &TestCluster) -> Self {
        let image = fs::read(format!("{MODELS}/samples/color/green.png")).unwrap();
        let mut http = cluster.http("gateway");
        let (sender, status) = watch::channel(0);
        let mut task = JoinSet::new();
        task.spawn(async move {
            loop {
                sender.send_replace(http.post(PREDICT, &[], &image).await.unwrap().status);
                sleep(Duration::from_secs(1)).await;
            }
        });
        let mut camera = Self { status, _task: task };
        camera.gets(200).await;
        camera
    }

    async fn gets(&mut self, wanted: u16) {
        let got = tokio::time::timeout(PATIENCE, self.status.wait_for(|status| *status == wanted)).await;
        assert!(got.is_ok_and(|got| got.is_ok()), "the camera never got {wanted}");
    }
}

/// Waits until the status at this member has the exit code, and a diagnostic about the subject or none. Returns its message.
async fn status(cluster: &TestCluster, at: &str, code: i32, (about, is_there): (&str, bool)) -> String {
    eventually(&format!("exit code {code}, {about}: {is_there}"), async || {
        let ended = cluster.lineside(at, &["status", "-o", "json"]).await;
        let status: Value = serde_json::from_str(&ended.stdout).map_err(|_| ended.stderr.clone())?;
        let found = status["diagnostics"].as_array().unwrap().iter().find(|one| one["about"] == about);
        if ended.code == Some(code) && found.is_some() == is_there {
            return Ok(found.and_then(|one| one["message"].as_str()).unwrap_or_default().to_owned());
        }
        // Each attempt is a process, on a machine that runs the cluster as well.
        sleep(Duration::from_millis(400)).await;
        Err(ended.stdout)
    })
    .await
}

async fn assert_metrics(cluster: &TestCluster, starts: &[&str]) {
    let text = cluster.http("gateway").get("/metrics").await.unwrap().text();
    for start in starts {
        let is_counted = |line: &str| line.starts_with(start) && !line.ends_with(" 0");
        assert!(text.lines().any(is_counted), "no {start} in\n{text}");
    }
}

/// Puts a version into a model's folder at once.
fn put_version(model: &Path, version: &str, source: &str) {
    fs::create_dir(model.join(".part")).unwrap();
    fs::copy(format!("{MODELS}/{source}/1/model.onnx"), model.join(".part/model.onnx")).unwrap();
    fs::rename(model.join(".part"), model.join(version)).unwrap();
}

#[tokio::test]
async fn settings_that_lose_a_task_or_a_verdict_degrade_the_cluster_until_they_are_restored() {
    let mut cluster = TestCluster::empty(&["color"]).await;
    cluster.start_all([Plan::gateway("gateway"), Plan::node("press").set("node.share", true)]).await;
    let mut camera = Camera::start(&cluster).await;
    let file = cluster.models().join("color/model.toml");
    let settings = fs::read_to_string(&file).unwrap();

    for broken in ["", settings.split("[predict.verdict]").next().unwrap()] {
        fs::write(&file, broken).unwrap();
        camera.gets(400).await;
        // At the node: it has seen no request, and hears of them by gossip.
        let message = within(SHOWN_WITHIN, status(&cluster, "press", DEGRADED, ("requests", true))).await;
        assert!(message.starts_with("gateway: most predict requests for color are rejected"), "{message}");
        assert_metrics(
            &cluster,
            &[
                "lineside_degraded",
                r#"lineside_diagnostics{severity="problem",about="requests",model="color"}"#,
                r#"lineside_model_requests_total{model="color",route="predict",result="rejected"}"#,
                r#"lineside_verdicts_total{model="color",version="1",verdict="OK"}"#,
            ],
        )
        .await;

        fs::write(&file, &settings).unwrap();
        camera.gets(200).await;
        status(&cluster, "press", OK, ("requests", false)).await;
    }
}

#[tokio::test]
async fn a_version_that_rejects_calls_over_quic_degrades_the_cluster_until_it_is_gone() {
    let mut cluster = TestCluster::with_nodes(["press"]).await;
    let client = cluster.client(&["gateway"]).await;
    let add = async || add_by_quic(&client, Addends::new(1.0, 2.0)).await;
    add().await.unwrap();
    // The gateway has sampled that success once it reports a later client.
    for _ in 0..3 {
        cluster.http("gateway").post("/v2/models/add/infer", &[], b"{").await.unwrap();
    }
    status(&cluster, "gateway", OK, ("requests", true)).await;

    let model = cluster.models().join("add");
    put_version(&model, "2", "repository/vibration-anomaly");
    eventually("calls are rejected", async || add().await.err().ok_or("it adds".to_owned())).await;
    let calls = async {
        loop {
            drop(add().await);
            sleep(Duration::from_secs(1)).await;
        }
    };
    // The warning about the HTTP client is still there, and the update itself can degrade the cluster for a moment.
    let is_blamed = eventually("the update is named", async || {
        let message = status(&cluster, "gateway", DEGRADED, ("requests", true)).await;
        if message.contains("now version 2") { Ok(()) } else { Err(message) }
    });
    tokio::select! {
        () = within(SHOWN_WITHIN, is_blamed) => {}
        () = calls => unreachable!(),
    }

    fs::remove_dir_all(model.join("2")).unwrap();
    status(&cluster, "gateway", OK, ("requests", false)).await;
}

#[tokio::test]
async fn bad_requests_of_one_client_are_a_warning_and_the_gateway_stays_ready() {
    let mut cluster = TestCluster::empty(&["color"]).await;
    cluster.start_all([Plan::gateway("gateway"), Plan::node("press")]).await;
    let _camera = Camera::start(&cluster).await;
    let mut http = cluster.http("gateway");
    for number in 0..100 {
        assert_eq!(http.post(PREDICT, &[], b"no image").await.unwrap().status, 415);
        http.post(&format!("/v2/models/made-up-{number}/infer"), &[], b"{}").await.unwrap();
    }
    status(&cluster, "gateway", OK, ("requests", true)).await;
    assert_eq!(http.get("/readyz").await.unwrap().status, 200);
    let metrics = http.get("/metrics").await.unwrap().text();
    assert!(metrics.contains("\nlineside_degraded 0\n") && !metrics.contains("made-up"), "{metrics}");
    status(&cluster, "gateway", OK, ("requests", false)).await;
}

#[tokio::test]
async fn nodes_that_serve_different_contents_or_versions_degrade_the_cluster_until_they_agree() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    let weld = Plan::node("weld").serving("add-offset", "add").set("node.share", false);
    cluster.start_all([Plan::gateway("gateway"), Plan::node("press"), weld]).await;
    let message = within(SHOWN_WITHIN, status(&cluster, "gateway", DEGRADED, ("versions", true))).await;
    assert!(message.contains("different contents of add version 1 (press against weld)"), "{message}");
    assert_metrics(&cluster, &[r#"lineside_diagnostics{severity="problem",about="versions",model="add"} 1"#])
        .await;

    put_version(&cluster.models().join("add"), "2", "repository/add");
    eventually("the versions are named", async || {
        let message = status(&cluster, "weld", DEGRADED, ("versions", true)).await;
        if message.contains("version 1 on weld; version 2 on press") { Ok(()) } else { Err(message) }
    })
    .await;

    put_version(&cluster.path("weld-models/add"), "2", "repository/add");
    status(&cluster, "gateway", OK, ("versions", false)).await;
}

#[tokio::test]
async fn jobs_of_a_model_that_is_gone_and_a_failing_webhook_are_warnings_until_both_work() {
    let receiver = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = receiver.local_addr().unwrap();
    let (response, current) = watch::channel(500);
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        while let Ok((mut stream, _)) = receiver.accept().await {
            drop(stream.read(&mut [0; 1024]).await);
            let text = format!("HTTP/1.1 {} \r\nContent-Length: 0\r\n\r\n", *current.borrow());
            drop(stream.write_all(text.as_bytes()).await);
            drop(stream.read_to_end(&mut Vec::new()).await);
        }
    });
    let mut cluster = TestCluster::empty(&["add", "echo"]).await;
    let gateway =
        Plan::gateway("gateway").set("jobs.disk_free_percent", 0).set("jobs.webhook_hosts", address);
    cluster.start_all([gateway, Plan::node("press")]).await;
    cluster.identity(Role::Admin);
    let admin = cluster.path("admin-1-identity");
    let change = async |verb: &str| {
        let ended = cluster
            .lineside("gateway", &["models", verb, "add", "--identity", admin.to_str().unwrap()])
            .await;
        assert_eq!(ended.code, Some(OK), "{ended:?}");
    };
    let job = json!({"model": "add", "input": {"a": [1.0], "b": [2.0]}, "webhook": format!("http://{address}/secret")});
    let submit = async || {
        let accepted =
            cluster.http("gateway").post("/v1/predictions", &[], job.to_string().as_bytes()).await.unwrap();
        assert!(accepted.status < 300, "{}", accepted.text());
    };
    submit().await;
    let message = status(&cluster, "gateway", OK, ("webhooks", true)).await;
    assert!(message.contains(&address.to_string()) && !message.contains("secret"), "{message}");

    change("unload").await;
    submit().await;
    let message = status(&cluster, "gateway", OK, ("waiting_jobs", true)).await;
    assert!(message.contains("jobs wait for add"), "{message}");

    response.send_replace(200);
    change("load").await;
    status(&cluster, "gateway", OK, ("waiting_jobs", false)).await;
    status(&cluster, "gateway", OK, ("webhooks", false)).await;
}

#[tokio::test]
async fn status_says_so_where_there_is_no_gateway() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    cluster.start_all([Plan::node("press")]).await;
    let status = cluster.lineside("press", &["status"]).await.stdout;
    assert!(status.lines().any(|line| line.split_whitespace().eq(["gateways", "none"])), "{status}");
}
