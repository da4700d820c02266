//! Searches through HTTP in a large store.

use std::path::Path;

use anyhow::{Context as _, ensure};
use lineside_lab::Http;
use lineside_records::{
    Correction, Filter, Member, NewRecord, PredictionJson, Search, Settings, Store, Verdict,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::json;

use super::{
    Bench, percentile,
    up::{NAME, Up, now_ms},
};
use crate::member::now;

const HOUR_MS: u64 = 3_600_000;
const WEEK_MS: u64 = 7 * 24 * HOUR_MS;
/// Records between two flushes: few enough for the store's queue.
const BATCH: u64 = 4096;
/// Most conditions in one search.
const CONDITIONS_MAX: usize = 3;

/// Each filter with a common value, a rare one and an absent one, where it has such.
const FILTERS: [(&str, &[&str]); 8] = [
    ("model", &["model-0", "retired", "absent"]),
    ("station", &["station-0", "absent"]),
    ("verdict", &["ok", "nok,unsure", "error"]),
    ("label", &["ok", "defect-7", "absent"]),
    ("part", &["0", "P1", "absent"]),
    ("version", &["1", "20", "99"]),
    ("image", &["true", "false"]),
    ("corrected", &["true", "false"]),
];

pub(super) fn run(bench: &Bench<'_>) -> anyhow::Result<()> {
    let (home, until_ms, count) = (tempfile::tempdir()?, now_ms(), bench.args.records);
    let begun = now();
    let bytes = bench.runtime.block_on(fill(&home.path().join("data/records"), until_ms - WEEK_MS, count))?;
    println!("{count} records of a week: {} MiB, written in {:.1?}", bytes >> 20, begun.elapsed());
    let up = Up::start(bench, home, "[records]\nmodels = [\"*\"]\n")?;
    bench.runtime.block_on(async {
        let mut http = Http::new(up.http);
        let oldest = up.get(&mut http, "/v1/records?part=P1").await?;
        ensure!(count < 2 || oldest["records"][0]["part"] == "P1", "the member lacks the records: {oldest}");

        let mut times = Vec::new();
        for path in searches(until_ms) {
            times.push((time(&up, &mut http, &path).await?, path));
        }
        let (slowest, path) =
            times.iter().max_by(|a, b| a.0.total_cmp(&b.0)).context("there are searches")?;
        let median = percentile(&times.iter().map(|(ms, _)| *ms).collect::<Vec<_>>(), 0.5);
        println!(
            "  {} searches: median {median:.1} ms, slowest {slowest:.1} ms, wanted below 200 ms",
            times.len()
        );
        println!("  the slowest: {path}");
        for (name, range_ms, step_ms) in [("shift", 8 * HOUR_MS, 600_000), ("week", WEEK_MS, HOUR_MS)] {
            let path =
                format!("/v1/records/series?from={}&to={until_ms}&step={step_ms}", until_ms - range_ms);
            println!("  the series of a {name}: {:.1} ms", time(&up, &mut http, &path).await?);
        }
        Ok(())
    })
}

/// Milliseconds from the request to the parsed response.
async fn time(up: &Up, http: &mut Http, path: &str) -> anyhow::Result<f64> {
    let begun = now();
    up.get(http, path).await?;
    Ok(begun.elapsed().as_secs_f64() * 1e3)
}

/// Every combination of up to [`CONDITIONS_MAX`] filters, on the whole week and on its first half.
fn searches(until_ms: u64) -> Vec<String> {
    let halves = [String::new(), format!("&to={}", until_ms - WEEK_MS / 2)];
    let mut searches: Vec<_> = halves.map(|range| (0, format!("/v1/records?limit=100{range}"))).into();
    for (name, values) in FILTERS {
        for (conditions, path) in searches.clone() {
            if conditions < CONDITIONS_MAX {
                searches
                    .extend(values.iter().map(|value| (conditions + 1, format!("{path}&{name}={value}"))));
            }
        }
    }
    searches.into_iter().map(|(_, path)| path).collect()
}

/// Writes a store as a member does, and returns its size.
async fn fill(directory: &Path, since_ms: u64, count: u64) -> anyhow::Result<u64> {
    let member = Member { id: NAME.to_owned(), name: NAME.to_owned() };
    let store = Store::open(directory, member, &Settings::default())?;
    let mut random = StdRng::seed_from_u64(0);
    for index in 0..count {
        store.submit(NewRecord {
            time_ms: since_ms + index * WEEK_MS / count,
            ..record(index, count, &mut random)
        });
        if index.is_multiple_of(BATCH) {
            store.flush().await;
        }
    }
    store.flush().await;
    let filter = Filter { until_ms: Some(since_ms + HOUR_MS), ..Filter::default() };
    for record in store.search(Search { filter, cursor: None, limit: 10 }).await?.records {
        let correction =
            Correction { by: NAME.to_owned(), time_ms: since_ms, verdict: Verdict::Nok, label: None };
        store.correct(&record.id, Some(correction)).await?;
    }
    store.close().await;
    let health = store.health();
    ensure!(health.records == count, "only {} records were written: {:?}", health.records, health.problem);
    Ok(health.bytes)
}

/// Eight stations with four models, which go through twenty versions. The rare values are the oldest.
pub(super) fn record(index: u64, count: u64, random: &mut StdRng) -> NewRecord {
    let station = index % 8;
    let verdict = match random.random_range(0..1000) {
        0 => Verdict::Error,
        1..10 => Verdict::Unsure,
        10..60 => Verdict::Nok,
        _ => Verdict::Ok,
    };
    let label = if verdict == Verdict::Ok {
        "ok".to_owned()
    } else {
        format!("defect-{}", random.random_range(0..20))
    };
    let labels = [(label.as_str(), 0.93), ("dust", 0.05), ("stain", 0.02)];
    let labels = labels.map(|(label, score)| json!({"label": label, "index": 0, "score": score}));
    NewRecord {
        model: if index < 3 { "retired".to_owned() } else { format!("model-{}", station / 2) },
        station: Some(format!("station-{station}")),
        // Half of the PLCs never set a part number.
        part: Some(if station.is_multiple_of(2) { "0".to_owned() } else { format!("P{index}") }),
        version: Some((1 + index * 20 / count).to_string()),
        verdict,
        prediction: PredictionJson::parse(json!({"labels": labels, "verdict": verdict}).to_string().into())
            .ok(),
        // A search reads no image file, so a few small ones will do.
        image: random.random_ratio(1, 50).then(|| vec![0; 100].into()),
        ..NewRecord::default()
    }
}
