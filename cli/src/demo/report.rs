//! The demo's report, as text and as one JSON object. Pure.

use std::{
    collections::BTreeMap,
    fmt::{self, Write as _},
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use lineside_client::Roster;
use lineside_wire::{MembersResult, ModelState};
use serde::Serialize;

use super::{
    formation::Discovery,
    overflow::Overflow,
    pipeline::Inspections,
    station::Shift,
    tally::{Protocol, ProtocolTally, Tally},
};
use crate::output::{Table, percent, time_us};

/// The results of the demo.
pub(super) struct Report {
    /// The outcomes of the requests.
    pub(super) tally: Tally,
    /// The members as the gateway sees them.
    pub(super) members: MembersResult,
    pub(super) nodes: Vec<Node>,
    /// How the members found each other.
    pub(super) discovery: Discovery,
    pub(super) outage: Outage,
    /// The duration of the load.
    pub(super) traffic: Duration,
    pub(super) overflow: Overflow,
    pub(super) pipeline: Inspections,
    pub(super) station: Shift,
    /// The addresses and paths for the suggested commands.
    pub(super) endpoints: Endpoints,
}

/// A node's process.
pub(super) struct Node {
    pub(super) name: &'static str,
    pub(super) pid: Option<u32>,
    /// The node's address for traffic between members.
    pub(super) address: Option<SocketAddr>,
}

/// The outage of the node that was killed.
pub(super) struct Outage {
    pub(super) node: &'static str,
    /// From the kill to the node's first response.
    pub(super) downtime: Duration,
    /// From the restart to the node's first response.
    pub(super) recovery_time: Duration,
}

/// The addresses and paths for the commands that the report suggests.
pub(super) struct Endpoints {
    pub(super) program: PathBuf,
    /// The gateway's address for HTTP.
    pub(super) http: SocketAddr,
    /// The gateway's QUIC address, for members and clients.
    pub(super) gateway: SocketAddr,
    /// An identity for clients.
    pub(super) client: PathBuf,
    /// An identity that may create login links.
    pub(super) admin: PathBuf,
    pub(super) logs: PathBuf,
    /// Whether the demo exits after the report.
    pub(super) exits: bool,
}

/// The JSON report. Its keys are stable.
#[derive(Serialize)]
struct JsonReport<'a> {
    requests: u64,
    answered: u64,
    lost: u64,
    wrong: u64,
    correct: u64,
    failovers: u64,
    p50_ms: f64,
    p95_ms: f64,
    p99_ms: f64,
    max_ms: f64,
    nodes: BTreeMap<&'a str, u64>,
    ways: BTreeMap<&'static str, ProtocolJson>,
    models: Vec<Model>,
    discovery: Discovery,
    killed: &'a str,
    away_ms: u128,
    back_after_ms: u128,
    traffic_ms: u128,
    http: String,
    gateway: SocketAddr,
    reasons: &'a [String],
    overflow: &'a Overflow,
    pipeline: &'a Inspections,
    station: &'a Shift,
}

#[derive(Serialize)]
struct ProtocolJson {
    requests: u64,
    answered: u64,
    p50_ms: f64,
    p95_ms: f64,
    p99_ms: f64,
}

/// A model in the cluster.
#[derive(Serialize)]
struct Model {
    name: String,
    version: u64,
    state: ModelState,
    nodes: u64,
    answered: u64,
    as_labelled: u64,
}

impl Report {
    /// Whether every part of the demo succeeded.
    pub(super) fn is_clean(&self) -> bool {
        self.tally.is_clean()
            && self.tally.responses() > 0
            && self.overflow.is_clean()
            && self.pipeline.failures.is_empty()
            && self.station.is_clean()
    }

    pub(super) fn json(&self) -> serde_json::Value {
        let Tally { correct, wrong, lost, failovers, reasons, .. } = &self.tally;
        let total = self.tally.total();
        let object = JsonReport {
            requests: total.requests,
            answered: total.answered,
            lost: *lost,
            wrong: *wrong,
            correct: *correct,
            failovers: *failovers,
            p50_ms: ms(total.percentile_us(50.0)),
            p95_ms: ms(total.percentile_us(95.0)),
            p99_ms: ms(total.percentile_us(99.0)),
            max_ms: ms(total.max_us()),
            nodes: self.shares().collect(),
            ways: self
                .tally
                .protocols()
                .map(|(protocol, counts)| (key(protocol), ProtocolJson::of(counts)))
                .collect(),
            models: self.models(),
            discovery: self.discovery,
            killed: self.outage.node,
            away_ms: self.outage.downtime.as_millis(),
            back_after_ms: self.outage.recovery_time.as_millis(),
            traffic_ms: self.traffic.as_millis(),
            http: format!("http://{}", self.endpoints.http),
            gateway: self.endpoints.gateway,
            reasons,
            overflow: &self.overflow,
            pipeline: &self.pipeline,
            station: &self.station,
        };
        serde_json::to_value(object).expect("numbers, texts and maps of them")
    }

