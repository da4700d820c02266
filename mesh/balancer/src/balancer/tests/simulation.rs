//! The balancer on seeded random clusters: healthy ones beside a greedy oracle that knows the true queues and mean times,
//! and troubled ones beside plain least connections with ejection.
//!
//! A cluster has 2 to 16 nodes with speeds from 1 to 25 and 1 to 16 sessions, up to four models and four gateways, mixed sizes
//! and links, 5 to 90 % of load, and three slowdowns. There is no batching and no local node, and gateways know their links'
//! rates. The load never exceeds what the healthy nodes can do. Latency is compared over the requests that both balancers served,
//! so the peer gains from those that it loses.
//!
//! `LINESIDE_CLUSTERS=100 tests/scripts/rust random_clusters --nocapture` prints the figures of the manual.

#![expect(clippy::disallowed_methods, reason = "tasks end with the runtime of their simulation")]

mod cluster;
mod gateways;
mod node;
mod plant;
mod troubles;
mod world;

use cluster::Cluster;
use gateways::Gateway;
use troubles::Troubled;
use world::{Outcomes, Picker, World};

fn cluster_count() -> u64 {
    std::env::var("LINESIDE_CLUSTERS").map_or(20, |count| count.parse().unwrap())
}

impl Outcomes {
    fn mean(&self) -> f64 {
        self.latencies.iter().sum::<f64>() / self.latencies.len() as f64
    }

    fn p99(&self) -> f64 {
        self.latencies[self.latencies.len() * 99 / 100]
    }
}

/// A ratio, and the value that 95 of 100 clusters must reach.
struct Row {
    name: &'static str,
    target: f64,
}

const ROWS: [Row; 5] = [
    Row { name: "mean latency / the oracle's", target: 1.15 },
    Row { name: "p99 / the oracle's", target: 1.5 },
    Row { name: "mean / the better of least connections and peak EWMA", target: 1.05 },
    Row { name: "mean after adding a node / before", target: 1.05 },
    Row { name: "throughput under overload / the nodes' sum", target: 0.95 },
];

impl Row {
    /// Returns a ratio so that less is better.
    fn badness(&self, ratio: f64) -> f64 {
        if self.target < 1.0 { -ratio } else { ratio }
    }

    fn is_met(&self, ratio: f64) -> bool {
        self.badness(ratio) <= self.badness(self.target)
    }

    /// Returns the median, the ratio that 95 of 100 reach, and how many reach the target.
    fn summary(&self, mut ratios: Vec<f64>) -> (f64, f64, usize) {
        ratios.sort_by(|a, b| self.badness(*a).total_cmp(&self.badness(*b)));
        let met = ratios.iter().filter(|ratio| self.is_met(**ratio)).count();
        (ratios[ratios.len() / 2], ratios[(ratios.len() * 95).div_ceil(100) - 1], met)
    }
}

/// Returns the ratios of [`ROWS`] for Lineside and for the oracle, and the shares of probe calls and warm-up runs.
fn judge(seed: u64) -> ([[f64; 5]; 2], [f64; 2]) {
    let cluster = Cluster::random(seed);
    let requests = cluster.requests();
    let run = |cluster, picker| World::run(cluster, &requests, picker, None);
    let [lineside, oracle, least, peak] =
        [Picker::Lineside, Picker::Oracle, Picker::LeastConnections, Picker::PeakEwma]
            .map(|it| run(&cluster, it));
    let mut larger = cluster.clone();
    larger.machines.push(cluster.spare.clone());
    let mut overloaded = cluster.clone();
    (overloaded.load, overloaded.slowdowns) = (1.5, Vec::new());
    let flood = overloaded.requests();
    let ratios = [(&lineside, Picker::Lineside), (&oracle, Picker::Oracle)].map(|(own, picker)| {
        [
            own.mean() / oracle.mean(),
            own.p99() / oracle.p99(),
            own.mean() / least.mean().min(peak.mean()),
            run(&larger, picker).mean() / own.mean(),
            World::run(&overloaded, &flood, picker, Some(4)).throughput
                / (overloaded.capacity() * cluster.mean_work()),
        ]
    });
    let Cluster { machines, models, gateways, load, .. } = &cluster;
    let (nodes, models) = (machines.len(), models.len());
    println!(
        "seed {seed}: {nodes} nodes, {models} models, {gateways} gateways, load {load:.2}: {:.2?}",
        ratios[0]
    );
    (ratios, [lineside.probe_calls, lineside.warm_up_runs].map(|count| count as f64 / requests.len() as f64))
}

