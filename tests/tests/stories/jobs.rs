//! Requests that are taken now and answered later, while machines are killed, stopped and full.

use std::{collections::BTreeSet, time::Duration};

use lineside_client::{JobError, JobStatus, NewJob};
use lineside_tests::{Addends, Http, HttpAnswer, Plan, SkewedClock, TestCluster, eventually};
use lineside_wire::wall_clock;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

/// Jobs that a gateway takes before it is killed.
const JOBS: usize = 1000;

/// Callers that hand them in side by side.
const CALLERS: usize = 16;

const LATER: (&str, &str) = ("prefer", "respond-async");

/// The request for a sum that only this number has.
fn sum(number: usize) -> Value {
    let input =
        |name: &str, value: usize| json!({"name": name, "datatype": "FP32", "shape": [1], "data": [value]});
    json!({"inputs": [input("a", number), input("b", 1)]})
}

async fn hand_in(http: &mut Http, number: usize) -> String {
    let body = sum(number).to_string();
    let taken = http.post("/v2/models/add/infer", &[LATER], body.as_bytes()).await.unwrap();
    // One that is done at once is no less a job.
    assert!(matches!(taken.status, 200 | 202), "{}", taken.text());
    taken.header("location").unwrap().to_owned()
}

async fn get(http: &mut Http, path: &str) -> HttpAnswer {
    eventually(path, async || http.get(path).await.map_err(|error| error.to_string())).await
}

/// The document of a job, once it has ended.
async fn ended(http: &mut Http, path: &str) -> Value {
    eventually(path, async || {
        let answer = http.get(path).await.map_err(|error| error.to_string())?;
        let job = if answer.status == 200 { answer.json() } else { Value::Null };
        if job["completed_at"].is_string() { Ok(job) } else { Err(answer.text()) }
    })
    .await
}

#[tokio::test]
async fn a_killed_gateway_loses_no_job_that_got_a_receipt() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    cluster.start_all([Plan::node("press"), Plan::gateway("hall").set("jobs.disk_free_percent", 0)]).await;
    cluster.formed().await;
    let callers = (0..CALLERS).map(|caller| {
        let mut http = cluster.http("hall");
        async move {
            let mut taken = Vec::new();
            for number in (caller..JOBS).step_by(CALLERS) {
                taken.push((number, hand_in(&mut http, number).await));
            }
            taken
        }
    });
    let mut tasks = tokio::task::JoinSet::new();
    callers.for_each(|caller| drop(tasks.spawn(caller)));
    let taken: Vec<_> = tasks.join_all().await.into_iter().flatten().collect();
    cluster.member_mut("hall").kill();
    assert_eq!(taken.iter().map(|(_, path)| path).collect::<BTreeSet<_>>().len(), JOBS);

    cluster.restart("hall").await;
    let mut http = cluster.http("hall");
    let mut twice = 0;
    for (number, path) in taken {
        let job = ended(&mut http, &path).await;
        assert_eq!(job["output"]["outputs"][0]["data"], json!([(number + 1) as f32]), "{job}");
        if job["attempts"] != 1 {
            twice += 1;
            let reason = job["failures"][0]["reason"].as_str().unwrap_or_default();
            assert_eq!(reason, "this member stopped while the job ran", "{job}");
        }
    }
    // The only session of the cluster ran one job at most when the gateway was killed.
    assert!(twice <= 1, "{twice} jobs may have run twice");
}

