//! Jobs: requests that are accepted at once and run later.

use std::{
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use lineside_brokers::{Brokers, Member};
use lineside_gateway::{GatewayConfig, Jobs, JobsConfig, Services, Shared};
use lineside_testing::{PATIENCE, eventually};
use lineside_wire::{ClusterId, EngineInfo, ModelInfo, ModelState, NodeId, testing};
use serde_json::{Value, json};

use crate::{
    caller::{Caller, Reply},
    gate::{Gate, config},
    keys::TestCa,
    socket::{Received, Socket},
};

const ECHO: &str = "/v2/models/echo/infer";
const LATER: (&str, &str) = ("Prefer", "respond-async");

/// A gateway that accepts jobs.
pub(crate) struct Plant {
    pub(crate) gate: Gate,
    home: tempfile::TempDir,
}

impl Plant {
    fn open() -> Self {
        Self::with(JobsConfig::default())
    }

    pub(crate) fn with(jobs: JobsConfig) -> Self {
        Self::with_gateway(jobs, config())
    }

    fn with_gateway(jobs: JobsConfig, config: GatewayConfig) -> Self {
        let home = tempfile::tempdir().unwrap();
        let gate = gate(home.path(), jobs, config);
        gate.shared.auth.set_keys(Vec::new());
        Self { gate, home }
    }

    /// Starts a gateway with the model `slow`, which blocks until it is released.
    fn with_slow() -> Self {
        let plant = Self::open();
        plant.gate.line.further.lock().unwrap().push(testing::model("slow", ModelState::Ready));
        plant
    }
}

fn gate(home: &Path, jobs: JobsConfig, config: GatewayConfig) -> Gate {
    let services = Services::new(Shared::new(config));
    // The test must not depend on this machine's free disk space.
    let jobs = JobsConfig { disk_free_percent: 0, ..jobs };
    services.set_jobs(open(&home.join("jobs"), jobs));
    Gate::serving(services)
}

/// Makes a gateway accept jobs without running them.
pub(crate) fn accept_without_running(gate: &Gate) -> tempfile::TempDir {
    let home = tempfile::tempdir().unwrap();
    let config = JobsConfig { disk_free_percent: 0, ..JobsConfig::default() };
    gate.services.set_jobs(open(home.path(), config));
    home
}

fn open(directory: &Path, config: JobsConfig) -> Arc<Jobs> {
    let member = NodeId::from_bytes([1; 16]);
    let brokers = Brokers::new(Vec::new(), Member { id: member, name: String::new() }, 0);
    Jobs::open(directory, (ClusterId::from_bytes([1; 16]), member), config, brokers).unwrap()
}

fn request(value: f32) -> String {
    json!({"inputs": [{"name": "x", "datatype": "FP32", "shape": [1, 2], "data": [value, 0.5]}]}).to_string()
}

pub(crate) fn location(reply: &Reply) -> String {
    reply
        .header("location")
        .unwrap_or_else(|| panic!("no location: {} {}", reply.status, reply.text()))
        .to_owned()
}

/// Waits until a job has `status`, and returns its document.
async fn until(caller: &mut Caller, path: &str, status: &str) -> Value {
    let mut job = caller.get(path).await.json();
    let long_polls = async {
        while job["status"] != status {
            let revision = job["revision"].as_str().unwrap_or_else(|| panic!("{job}"));
            job = caller.get(&format!("{path}?after={revision}&wait_ms=20000")).await.json();
        }
    };
    tokio::time::timeout(PATIENCE, long_polls).await.unwrap_or_else(|_| panic!("never {status}: {path}"));
    job
}

#[tokio::test]
async fn a_request_is_taken_at_once_and_its_answer_is_the_same_later() {
    let plant = Plant::open();
    let mut caller = plant.gate.caller().await;
    let at_once = caller.post(ECHO, request(1.5)).await;
    let accepted = caller.post_with(ECHO, &[LATER], request(1.5)).await;
    assert_eq!((accepted.status, accepted.header("preference-applied")), (202, Some("respond-async")));
    let path = location(&accepted);
    assert_eq!(accepted.json()["durability"], "machine");

    let job = until(&mut caller, &path, "succeeded").await;
    assert_eq!((&job["model"], &job["output"]), (&json!("echo"), &at_once.json()));
    assert!(job["expires_at"].is_string() && job["node"].is_string(), "{job}");
    let output = caller.get(&format!("{path}/output")).await;
    assert_eq!((output.status, &output.body), (200, &at_once.body));
    for name in ["content-type", "x-lineside-node"] {
        assert_eq!(output.header(name), at_once.header(name), "{name}");
    }
}

#[tokio::test]
async fn binary_tensors_are_the_same_later() {
    let plant = Plant::open();
    let mut caller = plant.gate.caller().await;
    let parameters = json!({"binary_data_size": 8});
    let json = json!({
        "inputs": [{"name": "x", "datatype": "FP32", "shape": [1, 2], "parameters": parameters}],
        "parameters": {"binary_data_output": true},
    })
    .to_string();
    let body = [json.as_bytes(), &1.5_f32.to_le_bytes(), &f32::NAN.to_le_bytes()].concat();
    let length = json.len().to_string();
    let head = [("Inference-Header-Content-Length", length.as_str())];
    let at_once = caller.post_with(ECHO, &head, &body).await;
    assert_eq!(at_once.status, 200, "{}", at_once.text());
    let accepted = caller.post_with(ECHO, &[head[0], LATER], &body).await;
    let path = location(&accepted);
    assert_eq!(until(&mut caller, &path, "succeeded").await["output"], Value::Null);
    let output = caller.get(&format!("{path}/output")).await;
    assert_eq!(output.body, at_once.body);
    let of_json = "inference-header-content-length";
    assert_eq!(output.header(of_json), at_once.header(of_json));
}

#[tokio::test]
async fn who_waits_a_little_has_the_ordinary_answer() {
    let plant = Plant::open();
    let mut caller = plant.gate.caller().await;
    let at_once = caller.post(ECHO, request(2.0)).await;
    let waited = caller.post_with(ECHO, &[("Prefer", "respond-async, wait=60")], request(2.0)).await;
    assert_eq!((waited.status, &waited.body), (200, &at_once.body));
    assert_eq!(until(&mut caller, &location(&waited), "succeeded").await["attempts"], 1);
    // Errors also match the synchronous response.
    let wrong = caller.post_with(ECHO, &[("Prefer", "respond-async, wait=60")], "{}").await;
    assert_eq!(wrong.status, 400, "{}", wrong.text());
    let failed = until(&mut caller, &location(&wrong), "failed").await;
    assert!(failed["error"].as_str().unwrap().contains("inputs"), "{failed}");
}

#[tokio::test]
async fn the_same_key_is_the_same_job() {
    let plant = Plant::open();
    let mut caller = plant.gate.caller().await;
    let named = [LATER, ("Idempotency-Key", "\"part-4711\"")];
    // A duplicate cannot be compared while the first body is pending. `100 Continue` shows that its key is registered.
    let mut first = plant.gate.caller().await;
    let body = request(1.0);
    let length = body.len();
    let head = format!(
        "POST {ECHO} HTTP/1.1\r\nHost: line\r\nPrefer: respond-async\r\nContent-Length: {length}\r\n"
    );
    first.write(head + "Idempotency-Key: part-4711\r\nExpect: 100-continue\r\n\r\n").await;
    assert_eq!(first.head().await.status, 100);
    // A rejection leaves the key locked.
    for _ in 0..2 {
        let early = caller.post_with(ECHO, &named, request(1.0)).await;
        assert_eq!(early.json()["code"], "REQUEST_IN_PROGRESS");
        early.error(409);
    }
    first.write(body).await;
    let accepted = first.reply().await;
    assert_eq!(accepted.status, 202, "{}", accepted.text());

    let again = caller.post_with(ECHO, &named, request(1.0)).await;
    assert_eq!(location(&again), location(&accepted));
    let other = caller.post_with(ECHO, &named, request(2.0)).await;
    assert_eq!(other.json()["code"], "IDEMPOTENCY_KEY_REUSED");
    assert!(other.error(422).contains("Idempotency-Key"));
}

#[tokio::test]
async fn what_could_never_run_is_refused_before_it_is_taken() {
    let plant = Plant::open();
    let mut caller = plant.gate.caller().await;
    for (path, body, status) in [
        ("/v2/models/paint/infer", request(1.0), 404),
        ("/v2/models/add/versions/9/infer", request(1.0), 404),
        ("/v1/embeddings", json!({"model": "paint", "input": "a"}).to_string(), 404),
        ("/v1/embeddings", "no JSON".to_owned(), 400),
    ] {
        let rejected = caller.post_with(path, &[LATER], body).await;
        assert_eq!(rejected.status, status, "{path}: {}", rejected.text());
    }
    assert_eq!(caller.post_with(ECHO, &[LATER, ("Cancel-After", "soon")], request(1.0)).await.status, 400);
    assert_eq!(caller.get("/v1/predictions").await.json()["results"], json!([]));
}

#[tokio::test]
async fn every_job_can_have_a_time_a_priority_and_somebody_who_is_told() {
    let plant = Plant::open();
    let mut caller = plant.gate.caller().await;
    let later = [LATER, ("Not-Before", "2099-12-24T06:00:00Z"), ("X-Priority", "3"), ("Cancel-After", "6m")];
    let job = caller.post_with(ECHO, &later, request(1.0)).await.json();
    let fields = [&job["status"], &job["scheduled_at"], &job["priority"]];
    assert_eq!(fields, [&json!("starting"), &json!("2099-12-24T06:00:00.000Z"), &json!(3)], "{job}");
    assert!(job["cancel_at"].is_string(), "{job}");
    // The body overrides the headers.
    let input = json!({"model": "echo", "input": {"x": [[1.0, 2.0]]}, "priority": 1}).to_string();
    let job = caller.post_with("/v1/predictions", &later[1..], input).await.json();
    assert_eq!([&job["scheduled_at"], &job["priority"]], [fields[1], &json!(1)], "{job}");
    for wrong in [
        ("Not-Before", "soon"),
        ("X-Priority", "0"),
        ("Webhook", "http://not.listed/"),
        ("Cancel-After", "0"),
    ] {
        assert_eq!(caller.post_with(ECHO, &[LATER, wrong], request(1.0)).await.status, 400, "{wrong:?}");
    }
}

#[tokio::test]
async fn a_body_over_the_limit_is_no_job() {
    let plant =
        Plant::with_gateway(JobsConfig::default(), GatewayConfig { body_bytes_max: 1000, ..config() });
    let long = "x".repeat(1001);
    let rejected = plant.gate.caller().await.post_with(ECHO, &[LATER], long).await;
    assert_eq!(rejected.status, 413, "{}", rejected.text());
    let list = plant.gate.caller().await.get("/v1/predictions").await.json();
    assert_eq!(list["results"], json!([]));
}

#[tokio::test]
async fn a_result_waits_for_its_reader_and_expires_after_that() {
    let plant = Plant::with(JobsConfig { keep_results: Duration::ZERO, ..JobsConfig::default() });
    let mut caller = plant.gate.caller().await;
    let path = location(&caller.post_with(ECHO, &[LATER], request(1.0)).await);
    // A list has no results.
    let listed = async |caller: &mut Caller| caller.get("/v1/predictions").await.json()["results"][0].clone();
    eventually("it has ended", async || listed(&mut caller).await["status"] == "succeeded").await;
    let job = listed(&mut caller).await;
    assert!(job["expires_at"].as_str().unwrap()[..10] > job["completed_at"].as_str().unwrap()[..10], "{job}");
    assert_eq!(caller.get(&format!("{path}/output")).await.status, 200);
    eventually("it is deleted", async || caller.get(&path).await.status == 410).await;
    assert_eq!(caller.get(&format!("{path}/output")).await.json()["error"]["code"], "job_gone");
}

#[tokio::test]
async fn a_full_store_says_so_and_live_requests_are_served() {
    let plant = Plant::with(JobsConfig { count_max: 1, ..JobsConfig::default() });
    let mut caller = plant.gate.caller().await;
    assert_eq!(caller.post_with(ECHO, &[LATER], request(1.0)).await.status, 202);
    let full = caller.post_with(ECHO, &[LATER], request(1.0)).await;
    assert_eq!(full.json()["code"], "STORE_FULL");
    full.error(503);
    assert!(full.header("retry-after").is_some());
    assert_eq!(caller.post(ECHO, request(1.0)).await.status, 200);
}

#[tokio::test]
async fn a_key_sees_its_own_jobs_and_a_revoked_one_has_none_waiting() {
    let plant = Plant::with_slow();
    let ca = TestCa::new();
    let [press, weld] = ["press", "weld"].map(|name| ca.key(&TestCa::order(name)));
    ca.publish_keys(&plant.gate);
    let mut caller = plant.gate.caller().await;
    let slow = "/v2/models/slow/infer";
    let accepted = caller.post_with(slow, &[LATER, ("X-Api-Key", &press)], request(1.0)).await;
    let path = location(&accepted);
    let get = |key: &str| format!("GET {path} HTTP/1.1\r\nHost: line\r\nX-Api-Key: {key}\r\n\r\n");
    caller.write(get(&weld)).await;
    let others = caller.reply().await;
    assert_eq!((others.status, others.json()["error"]["code"].clone()), (410, json!("job_gone")));
    assert_eq!(caller.get(&path).await.status, 410);
    caller.write(get(&press)).await;
    assert_eq!(caller.reply().await.status, 200);

    eventually("it runs", async || plant.gate.line.waiting.load(Ordering::SeqCst) == 1).await;
    ca.revoke(&press);
    ca.publish_keys(&plant.gate);
    eventually("it is stopped", async || plant.gate.line.dropped.load(Ordering::SeqCst) == 1).await;
}

#[tokio::test]
async fn a_cancelled_job_stops_and_can_run_again() {
    let plant = Plant::with_slow();
    let mut caller = plant.gate.caller().await;
    let path = location(&caller.post_with("/v2/models/slow/infer", &[LATER], request(1.0)).await);
    eventually("it runs", async || plant.gate.line.waiting.load(Ordering::SeqCst) == 1).await;
    let not_yet = caller.get(&format!("{path}/output")).await;
    assert_eq!((not_yet.status, not_yet.json()["status"].clone()), (202, json!("processing")));
    assert_eq!(caller.post(&format!("{path}/cancel"), "").await.json()["status"], "canceled");
    eventually("it is stopped", async || plant.gate.line.dropped.load(Ordering::SeqCst) == 1).await;
    assert_eq!(caller.get(&format!("{path}/output")).await.status, 409);

    assert_eq!(caller.post(&format!("{path}/retry"), "").await.status, 200);
    plant.gate.line.go.add_permits(1);
    until(&mut caller, &path, "succeeded").await;
    let listed = caller.get("/v1/predictions?status=succeeded").await.json();
    assert_eq!(listed["results"][0]["urls"]["get"], path.as_str());
    assert_eq!(caller.get("/v1/predictions?status=failed").await.json()["results"], json!([]));
}

#[tokio::test]
async fn a_job_can_be_asked_for_in_the_form_of_replicate() {
    let plant = Plant::open();
    let mut caller = plant.gate.caller().await;
    let prefer = [("Prefer", "wait=60")];
    let input = json!({"x": [[1.0, 2.0]]});
    let expected = caller.post("/v2/models/echo/generate", input.to_string()).await.json();
    let of_body = json!({"version": "plant/echo", "input": input}).to_string();
    let of_path = json!({"input": input}).to_string();
    let by_url = json!({"url": "/v2/models/echo/generate", "body": input}).to_string();
    for (path, body) in [
        ("/v1/predictions", of_body),
        ("/v1/models/plant/echo/predictions", of_path),
        ("/v1/predictions", by_url),
    ] {
        let reply = caller.post_with(path, &prefer, body).await;
        let job = reply.json();
        assert_eq!(
            (reply.status, &job["status"], &job["output"]),
            (201, &json!("succeeded"), &expected),
            "{job}"
        );
    }
    for wrong in [
        json!({}),
        json!({"input": {}}),
        json!({"url": "/v2/repository/models/echo/unload", "body": {}}),
        json!({"url": "http://other.host/v2/models/echo/infer?x", "input": {}}),
        json!({"model": "echo", "input": {}, "scheduled_at": "tomorrow"}),
    ] {
        assert_eq!(caller.post("/v1/predictions", wrong.to_string()).await.status, 400, "{wrong}");
    }
}

#[tokio::test]
async fn what_was_taken_is_there_after_a_restart_and_runs() {
    let Plant { gate: before, home } = Plant::with_slow();
    let path =
        location(&before.caller().await.post_with("/v2/models/slow/infer", &[LATER], request(1.0)).await);
    eventually("it runs", async || before.line.waiting.load(Ordering::SeqCst) == 1).await;
    before.shutdown.cancel();
    before.line.go.add_permits(1);
    before.closed().await.unwrap();

    let after = gate(home.path(), JobsConfig::default(), config());
    let mut caller = after.caller().await;
    let job = caller.get(&path).await.json();
    assert_eq!((&job["status"], &job["attempts"]), (&json!("succeeded"), &json!(1)), "what ran was finished");
    // No job runs until the API keys are known.
    let waits = location(&caller.post_with(ECHO, &[LATER], request(1.0)).await);
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(caller.get(&waits).await.json()["status"], "starting");
    after.shared.auth.set_keys(Vec::new());
    until(&mut caller, &waits, "succeeded").await;
}

#[tokio::test]
async fn changes_come_as_events_that_can_be_resumed() {
    let plant = Plant::with_slow();
    let mut caller = plant.gate.caller().await;
    let path = location(&caller.post_with("/v2/models/slow/infer", &[LATER], request(1.0)).await);
    eventually("it runs", async || plant.gate.line.waiting.load(Ordering::SeqCst) == 1).await;
    let mut follower = plant.gate.caller().await;
    follower.write(format!("GET {path}/events HTTP/1.1\r\nHost: line\r\n\r\n")).await;
    assert_eq!(follower.head().await.header("content-type"), Some("text/event-stream; charset=utf-8"));
    plant.gate.line.go.add_permits(1);
    until(&mut caller, &path, "succeeded").await;

    // A client that resumes after `running` gets only the final event.
    let last = "Last-Event-ID: 1.running\r\n";
    caller.write(format!("GET {path}/events HTTP/1.1\r\nHost: line\r\n{last}\r\n")).await;
    let text = caller.reply().await.text();
    assert!(text.starts_with("id: 1.succeeded\nevent: prediction\ndata: {"), "{text}");
    assert_eq!(text.matches("event:").count(), 1, "{text}");
}

/// Uploads a batch input file, and returns its id.
pub(crate) async fn file(caller: &mut Caller, lines: &str) -> String {
    let part = |name: &str, content: &str| {
        format!(
            "--line\r\nContent-Disposition: form-data; name=\"{name}\"; filename=\"a\"\r\n\r\n{content}\r\n"
        )
    };
    let form = part("purpose", "batch") + &part("file", lines) + "--line--\r\n";
    let media = [("Content-Type", "multipart/form-data; boundary=line")];
    let file = caller.post_with("/v1/files", &media, form).await;
    assert_eq!(file.status, 200, "{}", file.text());
    file.json()["id"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn many_requests_in_one_file_are_a_batch() {
    let plant = Plant::open();
    let mut caller = plant.gate.caller().await;
    let line = |id: &str, url: &str, body: Value| json!({"custom_id": id, "method": "POST", "url": url, "body": body});
    let good = serde_json::from_str(&request(1.0)).unwrap();
    let lines = [line("good", ECHO, good), line("bad", ECHO, json!({}))].map(|line| line.to_string());
    let input = file(&mut caller, &lines.join("\n")).await;
    let batch = json!({"input_file_id": input, "endpoint": ECHO, "completion_window": "24h"}).to_string();
    let accepted = caller.post("/v1/batches", batch).await.json();
    assert_eq!(accepted["request_counts"]["total"], 2, "{accepted}");
    let path = format!("/v1/batches/{}", accepted["id"].as_str().unwrap());
    let mut batch = accepted;
    eventually("it has ended", async || {
        batch = caller.get(&path).await.json();
        batch["status"] == "completed"
    })
    .await;
    let mut answers = async |which: &str| {
        let id = batch[which].as_str().unwrap().to_owned();
        caller.get(&format!("/v1/files/{id}/content")).await.json()
    };
    let output = answers("output_file_id").await;
    assert_eq!((&output["custom_id"], &output["response"]["status_code"]), (&json!("good"), &json!(200)));
    assert_eq!(output["response"]["body"]["model_name"], "echo");
    let errors = answers("error_file_id").await;
    assert_eq!((&errors["custom_id"], &errors["response"]["status_code"]), (&json!("bad"), &json!(400)));

    let twice = file(&mut caller, &format!("{0}\n{0}", lines[0])).await;
    let batch = json!({"input_file_id": twice, "endpoint": ECHO}).to_string();
    let rejected = caller.post("/v1/batches", batch).await;
    assert!(rejected.status == 400 && rejected.text().contains("line 2"), "{}", rejected.text());
}

#[tokio::test]
async fn files_are_listed_part_by_part_and_can_be_deleted() {
    let plant = Plant::open();
    let mut caller = plant.gate.caller().await;
    let mut ids = Vec::new();
    for content in ["a", "b", "c"] {
        ids.push(file(&mut caller, content).await);
        // Within one millisecond, the order would depend on the id's suffix.
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let listed = |list: &Value| -> Vec<String> {
        let data = list["data"].as_array().unwrap_or_else(|| panic!("{list}"));
        data.iter().map(|file| file["id"].as_str().unwrap().to_owned()).collect()
    };
    let first = caller.get("/v1/files?limit=2").await.json();
    assert_eq!((listed(&first), &first["has_more"]), (vec![ids[2].clone(), ids[1].clone()], &json!(true)));
    let rest = caller.get(&format!("/v1/files?limit=2&after={}", ids[1])).await.json();
    assert_eq!((listed(&rest), &rest["has_more"]), (vec![ids[0].clone()], &json!(false)));
    assert_eq!(caller.get("/v1/files?after=file-7").await.status, 400);

    let path = format!("/v1/files/{}", ids[1]);
    let delete = format!("DELETE {path} HTTP/1.1\r\nHost: line\r\n\r\n");
    caller.write(&delete).await;
    let deleted = caller.reply().await.json();
    assert_eq!((&deleted["id"], &deleted["deleted"]), (&json!(ids[1]), &json!(true)));
    assert_eq!(caller.get(&path).await.status, 410);
    caller.write(&delete).await;
    assert_eq!(caller.reply().await.status, 410);
    assert_eq!(listed(&caller.get("/v1/files").await.json()), [ids[2].clone(), ids[0].clone()]);
}

#[tokio::test]
async fn a_batch_whose_client_hangs_up_is_taken_whole() {
    const REQUESTS: usize = 3000;
    let plant = Plant::with_slow();
    let mut caller = plant.gate.caller().await;
    let line = |id: usize| {
        json!({"custom_id": id.to_string(), "url": "/v2/models/slow/infer", "body": {}}).to_string()
    };
    let input = file(&mut caller, &(0..REQUESTS).map(line).collect::<Vec<_>>().join("\n")).await;
    let batch = json!({"input_file_id": input, "endpoint": "/v2/models/slow/infer"}).to_string();
    let mut hasty = plant.gate.caller().await;
    hasty.send("/v1/batches", &[], batch).await;
    eventually("its first jobs are taken", async || {
        caller.get("/v1/predictions?limit=1").await.json()["results"] != json!([])
    })
    .await;
    drop(hasty);
    eventually("all of it is there", async || {
        let batches = caller.get("/v1/batches").await.json();
        batches["data"][0]["request_counts"]["total"] == REQUESTS
    })
    .await;
}

#[tokio::test]
async fn a_batch_without_room_leaves_no_job_behind() {
    let plant = Plant::with(JobsConfig { count_max: 1, ..JobsConfig::default() });
    plant.gate.line.further.lock().unwrap().push(testing::model("slow", ModelState::Ready));
    let mut caller = plant.gate.caller().await;
    // The first job blocks, so it is still there to be cancelled.
    let body: Value = serde_json::from_str(&request(1.0)).unwrap();
    let line = |id: &str| json!({"custom_id": id, "url": "/v2/models/slow/infer", "body": body}).to_string();
    let input = file(&mut caller, &[line("a"), line("b")].join("\n")).await;
    let batch = json!({"input_file_id": input, "endpoint": "/v2/models/slow/infer"}).to_string();
    let rejected = caller.post("/v1/batches", batch).await;
    assert_eq!(rejected.status, 503, "{}", rejected.text());
    let left = caller.get("/v1/predictions").await.json();
    assert_eq!(
        (left["results"].as_array().unwrap().len(), &left["results"][0]["status"]),
        (1, &json!("canceled"))
    );
}

#[tokio::test]
async fn one_stream_tells_the_changes_of_all_jobs_and_goes_on_after_a_break() {
    let plant = Plant::with_slow();
    let mut caller = plant.gate.caller().await;
    let mut socket = Socket::open(&plant.gate).await;
    let subscribed = socket.call("jobs.subscribe", &json!({})).await;
    assert!(subscribed["result"]["subscription"].is_string(), "{subscribed}");
    let change = async |socket: &mut Socket| {
        let Received::Text(update) = socket.receive().await else { panic!("no news") };
        assert_eq!(update["method"], "$/subscription", "{update}");
        update["params"].clone()
    };
    // Updates start only once the subscription has its initial cursor.
    eventually("a change is heard", async || {
        caller.post_with(ECHO, &[LATER], request(1.0)).await;
        tokio::time::timeout(Duration::from_millis(200), change(&mut socket)).await.is_ok()
    })
    .await;
    let path = location(&caller.post_with("/v2/models/slow/infer", &[LATER], request(1.0)).await);
    let wait_for_status = async |socket: &mut Socket, status: &str| loop {
        let update = change(socket).await;
        if update["result"]["urls"]["get"] == path.as_str() && update["result"]["status"] == status {
            return update["cursor"].as_str().unwrap().to_owned();
        }
    };
    let cursor = wait_for_status(&mut socket, "processing").await;
    drop(socket);
    plant.gate.line.go.add_permits(1);
    until(&mut caller, &path, "succeeded").await;

    let mut socket = Socket::open(&plant.gate).await;
    socket.call("jobs.subscribe", &json!({"cursor": cursor})).await;
    wait_for_status(&mut socket, "succeeded").await;
    let wrong = Socket::open(&plant.gate).await.call("jobs.subscribe", &json!({"cursor": "yesterday"})).await;
    assert_eq!(wrong["error"]["data"]["name"], "INVALID_PARAMS", "{wrong}");

    // The cursor also resumes server-sent events.
    let resumed =
        format!("GET /v1/predictions/events HTTP/1.1\r\nHost: line\r\nLast-Event-ID: {cursor}\r\n\r\n");
    let mut follower = plant.gate.caller().await;
    follower.write(resumed).await;
    assert_eq!(follower.head().await.status, 200);
    let event = follower.text_until(&path).await;
    assert!(event.contains("event: prediction\ndata: {"), "{event}");
}

#[tokio::test]
async fn the_same_can_be_asked_by_json_rpc() {
    let plant = Plant::with_slow();
    let mut caller = plant.gate.caller().await;
    let mut call = async |method: &str, params: Value| {
        let call = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
        caller.post("/rpc", call.to_string()).await.json()
    };
    let accepted = call("jobs.submit", json!({"url": "/v2/models/slow/infer", "body": serde_json::from_str::<Value>(&request(1.0)).unwrap()})).await;
    let accepted = &accepted["result"];
    assert_eq!(accepted["status"], "starting", "{accepted}");
    let id = accepted["id"].clone();
    eventually("it runs", async || plant.gate.line.waiting.load(Ordering::SeqCst) == 1).await;
    let runs = call("jobs.watch", json!({"id": id, "revision": accepted["revision"]})).await;
    assert_eq!(runs["result"]["status"], "processing", "{runs}");
    assert_eq!(call("jobs.list", json!({"status": "processing"})).await["result"]["results"][0]["id"], id);
    assert_eq!(call("jobs.cancel", json!({"id": id})).await["result"]["status"], "canceled");
    assert_eq!(call("jobs.retry", json!({"id": id})).await["result"]["error"], Value::Null);
    plant.gate.line.go.add_permits(2);
    eventually("it has ended", async || {
        call("jobs.get", json!({"id": id})).await["result"]["status"] == "succeeded"
    })
    .await;
    let wrong = call("jobs.get", json!({"id": "../../metrics"})).await;
    assert_eq!(wrong["error"]["data"]["name"], "INVALID_PARAMS", "{wrong}");
    assert_eq!(call("jobs.get", json!({})).await["error"]["data"]["name"], "INVALID_PARAMS");
    let unknown = call("jobs.submit", json!({"model": "paint", "input": {}})).await;
    assert_eq!(unknown["error"]["data"]["name"], "MODEL_NOT_FOUND", "{unknown}");
}

#[tokio::test]
async fn where_no_jobs_are_taken_a_request_is_answered_at_once() {
    let gate = Gate::open();
    let mut caller = gate.caller().await;
    assert_eq!(caller.post_with(ECHO, &[LATER], request(1.0)).await.status, 200);
    assert_eq!(caller.post("/v1/predictions", "{}").await.status, 501);
    assert_eq!(caller.get("/v1/predictions").await.json()["results"], json!([]));
}

#[tokio::test]
async fn a_job_that_names_only_its_model_runs_the_models_task() {
    let plant = Plant::open();
    plant.gate.line.further.lock().unwrap().extend(crate::tasks::models());
    let mut caller = plant.gate.caller().await;
    let ranking = json!({"query": "heat", "documents": ["a", "b"]});
    for (job, pointer, expected) in [
        (json!({"model": "notes", "input": {"text": "a"}}), "/labels/0/label", json!("leak")),
        (json!({"model": "wear", "input": {"rows": [[1, 2]]}}), "/rows/2/label", json!("worn")),
        (json!({"model": "ranker", "input": ranking}), "/results/0/index", json!(1)),
        (json!({"model": "texts", "input": {"text": "abc"}}), "/data/0/embedding/0", json!(3.0)),
        (json!({"url": "/rerank", "body": ranking}), "/0/index", json!(1)),
    ] {
        let done =
            caller.post_with("/v1/predictions", &[("Prefer", "wait=60")], job.to_string()).await.json();
        assert_eq!(done["output"].pointer(pointer), Some(&expected), "{job}: {done}");
    }
    let accepted = caller.post_with("/rerank?model=ranker", &[LATER], ranking.to_string()).await;
    assert_eq!(until(&mut caller, &location(&accepted), "succeeded").await["model"], "ranker");

    let image =
        json!({"model": "surface", "input": {"image": "data:image/jpeg;base64,/9j/4A==", "heatmap": true}});
    caller.post_with("/v1/predictions", &[("Prefer", "wait=60")], image.to_string()).await;
    assert!(plant.gate.line.last_call().0.params.parameters.contains_key("heatmap"));
}

#[tokio::test]
async fn a_job_makes_its_model_load_on_demand_and_then_runs_its_task() {
    let plant = Plant::open();
    let line = &plant.gate.line;
    let engine = Some(Box::new(EngineInfo { on_demand: true, ..EngineInfo::default() }));
    let idle = ModelInfo { engine, inputs: Vec::new(), ..testing::model("notes", ModelState::Unavailable) };
    line.further.lock().unwrap().push(idle);
    let mut caller = plant.gate.caller().await;
    let job = json!({"model": "notes", "input": {"text": "a"}});
    let accepted = caller.post("/v1/predictions", job.to_string()).await.json();
    eventually("the model is asked to load", async || !line.calls.lock().unwrap().is_empty()).await;
    assert!(line.last_call().0.params.inputs.is_empty());

    *line.further.lock().unwrap() = vec![crate::tasks::with_section("notes", "classify")];
    let path = format!("/v1/predictions/{}", accepted["id"].as_str().unwrap());
    assert_eq!(until(&mut caller, &path, "succeeded").await["output"]["labels"][0]["label"], "leak");
}
