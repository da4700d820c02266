//! Overflow: sends more concurrent requests than the demo's cluster accepts, so that a second site serves the rest.
//!
//! The site is a separate cluster, with its own CA. The two share nothing but a URL.

use std::{collections::BTreeMap, fmt, fs, io::Write as _, net::SocketAddr, time::Duration};

use anyhow::{Context as _, ensure};
use futures_util::future::join_all;
use lineside_lab::{Body, Home, Http, LocalCluster, Member, Model, Plan, Programs, Start};
use serde::Serialize;
use serde_json::{Value, json};

use super::samples::SLOW_ADD;
use crate::exit::{Exit, Failure, OrFail as _};

/// The upstream name of the second site.
const UPSTREAM: &str = "hq";
const SITE_GATEWAY: &str = "hq-gateway";
const SITE_NODE: &str = "hq-node";

/// The second site. Its queue has the default length, so it accepts a whole burst.
const SITE: Plan = Plan {
    cluster: "demo-hq",
    members: &[Member::node(SITE_NODE), Member::gateway(SITE_GATEWAY)],
    models: &[Model { settings: None, ..SLOW_ADD }],
    shares: false,
    engine: &[],
};

/// The concurrent requests of a burst. The demo's three nodes accept six: each runs one and queues one.
const BURST: u8 = 16;

/// The `rounds` input of `slow-add` for each burst. 100 rounds take about 4 ms. A further burst is sent only where the
/// machine was so busy that the nodes finished requests as fast as they arrived.
const ROUNDS: [u32; 3] = [1_500, 4_000, 10_000];

/// Timeout of a request: several times what the longest burst takes on one core.
const TIMEOUT: Duration = Duration::from_secs(25);

/// The header that names the source of a response, and its value for the demo's own cluster.
const SOURCE: &str = "x-lineside-source";
const EDGE: &str = "edge";

/// The outcome of the bursts.
#[derive(Debug, Default, Serialize)]
pub(super) struct Overflow {
    pub(super) requests: u64,
    /// Correct responses by `X-Lineside-Source`.
    pub(super) sources: BTreeMap<String, u64>,
    /// The error of each request that got no correct response.
    pub(super) failures: Vec<String>,
}

/// Starts the second site, and adds the route to it to the settings in `edge`. Dropping the returned cluster kills its
/// members.
pub(super) async fn start_site(edge: &Home, programs: Programs) -> Result<LocalCluster, Failure> {
    let home =
        Home::make(SITE).or_fail(Exit::Failure, "cannot create a directory for the second site", "")?;
    let mut site = LocalCluster::new(home, programs);
    site.launch(Start { mdns: false, ..Start::new(SITE_GATEWAY) })?;
    site.all_up().await?;
    let (seed, http) = site.gateway_addresses(SITE_GATEWAY)?;
    site.launch(Start { mdns: false, seeds: vec![seed], ..Start::new(SITE_NODE) })?;
    site.all_up().await?;
    // Before the edge starts, so that its first contact cannot open the circuit breaker.
    site.wait_for_models().await?;
    let settings = fs::File::options().append(true).open(edge.settings());
    let written = settings.and_then(|mut file| file.write_all(route(http).as_bytes()));
    written.or_fail(Exit::Failure, "the settings cannot be written", "")?;
    Ok(site)
}

/// Sends bursts to the demo's gateway until one overflows.
pub(super) async fn run(gateway: SocketAddr) -> Overflow {
    let mut overflow = Overflow::default();
    for rounds in ROUNDS {
        for response in join_all((0..BURST).map(|number| add(gateway, number, rounds))).await {
            overflow.requests += 1;
            match response {
                Ok(source) => *overflow.sources.entry(source).or_default() += 1,
                Err(error) => overflow.failures.push(format!("{error:#}")),
            }
        }
        if overflow.has_overflowed() || !overflow.failures.is_empty() {
            break;
        }
    }
    overflow
}

impl Overflow {
    /// Returns whether the second site responded, and every request got a correct response.
    pub(super) fn is_clean(&self) -> bool {
        self.has_overflowed() && self.failures.is_empty()
    }

    fn has_overflowed(&self) -> bool {
        self.sources.keys().any(|source| source != EDGE)
    }
}

impl fmt::Display for Overflow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = if self.is_clean() { "overflow to a second site" } else { "THE OVERFLOW FAILED" };
        write!(
            f,
            "{verdict}: {} requests, {} failed; by X-Lineside-Source:",
            self.requests,
            self.failures.len()
        )?;
        let sources: Vec<_> =
            self.sources.iter().map(|(source, count)| format!("{source} {count}")).collect();
        writeln!(f, " {}", sources.join(", "))?;
        self.failures.first().map_or(Ok(()), |failure| writeln!(f, "  {failure}"))
    }
}

fn route(site: SocketAddr) -> String {
    let model = SLOW_ADD.name;
    format!(
        r#"
[[upstreams]]
name = "{UPSTREAM}"
urls = ["http://{site}"]
protocol = "lineside"

[[routes]]
model = "{model}"

[[routes.targets]]
upstream = "{UPSTREAM}"
when = ["full"]
"#
    )
}

/// Requests the sum of `number` and 1, checks it, and returns the source of the response.
async fn add(gateway: SocketAddr, number: u8, rounds: u32) -> anyhow::Result<String> {
    let input = |name, datatype, value: u32| json!({"name": name, "datatype": datatype, "shape": [1], "data": [value]});
    let inputs = [input("a", "FP32", number.into()), input("b", "FP32", 1), input("rounds", "INT64", rounds)];
    let body = Body { bytes: json!({"inputs": inputs}).to_string().into(), json_length: None };
    let path = format!("/v2/models/{}/infer", SLOW_ADD.name);
    let response = Http::new(gateway).infer(&path, &body, TIMEOUT).await?;
    ensure!(response.status == 200, "{}: {}", response.status, response.text());
    let document: Value = serde_json::from_slice(&response.body)?;
    let sum = document["outputs"][0]["data"][0].as_f64();
    ensure!(sum == Some(f64::from(number) + 1.0), "{number} + 1 is not {}", response.text());
    Ok(response.header(SOURCE).context("the response names no source")?.to_owned())
}