#[tokio::test]
async fn every_gateway_answers_for_every_job_while_its_keeper_is_there() {
    let mut cluster =
        TestCluster::founded(&["add"], Plan::up("press").set("jobs.disk_free_percent", 0)).await;
    cluster.join_all("press", [Plan::up("weld").set("jobs.disk_free_percent", 0)]).await;
    let mut press = cluster.http("press");
    let path = hand_in(&mut cluster.http("weld"), 7).await;
    let job = ended(&mut press, &path).await;
    assert_eq!(job["output"]["outputs"][0]["data"], json!([8.0]));
    assert_eq!(get(&mut press, &format!("{path}/output")).await.json(), job["output"]);
    let listed = get(&mut press, "/v1/predictions").await.json();
    assert_eq!((&listed["results"][0]["id"], &listed["missing"]), (&job["id"], &json!([])), "{listed}");

    let id = job["id"].as_str().unwrap();
    let shown = cluster.lineside("press", &["jobs", id, "--watch", "-o", "json"]).await;
    assert_eq!(shown.code, Some(0), "{}", shown.stderr);
    assert_eq!(serde_json::from_str::<Value>(&shown.stdout).unwrap()["output"], job["output"]);
    let asked = ["jobs", "submit", "add", r#"{"a":[1.0],"b":[2.0]}"#, "--watch"];
    let submitted = cluster.lineside("press", &asked).await;
    assert_eq!(submitted.code, Some(0), "{}", submitted.stderr);
    assert!(submitted.stdout.contains("succeeded"), "{}", submitted.stdout);
    let wrong = cluster.lineside("press", &["jobs", "submit", "add", r#"{"a":[1.0]}"#, "--watch"]).await;
    assert_eq!(wrong.code, Some(1), "{wrong:?}");
    let again = cluster.lineside("press", &["jobs", "retry", "--all"]).await;
    assert_eq!(again.stdout, "1 jobs run again\n", "it fails again, and is run once: {again:?}");

    cluster.member_mut("weld").kill();
    let off = get(&mut press, &path).await;
    assert_eq!(off.status, 503, "{}", off.text());
    assert!(off.text().contains("weld") && off.header("retry-after").is_some(), "{}", off.text());
    assert_eq!(get(&mut press, "/v1/predictions").await.json()["missing"], json!(["weld"]));
    cluster.restart("weld").await;
    assert_eq!(ended(&mut press, &path).await["id"], job["id"]);
}

#[tokio::test]
async fn a_key_is_one_job_at_all_gateways_also_when_they_get_it_at_once() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    let names = ["press", "weld", "saw"];
    cluster.start_all(names.map(|name| Plan::up(name).set("jobs.disk_free_percent", 0))).await;
    cluster.formed().await;
    let document = |a: usize| json!({"model": "add", "input": {"a": [a], "b": [1]}}).to_string();
    let submit = async |name: &str, key: usize, a: usize| {
        let (path, body) = if key.is_multiple_of(2) {
            ("/v1/predictions", document(a))
        } else {
            ("/v2/models/add/infer", sum(a).to_string())
        };
        let key = key.to_string();
        let headers = [("prefer", "respond-async, wait=30"), ("idempotency-key", &key)];
        eventually("no other submission is in progress", async || {
            let response = cluster.http(name).post(path, &headers, body.as_bytes()).await.unwrap();
            if response.status == 409 { Err(response.text()) } else { Ok(response) }
        })
        .await
    };
    for key in 0..30 {
        let responses = futures_util::future::join_all(names.map(|name| submit(name, key, key))).await;
        for response in &responses {
            let json = response.json();
            let sum =
                if response.status == 201 { &json["output"]["sum"] } else { &json["outputs"][0]["data"][0] };
            assert_eq!(sum.as_f64(), Some(key as f64 + 1.0), "{json}");
            assert_eq!(response.header("location").unwrap(), responses[0].header("location").unwrap());
        }
    }
    for name in names {
        assert_eq!(submit(name, 0, 7).await.status, 422, "{name}");
    }
    let list = get(&mut cluster.http("press"), "/v1/predictions").await.json();
    assert_eq!(list["results"].as_array().unwrap().len(), 30);
}

#[tokio::test]
async fn a_key_names_one_request_however_often_it_is_sent() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    cluster.start(Plan::up("press").set("jobs.disk_free_percent", 0)).await;
    cluster.formed().await;
    let path = "/v2/models/add/infer";
    let named = [LATER, ("idempotency-key", "part-4711")];
    let body = sum(1).to_string();
    // While the first request is still being sent, nobody can say what it is.
    let mut first = TcpStream::connect(cluster.member("press").http_address()).await.unwrap();
    let length = body.len();
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: line\r\nPrefer: respond-async\r\nIdempotency-Key: part-4711\r\n\
         Content-Length: {length}\r\nExpect: 100-continue\r\n\r\n"
    );
    first.write_all(head.as_bytes()).await.unwrap();
    let mut goes_on = [0; 25];
    first.read_exact(&mut goes_on).await.unwrap();
    assert_eq!(&goes_on, b"HTTP/1.1 100 Continue\r\n\r\n");
    let mut http = cluster.http("press");
    let early = http.post(path, &named, body.as_bytes()).await.unwrap();
    assert_eq!(
        (early.status, &early.json()["code"]),
        (409, &json!("REQUEST_IN_PROGRESS")),
        "{}",
        early.text()
    );
    first.write_all(body.as_bytes()).await.unwrap();
    let mut taken = [0; 12];
    first.read_exact(&mut taken).await.unwrap();
    assert_eq!(&taken, b"HTTP/1.1 202");

    let again = http.post(path, &named, body.as_bytes()).await.unwrap();
    let id = again.header("location").unwrap().to_owned();
    let other = http.post(path, &named, sum(2).to_string().as_bytes()).await.unwrap();
    assert_eq!(
        (other.status, &other.json()["code"]),
        (422, &json!("IDEMPOTENCY_KEY_REUSED")),
        "{}",
        other.text()
    );
    cluster.member_mut("press").kill();
    cluster.restart("press").await;
    cluster.formed().await;
    let after = cluster.http("press").post(path, &named, body.as_bytes()).await.unwrap();
    assert_eq!(after.header("location"), Some(id.as_str()));
}

