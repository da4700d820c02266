//! The sample pipeline by every way in, and while a node is killed.

use std::{
    fs,
    net::SocketAddr,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
};

use bytes::Bytes;
use futures_util::future::join_all;
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use lineside_client::Client;
use lineside_tests::{Http, PATIENCE, Plan, TestCluster, eventually};
use lineside_wire::Task;
use serde_json::{Value, json};
use tokio::{net::TcpStream, task::JoinSet};

const PIPELINE: &str = "tray-inspection";
const PREDICT: &str = "/v2/models/tray-inspection/predict";
const PNG: (&str, &str) = ("content-type", "image/png");

/// Six parts, of which one is scratched.
const TRAY: &[u8] = include_bytes!("../../../models/samples/tray-inspection/scratched.png");

/// Responses that are waited for before the kill, and as many after it.
const RESPONSES: usize = 12;

fn check(way: &str, prediction: &Value) {
    let boxes = prediction["boxes"].as_array().unwrap_or_else(|| panic!("{way}: {prediction}"));
    let is_scratched = |part: &&Value| part["results"]["surface"]["labels"][0]["label"] == "scratch";
    let found = (&prediction["verdict"], boxes.len(), boxes.iter().filter(is_scratched).count());
    assert_eq!(found, (&json!("NOK"), 6, 1), "{way}: {prediction}");
}

/// The image as the one element of a BYTES tensor.
fn image_tensor() -> Vec<u8> {
    [&u32::try_from(TRAY.len()).unwrap().to_le_bytes(), TRAY].concat()
}

async fn by_http(http: &mut Http) -> Value {
    http.post(PREDICT, &[PNG], TRAY).await.unwrap().json()
}

async fn by_tensors(http: &mut Http) -> Value {
    let size = json!({"binary_data_size": image_tensor().len()});
    let head = json!({"inputs": [{"name": "image", "datatype": "BYTES", "shape": [1], "parameters": size}]});
    let head = head.to_string();
    let length = [("inference-header-content-length", &*head.len().to_string())];
    let body = [head.as_bytes(), &image_tensor()].concat();
    let response = http.post("/v2/models/tray-inspection/infer", &length, &body).await.unwrap().json();
    response["outputs"][0]["data"][0].as_str().unwrap_or_else(|| panic!("{response}")).parse().unwrap()
}

async fn by_quic(client: &Client) -> Value {
    let request = client.infer(PIPELINE).task(Task::Predict).input_strings(Task::IMAGE, &[1], &[TRAY]);
    let response = request.deadline(PATIENCE).send().await.unwrap();
    response.output(Task::PREDICTION).unwrap().to_strings().unwrap()[0].parse().unwrap()
}

/// A length-delimited field of Protocol Buffers.
fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    let (mut head, mut length) = (vec![(number << 3) | 2], bytes.len());
    while length >= 0x80 {
        head.push(length as u8 | 0x80);
        length >>= 7;
    }
    [&head[..], &[length as u8], bytes].concat()
}

async fn by_grpc(gateway: SocketAddr) -> Value {
    let input = [field(1, b"image"), field(2, b"BYTES"), field(3, &[1])].concat();
    let message = [field(1, PIPELINE.as_bytes()), field(5, &input), field(7, &image_tensor())].concat();
    let frame = [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message].concat();
    let request = hyper::Request::post(format!("http://{gateway}/inference.GRPCInferenceService/ModelInfer"));
    let request = request.header("content-type", "application/grpc").header("te", "trailers");
    let stream = TokioIo::new(TcpStream::connect(gateway).await.unwrap());
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    let mut tasks = JoinSet::new();
    tasks.spawn(connection);
    let response = sender.send_request(request.body(Full::new(Bytes::from(frame))).unwrap()).await.unwrap();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    // The only output's bytes are the last field of the response.
    let start = body.windows(10).position(|bytes| bytes == br#"{"verdict""#).unwrap();
    serde_json::from_slice(&body[start..]).unwrap()
}

async fn as_job(http: &mut Http) -> Value {
    let receipt = http.post(PREDICT, &[PNG, ("prefer", "respond-async")], TRAY).await.unwrap();
    eventually("the job", async || {
        let job = http.get(receipt.header("location").unwrap()).await.unwrap().json();
        if job["completed_at"].is_string() { Ok(job["output"].clone()) } else { Err(job.to_string()) }
    })
    .await
}

#[tokio::test]
async fn a_pipeline_answers_every_way_and_survives_a_killed_node() {
    let mut cluster = TestCluster::empty(&[PIPELINE, "part-finder", "surface-defects"]).await;
    let (camera, settings) = (cluster.path("camera"), cluster.path("hall.toml"));
    fs::create_dir(&camera).unwrap();
    fs::write(camera.join("tray.png"), TRAY).unwrap();
    let folder =
        format!("[[brokers]]\nname = 'camera'\nkind = 'folder'\nurl = {camera:?}\nmodel = {PIPELINE:?}\n");
    fs::write(&settings, folder).unwrap();
    let hall = Plan::gateway("hall").set("jobs.disk_free_percent", 0);
    let hall = hall.flag(&format!("--config={}", settings.display()));
    cluster.start_all([Plan::node("press"), Plan::node("weld"), hall]).await;

    let (mut http, client) = (cluster.http("hall"), cluster.client(&["hall"]).await);
    let metadata = http.get("/v2/models/tray-inspection").await.unwrap().json();
    assert_eq!(metadata["platform"], "lineside_pipeline");
    check("predict", &by_http(&mut http).await);
    check("tensors", &by_tensors(&mut http).await);
    check("gRPC", &by_grpc(cluster.member("hall").http_address()).await);
    check("QUIC", &by_quic(&client).await);
    check("job", &as_job(&mut http).await);

    let (responses, is_over) = (AtomicUsize::new(0), AtomicBool::new(false));
    let callers: Vec<_> = (0..4).map(|_| cluster.http("hall")).collect();
    let call = async |mut http: Http| {
        while !is_over.load(Ordering::Acquire) {
            check("under load", &by_http(&mut http).await);
            responses.fetch_add(1, Ordering::AcqRel);
        }
    };
    let more_responses = async || {
        let wanted = responses.load(Ordering::Acquire) + RESPONSES;
        let reached = async || (wanted <= responses.load(Ordering::Acquire)).ok_or(String::new());
        eventually("responses", reached).await;
    };
    let kill = async {
        more_responses().await;
        cluster.member_mut("weld").kill();
        more_responses().await;
        is_over.store(true, Ordering::Release);
    };
    tokio::join!(join_all(callers.into_iter().map(call)), kill);

    let read = async || fs::read(camera.join("tray.png.result.json")).map_err(|error| error.to_string());
    check("folder", &serde_json::from_slice(&eventually("the result file", read).await).unwrap());
}