    /// Returns the responses per node: first the demo's nodes, then any other that responded.
    fn shares(&self) -> impl Iterator<Item = (&str, u64)> {
        let responses = |name: &str| self.tally.nodes.get(name).copied().unwrap_or_default();
        let ours = self.nodes.iter().map(move |node| (node.name, responses(node.name)));
        let is_other = |name: &str| self.nodes.iter().all(|node| node.name != name);
        let others = self.tally.nodes.iter().map(|(name, responses)| (name.as_str(), *responses));
        ours.chain(others.filter(move |(name, _)| is_other(name)))
    }

    fn models(&self) -> Vec<Model> {
        let roster = Roster::new(self.members.clone());
        let serves = |name: &str| {
            let rows = self.members.members.iter().filter(|row| row.state == "alive");
            let models = |row: &lineside_wire::MemberRow| {
                let models = row.member.iter().flat_map(|member| &member.models);
                models
                    .into_iter()
                    .any(|model| model.name.as_str() == name && model.state == ModelState::Ready)
            };
            rows.filter(|row| models(row)).count() as u64
        };
        let model = |model: &lineside_wire::ModelInfo| {
            let accuracy = self.tally.models.get(model.name.as_str()).copied().unwrap_or_default();
            Model {
                name: model.name.to_string(),
                version: model.version.0,
                state: model.state,
                nodes: serves(model.name.as_str()),
                answered: accuracy.answered,
                as_labelled: accuracy.as_labelled,
            }
        };
        roster.models().iter().map(model).collect()
    }

    fn model_table(&self) -> Table {
        let mut table =
            Table::new(["MODEL", "VERSION", "STATE", "NODES", "ANSWERS", "ACCURACY %"]).right([3, 4, 5]);
        for Model { name, version, state, nodes, answered, as_labelled } in self.models() {
            let accuracy = percent(as_labelled, answered);
            let state = state.as_str().to_owned();
            table.row([name, version.to_string(), state, nodes.to_string(), answered.to_string(), accuracy]);
        }
        table
    }

    fn node_table(&self) -> Table {
        let mut table = Table::new(["NODE", "ADDR", "PID", "ANSWERS", "SHARE %"]).right([2, 3, 4]);
        for (name, responses) in self.shares() {
            let node = self.nodes.iter().find(|node| node.name == name);
            let address = node.and_then(|node| node.address).map(|address| address.to_string());
            let pid = node.and_then(|node| node.pid).map(|pid| pid.to_string());
            let share = percent(responses, self.tally.responses());
            let address = address.unwrap_or_default();
            let pid = pid.unwrap_or_default();
            table.row([name.to_owned(), address, pid, responses.to_string(), share]);
        }
        table
    }

    fn protocol_table(&self) -> Table {
        let head = ["BY", "REQUESTS", "ANSWERS", "LOST", "P50", "P95", "P99", "MAX"];
        let mut table = Table::new(head).right([1, 2, 3, 4, 5, 6, 7]);
        let total = self.tally.total();
        let protocols = self.tally.protocols().map(|(protocol, counts)| (protocol.as_str(), counts));
        for (name, counts) in protocols.chain([("both", &total)]) {
            let lost = counts.requests - counts.answered;
            let time = |percentile| time_us(counts.percentile_us(percentile));
            table.row([
                name.to_owned(),
                counts.requests.to_string(),
                counts.answered.to_string(),
                lost.to_string(),
                time(50.0),
                time(95.0),
                time(99.0),
                time_us(counts.max_us()),
            ]);
        }
        table
    }

    /// Returns four lines of results, or the whole report if anything has failed.
    pub(super) fn brief(&self) -> String {
        if !self.is_clean() {
            return self.to_string();
        }
        let (requests, node, Shift { ok, nok, .. }) =
            (self.tally.requests(), self.outage.node, &self.station);
        let (overflow, trays, takeover) = (self.overflow.requests, ok + nok, self.station.takeover());
        format!(
            "\n{requests} requests got their right response, though the node {node} was killed meanwhile\n\
             {trays} trays got their right verdict, from a camera to a PLC: {ok} OK, {nok} NOK\n\
             {takeover}\n\
             {overflow} requests at once overflowed to a second site, and none failed\n"
        )
    }