#[tokio::test]
async fn files_and_batches_are_the_same_at_every_gateway() {
    let mut cluster =
        TestCluster::founded(&["add"], Plan::up("press").set("jobs.disk_free_percent", 0)).await;
    cluster.join_all("press", [Plan::up("weld").set("jobs.disk_free_percent", 0)]).await;
    let mut press = cluster.http("press");
    let mut weld = cluster.http("weld");
    let line = |number: usize| {
        json!({"custom_id": number.to_string(), "url": "/v2/models/add/infer", "body": sum(number)})
            .to_string()
    };
    let lines: Vec<_> = (0..300).map(line).collect();
    let form = format!(
        "--line\r\nContent-Disposition: form-data; name=\"file\"; filename=\"a\"\r\n\r\n{}\r\n--line--\r\n",
        lines.join("\n")
    );
    let media = [("content-type", "multipart/form-data; boundary=line")];
    let file = weld.post("/v1/files", &media, form.as_bytes()).await.unwrap().json();
    let new = json!({"input_file_id": file["id"], "endpoint": "/v2/models/add/infer"}).to_string();
    let batch = press.post("/v1/batches", &[], new.as_bytes()).await.unwrap().json();
    let path = format!("/v1/batches/{}", batch["id"].as_str().unwrap_or_else(|| panic!("{batch}")));
    let done = eventually("the batch is done", async || {
        let batch = weld.get(&path).await.map_err(|error| error.to_string())?.json();
        if batch["status"] == "completed" { Ok(batch) } else { Err(batch.to_string()) }
    })
    .await;
    let output = format!("/v1/files/{}/content", done["output_file_id"].as_str().unwrap());
    let answers = get(&mut weld, &output).await.text();
    assert_eq!(answers.lines().count(), lines.len());
    assert_eq!(get(&mut press, &output).await.text(), answers);

    for http in [&mut press, &mut weld] {
        let batches = get(http, "/v1/batches").await.json();
        assert_eq!((&batches["data"][0]["id"], &batches["missing"]), (&batch["id"], &json!([])), "{batches}");
        let files = get(http, "/v1/files").await.json();
        assert_eq!(files["data"][0]["id"], file["id"], "{files}");
    }
    let own = format!("/v1/files/{}", file["id"].as_str().unwrap());
    assert_eq!(press.delete(&own).await.unwrap().json()["deleted"], true);
    assert_eq!(get(&mut weld, &own).await.status, 410);
}

#[tokio::test]
async fn a_program_hands_in_a_job_goes_away_and_gets_its_answer() {
    let mut cluster = TestCluster::empty(&["add"]).await;
    cluster.start(Plan::up("press").set("jobs.disk_free_percent", 0)).await;
    cluster.formed().await;
    let jobs = cluster.client(&["press"]).await.jobs();
    let job = jobs.submit(NewJob::new("add").input("a", [1.0]).input("b", [2.0]).priority(1)).await.unwrap();
    // Another connection of the same program.
    let sums: Value = jobs.result(&job.id).await.unwrap();
    assert_eq!(sums["sum"], 3.0, "{sums}");
    let wrong = jobs.submit(NewJob::new("add").input("a", [1.0])).await.unwrap();
    let Err(JobError::Failed(failed)) = jobs.result::<Value>(&wrong.id).await else {
        panic!("it lacks an input")
    };
    assert_eq!((failed.status, failed.attempts), (JobStatus::Failed, 1));

    let latest = jobs.list(1, None).await.unwrap();
    assert_eq!(latest.results[0].id, wrong.id);
    let before = jobs.list_behind(&latest).await.unwrap().unwrap();
    assert_eq!((before.results.len(), &before.results[0].id), (1, &job.id));
    assert_eq!(jobs.list(9, Some(JobStatus::Failed)).await.unwrap().results.len(), 1);
    let later = wall_clock() + Duration::from_secs(3600);
    let waits =
        jobs.submit(NewJob::new("add").input("a", [1.0]).input("b", [2.0]).not_before(later)).await.unwrap();
    assert_eq!(jobs.cancel(&waits.id).await.unwrap().status, JobStatus::Canceled);
    assert_eq!(jobs.retry(&waits.id).await.unwrap().error, None);
    let sums: Value = jobs.result(&waits.id).await.unwrap();
    assert_eq!(sums["sum"], 3.0, "{sums}");
}