#[test]
fn random_clusters_are_balanced_well_against_an_oracle() {
    let count = cluster_count();
    let judged: Vec<_> = (0..count).map(judge).collect();
    println!("median, 95 of 100, and clusters of {count} that reach the target");
    let mut failed = Vec::new();
    for (index, row) in ROWS.iter().enumerate() {
        let [own, oracle] =
            [0, 1].map(|who| row.summary(judged.iter().map(|(ratios, _)| ratios[who][index]).collect()));
        println!("{}, target {}: {own:.2?}; the oracle {oracle:.2?}", row.name, row.target);
        // Where the oracle misses a row, so may Lineside.
        let misses =
            judged.iter().filter(|([own, oracle], _)| !row.is_met(own[index]) && row.is_met(oracle[index]));
        failed.extend((judged.len() * 5 < misses.count() * 100).then_some(row.name));
    }
    let shares = |index: usize| judged.iter().map(move |(_, shares)| 100.0 * shares[index]);
    for (index, name) in ["probe calls", "warm-up runs"].into_iter().enumerate() {
        let (mean, most) = (shares(index).sum::<f64>() / count as f64, shares(index).fold(0.0, f64::max));
        println!("{name} per 100 calls: {mean:.1}, at most {most:.1}");
    }
    assert!(failed.is_empty(), "{failed:?}");
    assert!(shares(0).all(|share| share <= 5.0));
}

/// The most that lost calls and mean latency may be, as a multiple of those of least connections.
const RATIO_MAX: f64 = 1.05;

/// Returns the lost calls under Lineside and under least connections, and the ratio of their mean latencies.
fn compare(seed: u64) -> ([usize; 2], f64) {
    let troubled = Troubled::random(seed);
    let calls = troubled.calls(f64::MAX);
    let times = [Gateway::Lineside, Gateway::LeastConnections]
        .map(|gateway| gateways::run(&troubled, &calls, gateway));
    let lost = times.each_ref().map(|times| times.iter().filter(|time| time.is_none()).count());
    // Over the calls that both served, so that neither gains by losing long ones.
    let served = || times[0].iter().zip(&times[1]).filter_map(|(own, other)| own.zip(*other));
    let ratio = served().map(|(own, _)| own).sum::<f64>() / served().map(|(_, other)| other).sum::<f64>();
    println!(
        "seed {seed}: lost {lost:?} of {}, mean latency {ratio:.3}; {}",
        calls.len(),
        troubled.summary()
    );
    (lost, ratio)
}

#[test]
fn troubled_random_clusters_do_no_worse_than_with_least_connections() {
    let compared = Vec::from_iter((0..cluster_count()).map(compare));
    let loses_more = |[own, other]: [usize; 2]| RATIO_MAX * (other as f64) < own as f64;
    let worse = (0..).zip(&compared).filter(|(_, (lost, ratio))| loses_more(*lost) || RATIO_MAX < *ratio);
    let worse = Vec::from_iter(worse.map(|(seed, _): (u64, _)| seed));
    let lost = [0, 1].map(|who| compared.iter().map(|(lost, _)| lost[who]).sum::<usize>());
    let mut ratios = Vec::from_iter(compared.iter().map(|(_, ratio)| *ratio));
    ratios.sort_by(f64::total_cmp);
    println!(
        "lost in all: {lost:?}; median ratio of mean latencies {:.2}; worse: {worse:?}",
        ratios[ratios.len() / 2]
    );
    assert!(worse.len() * 100 <= compared.len(), "{worse:?}");
}

/// Prints ten of those clusters that one computer can run as real processes, for `just bench troubles`.
#[test]
#[ignore = "a measurement"]
fn print_small_troubled_clusters() {
    let is_small = |Troubled { cluster, timeout, .. }: &Troubled| {
        cluster.machines.len() <= 6
            && *timeout <= 30e6
            && (8e-6..60e-6).contains(&(cluster.load * cluster.capacity()))
    };
    for troubled in (0..).map(Troubled::random).filter(is_small).take(10) {
        println!("{}", troubled.to_json(&troubled.calls(30e6)));
    }
}