    fn verdict(&self) -> String {
        let Tally { correct, wrong, lost, failovers, .. } = &self.tally;
        let requests = self.tally.requests();
        let responses = self.tally.responses();
        let mut text = format!(
            "requests {requests}, responses {responses}, correct {correct}, wrong {wrong}, lost {lost}, \
             failovers {failovers}\n"
        );
        let Outage { node, downtime, recovery_time } = &self.outage;
        let downtime = downtime.as_secs_f64();
        let recovery_time = recovery_time.as_secs_f64();
        let headline =
            if self.tally.is_clean() && responses > 0 { "nothing was lost" } else { "THE FAILOVER FAILED" };
        let _infallible = writeln!(
            text,
            "{headline}: {node} was killed, was away for {downtime:.1} s and responded again {recovery_time:.1} s after \
             its start"
        );
        for reason in &self.tally.reasons {
            let _infallible = writeln!(text, "  {reason}");
        }
        text
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let models = self.model_table();
        let nodes = self.node_table();
        let protocols = self.protocol_table();
        write!(
            f,
            "\n{models}\n{nodes}\n{protocols}\n{}\n{}{}{}\n{}",
            self.pipeline,
            self.verdict(),
            self.station,
            self.overflow,
            self.endpoints
        )
    }
}

impl fmt::Display for Endpoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { http, gateway, exits, .. } = self;
        let head = if *exits {
            "The demo exits now. Without --exit it runs until Ctrl-C, for commands like these:"
        } else {
            "It runs until Ctrl-C. To try:"
        };
        let program = quoted(&self.program);
        let client = quoted(&self.client);
        let access = format!("--identity {client} --connect {gateway}");
        let body = r#"{"inputs":[{"name":"a","datatype":"FP32","shape":[2],"data":[1,2]},{"name":"b","datatype":"FP32","shape":[2],"data":[3,4]}]}"#;
        writeln!(f, "{head}")?;
        writeln!(f, "  http://{http}/ in a browser shows machines, models and requests")?;
        writeln!(f, "  {program} login --identity {} --connect {gateway}", quoted(&self.admin))?;
        writeln!(f, "  curl http://{http}/v2/models/add/infer -d '{body}'")?;
        writeln!(f, "  {program} members {access}")?;
        writeln!(f, "  {program} models {access}")?;
        writeln!(f, "  {program} upstreams {access}")?;
        writeln!(f, "  tail -f {}/*.log", quoted(&self.logs))?;
        writeln!(f, "For a permanent cluster that other computers can reach: {program} up")
    }
}

/// Quotes a path for a shell, if necessary.
pub(super) fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+@%".contains(c);
    if text.chars().all(is_plain) { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

impl ProtocolJson {
    fn of(counts: &ProtocolTally) -> Self {
        Self {
            requests: counts.requests,
            answered: counts.answered,
            p50_ms: ms(counts.percentile_us(50.0)),
            p95_ms: ms(counts.percentile_us(95.0)),
            p99_ms: ms(counts.percentile_us(99.0)),
        }
    }
}

const fn key(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Http => "http",
        Protocol::Quic => "quic",
    }
}

fn ms(micros: u64) -> f64 {
    // Counters stay far below 2^53.
    micros as f64 / 1e3
}

#[cfg(test)]
mod tests {
    use lineside_wire::testing::{list, model, row};

    use super::{
        super::{pipeline::Inspection, samples, tally::Reply},
        *,
    };

    fn report(exits: bool) -> Report {
        let mut tally = Tally::default();
        for (index, sample) in samples::samples().iter().enumerate() {
            let protocol = if index % 2 == 0 { Protocol::Http } else { Protocol::Quic };
            let node = if index % 3 == 0 { "press" } else { "weld" };
            let attempts = if index == 7 { 2 } else { 1 };
            let reply = Reply { prediction: sample.expected, node: node.into(), attempts };
            tally.record_response(protocol, sample, &reply, Duration::from_millis(2));
        }
        let models =
            || ["add", samples::SURFACE, samples::VIBRATION].map(|name| model(name, ModelState::Ready));
        let loopback = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let node = |name| Node { name, pid: Some(77), address: Some(loopback(7443)) };
        Report {
            tally,
            members: list(["press", "weld", "paint"].map(|name| row(name, models().into())).into()),
            nodes: ["press", "weld", "paint"].map(node).into(),
            discovery: Discovery::Mdns,
            outage: Outage {
                node: "weld",
                downtime: Duration::from_secs(2),
                recovery_time: Duration::from_millis(2_100),
            },
            traffic: Duration::from_secs(8),
            overflow: Overflow {
                requests: 16,
                sources: [("edge".to_owned(), 6), ("hq/slow-add".to_owned(), 10)].into(),
                failures: Vec::new(),
            },
            pipeline: Inspections {
                trays: vec![Inspection {
                    file: "one.png",
                    verdict: "NOK".into(),
                    labels: vec!["dent".into(); 2],
                }],
                failures: Vec::new(),
            },
            station: Shift {
                parts: 10,
                ok: 8,
                nok: 1,
                rejected: 1,
                switches: 1,
                recorded: 9,
                ..Shift::default()
            },
            endpoints: Endpoints {
                program: "/opt/line side/lineside".into(),
                http: loopback(8080),
                gateway: loopback(7444),
                client: "/tmp/demo/camera".into(),
                admin: "/tmp/demo/foreman".into(),
                logs: "/tmp/demo/logs".into(),
                exits,
            },
        }
    }

