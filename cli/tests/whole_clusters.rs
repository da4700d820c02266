//! Runs `lineside demo`, `lineside torture` and `lineside bench ladder` with the debug binary, briefly and at low
//! rates.

use std::{
    io::{BufRead as _, BufReader},
    process::{Child, Command, Output, Stdio},
};

use lineside_lab::Http;
use lineside_tests::{Slot, eventually};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

fn lineside(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_lineside"));
    command.args(arguments).output().expect("the binary runs")
}

fn report(output: &Output) -> Value {
    let stderr = String::from_utf8_lossy(&output.stderr);
    let stdout = String::from_utf8_lossy(&output.stdout);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}\n{stdout}\n{stderr}"))
}

/// A demo that stays up. It is killed if its test fails, and its members end with it.
struct Demo(Child);

impl Drop for Demo {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Counts the CA hosts that the gateway of a login link knows.
async fn ca_hosts(link: &str) -> usize {
    let (address, _) = link.split_once('/').expect("a link has a path");
    let mut http = Http::new(address.parse().expect("a link has an address"));
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "cluster.members"}).to_string();
    let headers = [("content-type", "application/json")];
    let list = http.post("/rpc", &headers, call.as_bytes()).await.expect("the gateway responds").json();
    let rows = list["result"]["members"].as_array().expect("a list of members");
    rows.iter().filter(|row| row["member"]["authority"] == true).count()
}

/// Logs in by a link, and waits for the record of a part.
async fn record_of(link: &str, part: u64) -> Value {
    let (address, code) = link.split_once("/#code=").expect("a link has a code");
    let mut http = Http::new(address.parse().expect("a link has an address"));
    let body = json!({"code": code}).to_string();
    let login = http.post("/v1/login", &[], body.as_bytes()).await.expect("the gateway responds").json();
    let headers = [("x-api-key", login["key"].as_str().expect("the code is valid"))];
    eventually("the part has a record", async || {
        let page = http.get_with(&format!("/v1/records?part={part}"), &headers).await;
        page.expect("the gateway responds").json()["records"].get(0).cloned()
    })
    .await
}

#[test]
#[ignore = "needs the machine alone"]
fn the_demo_survives_a_killed_node_overflows_and_keeps_inspecting_parts() {
    let _slot = Slot::shared();
    let mut command = Command::new(env!("CARGO_BIN_EXE_lineside"));
    command.args(["demo", "--seconds", "3", "--json"]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut demo = Demo(command.spawn().unwrap());
    let mut progress = BufReader::new(demo.0.stderr.take().unwrap()).lines().map(Result::unwrap);
    let last = progress
        .by_ref()
        .inspect(|line| eprintln!("{line}"))
        .find(|line| line.contains("log in") || line.contains("login"));
    let last = last.expect("a hint to log in");
    assert!(!last.contains("lsc_"), "a login link is only for a terminal: {last}");
    let login =
        Command::new("sh").args(["-c", last.split_once("with: ").expect("a command").1]).output().unwrap();
    let login = String::from_utf8(login.stdout).unwrap();
    let link = login.trim().strip_prefix("http://").expect("a login link");
    let mut stdout = serde_json::Deserializer::from_reader(demo.0.stdout.take().unwrap()).into_iter();
    let report: Value = stdout.next().unwrap().unwrap();

    let parts = report["station"]["parts"].as_u64().unwrap();
    assert_eq!(report["station"]["failures"], json!([]), "{report:#}");
    assert_ne!(report["station"]["switches"], 0, "{report:#}");
    assert_ne!(report["station"]["nok"], 0, "{report:#}");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let later = runtime.block_on(record_of(link, parts + 1));
    assert_eq!(later["image"]["media_type"], "image/png");
    assert_eq!(runtime.block_on(ca_hosts(link)), 1);
    kill_process(Pid::from_child(&demo.0), Signal::TERM).unwrap();
    assert!(demo.0.wait().unwrap().success(), "{report:#}");

    let count = |source: &str| report["overflow"]["sources"][source].as_u64().expect(source);
    assert_eq!(report["overflow"]["requests"], count("edge") + count("hq/slow-add"), "{report:#}");
    let trays = report["pipeline"]["trays"].as_array().unwrap();
    let verdicts: Vec<_> = trays.iter().map(|tray| &tray["verdict"]).collect();
    assert_eq!(verdicts, ["OK", "NOK", "NOK", "NOK"], "{report:#}");
}

#[test]
#[ignore = "needs the machine alone"]
fn the_torture_run_loses_and_duplicates_no_request() {
    // No request may miss its deadline.
    let _slot = Slot::exclusive();
    let output = lineside(&["torture", "--seconds", "20", "--seed", "7", "--rate", "20", "--json"]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    let report = report(&output);
    assert!(stderr.lines().next().is_some_and(|line| line.contains("seed 7")), "{stderr}");
    assert_eq!(stderr.contains("unoptimised"), cfg!(debug_assertions), "{stderr}");
    assert!(output.status.success(), "{report:#}\n{stderr}");
    assert_eq!(report["clean"], true);
    let ledger = &report["ledger"];
    for never in ["lost", "duplicates", "wrong", "unrecovered"] {
        assert_eq!(ledger[never], 0, "{never}: {report:#}");
    }
    assert!(100 < ledger["answers"].as_u64().unwrap(), "{report:#}");
    assert!(0 < report["jobs_copied"].as_u64().unwrap(), "{report:#}\n{stderr}");
    assert!(2 < ledger["faults"].as_u64().unwrap(), "{report:#}");
    for kind in ["HTTP binary", "HTTP JSON", "JSON-RPC", "QUIC", "slow", "sequence", "pipeline"] {
        assert!(
            ledger["kinds"][kind]["answers"].as_u64().is_some_and(|answers| 0 < answers),
            "{kind}: {report:#}"
        );
    }
}

#[test]
#[ignore = "needs the machine alone"]
fn the_ladder_has_no_error_although_a_node_is_killed_in_each_step() {
    let _slot = Slot::shared();
    for via in ["http", "quic"] {
        let arguments = ["bench", "ladder", "--steps", "20,40", "--seconds", "3", "--via", via, "--json"];
        let output = lineside(&arguments);
        let report = report(&output);
        assert!(output.status.success(), "{via}: {report:#}\n{}", String::from_utf8_lossy(&output.stderr));
        let steps = report["steps"].as_array().unwrap();
        let killed: Vec<_> = steps.iter().map(|step| &step["killed"]).collect();
        assert_eq!(killed, ["press", "weld"], "{report:#}");
        for (step, due) in steps.iter().zip([60, 120]) {
            assert_eq!((&step["due"], &step["unsent"]), (&due.into(), &0.into()), "{report:#}");
            assert_eq!(step["answers"], due, "{report:#}");
        }
    }
}