#[tokio::test]
async fn a_revoked_key_has_no_job_waiting_any_more() {
    let mut cluster =
        TestCluster::founded(&["add"], Plan::up("press").set("jobs.disk_free_percent", 0)).await;
    cluster.formed().await;
    let made = cluster.lineside("press", &["keys", "create", "--name", "camera"]).await;
    let key = made.stdout.split_whitespace().next().unwrap_or_else(|| panic!("{made:?}")).to_owned();
    let mut http = cluster.http("press");
    let later = [LATER, ("not-before", "2099-12-24T06:00:00Z")];
    let body = sum(1).to_string();
    let taken = eventually("the key is known", async || {
        let headers = [later[0], later[1], ("x-api-key", &key)];
        let taken = http.post("/v2/models/add/infer", &headers, body.as_bytes()).await;
        let taken = taken.map_err(|error| error.to_string())?;
        if taken.status == 202 { Ok(taken.json()) } else { Err(taken.text()) }
    })
    .await;
    let others = http.post("/v2/models/add/infer", &later, body.as_bytes()).await.unwrap().json();
    let revoked = cluster.lineside("press", &["keys", "revoke", "camera"]).await;
    assert_eq!(revoked.code, Some(0), "{}", revoked.stderr);
    let status = async |job: &Value| {
        let shown = cluster.lineside("press", &["jobs", job["id"].as_str().unwrap(), "-o", "json"]).await;
        serde_json::from_str::<Value>(&shown.stdout).unwrap_or_else(|_| panic!("{shown:?}"))["status"].clone()
    };
    eventually("its job is cancelled", async || {
        let status = status(&taken).await;
        if status == "canceled" { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    assert_eq!(status(&others).await, "starting");
}

#[tokio::test]
async fn who_was_off_for_a_month_runs_nothing_twice() {
    const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);
    let mut cluster =
        TestCluster::founded(&["slow-add"], Plan::up("press").set("jobs.disk_free_percent", 0)).await;
    cluster.formed().await;
    let mut http = cluster.http("press");
    let mut slow = async |about: Duration| {
        let addends = Addends::new(2.0, 3.0).slowly(about);
        let (body, json_length) = addends.body();
        let json_length = json_length.to_string();
        let headers = [LATER, ("inference-header-content-length", json_length.as_str())];
        let taken = http.post(&addends.path(), &headers, &body).await.unwrap();
        taken.header("location").unwrap_or_else(|| panic!("{}", taken.text())).to_owned()
    };
    // There is one session: the second one waits for the first.
    let runs = slow(Duration::from_secs(3600)).await;
    let waits = slow(Duration::from_millis(1)).await;
    eventually("the first one runs", async || {
        let job = http.get(&runs).await.map_err(|error| error.to_string())?.json();
        if job["status"] == "processing" { Ok(()) } else { Err(job.to_string()) }
    })
    .await;
    cluster.member_mut("press").kill();

    // A machine that was off has booted anew. Within one boot, a month would be a jump of the clock.
    let saved_clock = cluster.member_mut("press").data().join("jobs/clock");
    let mut saved: Value = serde_json::from_slice(&std::fs::read(&saved_clock).unwrap()).unwrap();
    saved["boot_id"] = json!("an earlier boot");
    std::fs::write(saved_clock, saved.to_string()).unwrap();
    let clock = SkewedClock::ahead(&cluster.path("."), MONTH);

    cluster.reissue_observer(MONTH);
    cluster.restart_as("press", |plan| clock.on(plan)).await;
    let mut http = cluster.http("press");
    let left = ended(&mut http, &runs).await;
    assert_eq!((&left["status"], &left["attempts"]), (&json!("failed"), &json!(1)), "{left}");
    assert!(left["error"].as_str().unwrap().contains("its outcome is not known"), "{left}");
    let done = ended(&mut http, &waits).await;
    assert_eq!((&done["status"], &done["attempts"]), (&json!("succeeded"), &json!(1)), "{done}");
}

/// Calls that the only member works on.
async fn calls(cluster: &TestCluster) -> Result<u32, String> {
    Ok(cluster.seen_by("press").await?.members[0].in_flight)
}

#[tokio::test]
async fn a_full_disk_refuses_jobs_and_nothing_else_until_there_is_room() {
    let mut cluster = TestCluster::empty(&["echo", "slow-add"]).await;
    let plan = Plan::up("press").set("jobs.disk_free_percent", 0).survives_full_disk();
    cluster.start(plan).await;
    cluster.formed().await;
    let mut http = cluster.http("press");
    let addends = Addends::new(2.0, 3.0).slowly(Duration::from_secs(1));
    let (slow, json_length) = addends.body();
    let headers = [LATER, ("inference-header-content-length", &*json_length.to_string())];
    let runs =
        http.post(&addends.path(), &headers, &slow).await.unwrap().header("location").unwrap().to_owned();
    eventually("it runs", async || {
        let job = http.get(&runs).await.map_err(|error| error.to_string())?.json();
        let is_over = job["completed_at"].is_string();
        if is_over || calls(&cluster).await? > 0 { Ok(()) } else { Err(job.to_string()) }
    })
    .await;
    // Long enough for a file of its own.
    let input = json!({"name": "x", "datatype": "FP32", "shape": [1, 40_000], "data": vec![1.5; 40_000]});
    let body = json!({"inputs": [input]}).to_string();
    let path = "/v2/models/echo/infer";
    let at_once = http.post(path, &[], body.as_bytes()).await.unwrap();
    let usual = at_once.status;

    cluster.member("press").fill_disk(true);
    let full = http.post(path, &[LATER], body.as_bytes()).await.unwrap();
    assert_eq!((full.status, &full.json()["code"]), (503, &json!("STORE_FULL")), "{}", full.text());
    assert_eq!(http.post(path, &[], body.as_bytes()).await.unwrap().status, usual);
    // What ends meanwhile is not run again for it.
    eventually("the job that ran has its result", async || match calls(&cluster).await? {
        0 => Ok(()),
        calls => Err(format!("{calls} calls run")),
    })
    .await;
    cluster.member("press").fill_disk(false);
    let job = ended(&mut http, &runs).await;
    assert_eq!((&job["status"], &job["attempts"]), (&json!("succeeded"), &json!(1)), "{job}");
    let taken = http.post(path, &[LATER], body.as_bytes()).await.unwrap();
    assert!(matches!(taken.status, 200 | 202), "{}", taken.text());
}

#[tokio::test]
async fn a_node_that_stalls_with_a_job_is_not_waited_for_and_not_heard_later() {
    let mut cluster = TestCluster::empty(&["slow-add"]).await;
    let nodes = ["press", "weld"];
    cluster.start_all(nodes.map(Plan::node)).await;
    cluster.start(Plan::gateway("hall").detecting().set("jobs.disk_free_percent", 0)).await;
    cluster.formed().await;
    let mut http = cluster.http("hall");
    let addends = Addends::new(2.0, 3.0).slowly(Duration::from_secs(1));
    let (body, json_length) = addends.body();
    let json_length = json_length.to_string();
    let headers = [LATER, ("inference-header-content-length", json_length.as_str())];
    let taken = http.post(&addends.path(), &headers, &body).await.unwrap();
    let path = taken.header("location").unwrap().to_owned();
    let busy = eventually("a node runs it", async || {
        let members = cluster.seen_by("hall").await?.members;
        let busy = members.into_iter().find(|row| row.in_flight > 0);
        busy.map(|row| row.name).ok_or_else(|| "none".to_owned())
    })
    .await;
    cluster.member_mut(&busy).pause();
    let job = ended(&mut http, &path).await;
    let other = nodes.into_iter().find(|name| *name != busy).unwrap();
    assert_eq!(
        (&job["status"], &job["node"]),
        (&json!("succeeded"), &json!(cluster.member(other).node().to_string()))
    );
    let output = get(&mut http, &format!("{path}/output")).await;
    cluster.member_mut(&busy).resume();
    // The late answer changes nothing.
    eventually("the stalled node is back", async || {
        let members = cluster.seen_by("hall").await?.members;
        let is_back = members.iter().any(|row| row.name == busy && row.state == "alive");
        if is_back { Ok(()) } else { Err("not alive".to_owned()) }
    })
    .await;
    assert_eq!(get(&mut http, &path).await.json()["revision"], job["revision"]);
    assert_eq!(get(&mut http, &format!("{path}/output")).await.body, output.body);
}