    #[test]
    fn the_json_has_its_stable_keys_and_counts_every_node() {
        let object = report(true).json();
        assert_eq!(
            (&object["requests"], &object["answered"], &object["correct"]),
            (&300.into(), &300.into(), &300.into())
        );
        assert_eq!(
            (&object["lost"], &object["wrong"], &object["failovers"]),
            (&0.into(), &0.into(), &1.into())
        );
        assert_eq!(object["nodes"], serde_json::json!({"press": 100, "weld": 200, "paint": 0}));
        assert!((1.9..2.1).contains(&object["p50_ms"].as_f64().unwrap()) && object["p99_ms"].is_number());
        assert_eq!((&object["discovery"], &object["killed"]), (&"mdns".into(), &"weld".into()));
        assert_eq!(object["ways"]["http"]["requests"], 150);
        let models = object["models"].as_array().unwrap();
        assert_eq!(
            (models.len(), &models[1]["name"], &models[1]["nodes"]),
            (3, &"surface-defects".into(), &3.into())
        );
        assert_eq!((&models[1]["state"], &models[1]["answered"]), (&"READY".into(), &100.into()));
    }

    #[test]
    fn the_text_shows_models_nodes_and_the_outage() {
        let text = report(false).to_string();
        for part in [
            "add                1        READY",
            "paint  127.0.0.1:7443   77        0      0.0",
            "weld   127.0.0.1:7443   77      200     66.7",
            "requests 300, responses 300, correct 300, wrong 0, lost 0, failovers 1",
            "nothing was lost: weld was killed, was away for 2.0 s and responded again 2.1 s after its start",
            "overflow to a second site: 16 requests, 0 failed; by X-Lineside-Source: edge 6, hq/slow-add 10",
            "  one.png         NOK  2 parts  dent dent\n",
            "It runs until Ctrl-C.",
            "curl http://127.0.0.1:8080/v2/models/add/infer -d '{",
            "'/opt/line side/lineside' members --identity /tmp/demo/camera --connect 127.0.0.1:7444",
        ] {
            assert!(text.contains(part), "{part}\n{text}");
        }
        assert!(report(true).to_string().contains("The demo exits now."));
    }

    #[test]
    fn the_brief_report_has_four_lines_and_hides_no_failure() {
        let mut report = report(true);
        assert_eq!(report.brief().trim().lines().count(), 4);
        report.pipeline.failures.push("good.png is OK, not NOK".into());
        assert_eq!(report.brief(), report.to_string());
    }

    #[test]
    fn a_lost_request_is_reported_with_its_reason() {
        let mut report = report(true);
        assert!(report.is_clean());
        report.tally.record_loss(Protocol::Http, &samples::samples()[0], "503 Service Unavailable");
        assert!(!report.is_clean());
        let text = report.to_string();
        assert!(
            text.contains("lost 1") && text.contains("THE FAILOVER FAILED") && text.contains("503"),
            "{text}"
        );
        assert_eq!((&report.json()["lost"], &report.json()["requests"]), (&1.into(), &301.into()));
    }

    #[test]
    fn a_burst_that_never_overflowed_is_a_failure() {
        let mut report = report(true);
        report.overflow.sources.remove("hq/slow-add");
        assert!(!report.is_clean() && report.to_string().contains("THE OVERFLOW FAILED"));
        assert_eq!(report.json()["overflow"]["sources"], serde_json::json!({"edge": 6}));
    }

    #[test]
    fn a_wrong_verdict_of_the_pipeline_is_a_failure() {
        let mut report = report(true);
        report.pipeline.failures.push("good.png is OK, not NOK".into());
        assert!(!report.is_clean() && report.to_string().contains("THE PIPELINE FAILED"));
    }

    #[test]
    fn a_part_without_its_record_is_a_failure() {
        let mut report = report(true);
        report.station.recorded -= 1;
        assert!(!report.is_clean() && report.to_string().contains("THE STATION FAILED"));
    }

    #[test]
    fn traffic_without_any_response_is_a_failure() {
        let report = Report { tally: Tally::default(), ..report(true) };
        assert!(!report.is_clean());
        assert_eq!(report.json()["nodes"]["press"], 0);
    }

    #[test]
    fn a_path_with_spaces_or_quotes_can_be_copied() {
        assert_eq!(quoted(Path::new("/tmp/a-b/c.d")), "/tmp/a-b/c.d");
        assert_eq!(quoted(Path::new("/tmp/it's")), r"'/tmp/it'\''s'");
    }
}
