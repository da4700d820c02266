//! The throughput of a member that records, beside one that does not.

use std::{cell::Cell, fs, time::Duration};

use anyhow::ensure;
use futures_util::future::try_join_all;
use lineside_lab::{
    Http,
    trays::{CLASSIFIER, PIPELINE},
};

use super::{
    Bench, percentile,
    up::{Up, now_ms},
};
use crate::{
    compare::{Measured, Round, null_pair, pairs, print, print_head},
    cpu,
    member::{self, now},
};

const CALLERS: usize = 8;
/// One part in this many is bad.
const BAD_EVERY: u64 = 20;

/// A model, with a sample of a good part and of a bad one.
const CASES: [(&str, [&str; 2]); 2] =
    [(PIPELINE.name, ["good.png", "scratched.png"]), (CLASSIFIER.name, ["ok-00.png", "crack-00.png"])];

pub(super) fn run(bench: &Bench<'_>) -> anyhow::Result<()> {
    let mut costs = Vec::new();
    print_head();
    for (model, files) in CASES {
        let mut with = Load::start(bench, model, files, true)?;
        let mut without = Load::start(bench, model, files, false)?;
        let ratio = pairs(model, &mut with, &mut without, bench.args.pairs)?;
        print(&ratio);
        print(&null_pair(model, &mut without, bench.args.pairs)?);
        costs.push((model, 100.0 * (1.0 - ratio.per_second.median)));
    }
    for (model, cost) in costs {
        println!("recording costs {model} {cost:.1} % of its throughput, wanted below 5 %");
    }
    Ok(())
}

/// Callers in a closed loop.
struct Load<'a> {
    bench: &'a Bench<'a>,
    up: Up,
    is_recording: bool,
    path: String,
    good: Vec<u8>,
    bad: Vec<u8>,
    since_ms: u64,
    /// Requests of all rounds.
    sent: Cell<u64>,
}

impl<'a> Load<'a> {
    fn start(
        bench: &'a Bench<'a>,
        model: &str,
        files: [&str; 2],
        is_recording: bool,
    ) -> anyhow::Result<Self> {
        let [good, bad] =
            files.map(|file| fs::read(member::models().join("../samples").join(model).join(file)));
        let settings =
            if is_recording { format!("[records]\nmodels = [\"{model}\"]\n") } else { String::new() };
        Ok(Self {
            bench,
            up: Up::start(bench, tempfile::tempdir()?, &settings)?,
            is_recording,
            path: format!("/v2/models/{model}/predict"),
            good: good?,
            bad: bad?,
            since_ms: now_ms(),
            sent: Cell::new(0),
        })
    }

    /// One caller's latencies in one round, in microseconds.
    async fn call(&self) -> anyhow::Result<Vec<f64>> {
        let (mut http, mut latencies) = (Http::new(self.up.http), Vec::new());
        let end = now() + Duration::from_secs(self.bench.args.round_s);
        while now() < end {
            let number = self.sent.replace(self.sent.get() + 1);
            let image = if number.is_multiple_of(BAD_EVERY) { &self.bad } else { &self.good };
            let begun = now();
            let response = http.post(&self.path, &[("content-type", "image/png")], image).await?;
            latencies.push(begun.elapsed().as_secs_f64() * 1e6);
            ensure!(response.status == 200, "{}: {}", response.status, response.text());
        }
        Ok(latencies)
    }
}

impl Measured for Load<'_> {
    fn name(&self) -> &str {
        if self.is_recording { "recording" } else { "plain" }
    }

    fn round(&mut self) -> anyhow::Result<Round> {
        let (runtime, pids) = (&self.bench.runtime, [self.up.member.pid()]);
        let (begun, before) = (now(), cpu::used(&pids));
        let latencies = runtime.block_on(try_join_all((0..CALLERS).map(|_| self.call())))?.concat();
        let took = begun.elapsed();
        // The last commit must not slow the other member's round.
        if self.is_recording {
            runtime.block_on(self.up.until_recorded(self.since_ms, self.sent.get()))?;
        }
        let [p50, p99] = [0.5, 0.99].map(|share| percentile(&latencies, share) as u64);
        Ok(Round::new(latencies.len() as u64, took, cpu::used(&pids) - before, p50, p99))
    }
}
