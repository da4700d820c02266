//! Searches and series on two members, against a plain scan of what was submitted.

use std::collections::BTreeMap;

use lineside_records::{
    Filter, NewRecord, PredictionJson, Record, RecordPage, Search, Series, SeriesQuery, Settings, Store,
    StoreError, Verdict,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::json;

use crate::harness::{DAY_MS, all, bad_part, correction, jpeg, member, now_ms, number, open};

const MINUTE_MS: u64 = 60_000;

struct TestCluster {
    stores: [Store; 2],
    /// Newest first.
    records: Vec<Record>,
    begin_ms: u64,
    _directory: tempfile::TempDir,
}

fn maybe(random: &mut StdRng, share: f64, texts: &[&str]) -> Option<String> {
    texts.choose(random).filter(|_| random.random_bool(share)).map(ToString::to_string)
}

impl TestCluster {
    /// Both members get the same times, in no order, so that their positions collide.
    async fn fill(random: &mut StdRng) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let stores = ["press", "weld"]
            .map(|id| Store::open(&directory.path().join(id), member(id), &Settings::default()).unwrap());
        let begin_ms = now_ms() / DAY_MS * DAY_MS - DAY_MS;
        for _ in 0..200 {
            let time_ms = begin_ms + random.random_range(0..120) * 30_000;
            for store in &stores {
                let boxes: Vec<_> =
                    (0..3).map(|_| json!({"label": maybe(random, 0.4, &["pore", "dent"])})).collect();
                store.submit(NewRecord {
                    time_ms,
                    model: maybe(random, 1.0, &["weld-a", "weld-b", "seals"]).unwrap(),
                    station: maybe(random, 0.7, &["s1", "s2"]),
                    part: maybe(random, 0.7, &["1", "2"]),
                    version: maybe(random, 0.7, &["1", "2"]),
                    verdict: *Verdict::ALL.choose(random).unwrap(),
                    prediction: PredictionJson::parse(json!({"boxes": boxes}).to_string().into()).ok(),
                    image: random.random_bool(0.2).then(|| jpeg(0, 20)),
                    ..NewRecord::default()
                });
            }
        }
        let mut records = Vec::new();
        for store in &stores {
            store.flush().await;
            for (index, record) in all(store).await.into_iter().enumerate() {
                let is_wrong = index % 10 == 0;
                let correct = store.correct(&record.id, Some(correction(Verdict::Ok)));
                records.push(if is_wrong { correct.await.unwrap() } else { record.clone() });
            }
        }
        assert_eq!(records.len(), 400);
        records.sort_by(|a, b| b.id.cmp(&a.id));
        Self { stores, records, begin_ms, _directory: directory }
    }

    fn filter(&self, random: &mut StdRng) -> Filter {
        let mut time =
            || random.random_bool(0.25).then(|| self.begin_ms + random.random_range(0..120) * 30_000);
        Filter {
            since_ms: time(),
            until_ms: time(),
            model: maybe(random, 0.25, &["weld-a", "seals", "weld"]),
            scope: maybe(random, 0.25, &["weld-*"]).map(|pattern| vec![pattern]),
            station: maybe(random, 0.25, &["s1", "s2", "absent"]),
            verdicts: Verdict::ALL.into_iter().filter(|_| random.random_bool(0.25)).collect(),
            label: maybe(random, 0.25, &["pore", "dent", "absent"]),
            part: maybe(random, 0.25, &["1", "2", "absent"]),
            version: maybe(random, 0.25, &["1", "2"]),
            corrected: random.random_bool(0.25).then(|| random.random()),
            has_image: random.random_bool(0.25).then(|| random.random()),
        }
    }

    fn scan(&self, filter: &Filter) -> Vec<Record> {
        let is = |wanted: &Option<String>, actual: &Option<String>| wanted.is_none() || wanted == actual;
        let matches = |record: &&Record| {
            (filter.since_ms.unwrap_or(0)..filter.until_ms.unwrap_or(u64::MAX)).contains(&record.time_ms)
                && filter.model.as_ref().is_none_or(|model| *model == record.model)
                && (filter.scope.is_none() || record.model.starts_with("weld-"))
                && is(&filter.station, &record.station)
                && is(&filter.part, &record.part)
                && is(&filter.version, &record.version)
                && (filter.verdicts.is_empty() || filter.verdicts.contains(&record.verdict))
                && filter.label.iter().all(|label| record.labels.iter().any(|found| found.label == *label))
                && filter.corrected.is_none_or(|wanted| wanted == record.correction.is_some())
                && filter.has_image.is_none_or(|wanted| wanted == record.image.is_some())
        };
        self.records.iter().filter(matches).cloned().collect()
    }
}

async fn merged_pages(stores: &[Store], filter: Filter, limit: usize) -> Vec<Vec<Record>> {
    let (mut search, mut merged) = (Search { filter, cursor: None, limit }, Vec::new());
    loop {
        let mut pages = Vec::new();
        for store in stores {
            pages.push(store.search(search.clone()).await.unwrap());
        }
        let page = RecordPage::merge(pages, limit);
        assert!(page.records.len() <= limit);
        merged.push(page.records.into_iter().collect());
        let Some(next) = page.next else { return merged };
        search.cursor = Some(next);
    }
}

#[tokio::test]
async fn merged_pages_equal_a_scan_for_any_filter() {
    let mut random = StdRng::seed_from_u64(lineside_testing::seed());
    let cluster = TestCluster::fill(&mut random).await;
    let mut found = 0;
    for _ in 0..200 {
        let (filter, limit) = (cluster.filter(&mut random), random.random_range(1..30));
        let records = merged_pages(&cluster.stores, filter.clone(), limit).await.concat();
        assert!(records == cluster.scan(&filter), "limit {limit}, {filter:?}");
        found += usize::from(!records.is_empty());
    }
    assert!(found > 50, "only {found} filters matched anything");
}

#[tokio::test]
async fn series_equal_a_scan() {
    let mut random = StdRng::seed_from_u64(lineside_testing::seed());
    let cluster = TestCluster::fill(&mut random).await;
    for minutes in [1, 7, 15, 30].repeat(10) {
        let Filter { model, scope, station, version, .. } = cluster.filter(&mut random);
        let (since_ms, until_ms) = (cluster.begin_ms + 15 * MINUTE_MS, cluster.begin_ms + 45 * MINUTE_MS);
        let query = SeriesQuery {
            since_ms,
            until_ms,
            bucket_ms: minutes * MINUTE_MS,
            model,
            scope,
            station,
            version,
        };
        let mut series = Series::empty(&query).unwrap();
        for store in &cluster.stores {
            series.add(&store.series(query.clone()).await.unwrap());
        }
        assert_eq!(series.buckets.len() as u64, 30_u64.div_ceil(minutes));
        let SeriesQuery { model, scope, station, version, bucket_ms, .. } = query;
        let mut filter = Filter { model, scope, station, version, ..Filter::default() };
        for bucket in series.buckets {
            filter.since_ms = Some(bucket.time_ms);
            filter.until_ms = Some(until_ms.min(bucket.time_ms + bucket_ms));
            let mut counts: BTreeMap<_, u64> = Verdict::ALL.map(|verdict| (verdict, 0)).into();
            for record in cluster.scan(&filter) {
                *counts.get_mut(&record.verdict).unwrap() += 1;
            }
            let counts: Vec<_> = counts.into_values().collect();
            assert_eq!(
                counts,
                [bucket.ok, bucket.nok, bucket.unsure, bucket.error, bucket.none],
                "{filter:?}"
            );
        }
    }
}

#[tokio::test]
async fn page_that_ends_early_for_its_size_loses_nothing_in_a_merge() {
    let directory = tempfile::tempdir().unwrap();
    let stores = [("press", 250_000), ("weld", 1)].map(|(id, bytes)| {
        let store = Store::open(&directory.path().join(id), member(id), &Settings::default()).unwrap();
        for part in 0..12 {
            let prediction = Some(PredictionJson {
                json: json!("x".repeat(bytes)).to_string().into(),
                ..PredictionJson::default()
            });
            store.submit(NewRecord { time_ms: part, prediction, ..bad_part(part, 0) });
        }
        store
    });
    for store in &stores {
        store.flush().await;
    }
    let pages = merged_pages(&stores, Filter::default(), 100).await;
    assert_eq!(pages.len(), 2);
    let parts: Vec<_> = pages.iter().flatten().map(number).collect();
    assert_eq!(parts, (0..24).rev().map(|index| index / 2).collect::<Vec<_>>());
}

#[tokio::test]
async fn invalid_queries_are_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path(), &Settings::default());
    for (label, limit) in [(None, 0), (None, 1001), (Some(String::new()), 1)] {
        let search = Search { filter: Filter { label, ..Filter::default() }, cursor: None, limit };
        assert!(matches!(store.search(search).await, Err(StoreError::Invalid(_))));
    }
    let query = |until_ms, bucket_ms| SeriesQuery { until_ms, bucket_ms, ..SeriesQuery::default() };
    assert!(store.series(query(1500 * MINUTE_MS, MINUTE_MS)).await.is_ok());
    for (until_ms, bucket_ms) in
        [(1500 * MINUTE_MS + 1, MINUTE_MS), (0, MINUTE_MS), (1, 0), (1, 90_000), (u64::MAX, 1 << 60)]
    {
        assert!(matches!(store.series(query(until_ms, bucket_ms)).await, Err(StoreError::Invalid(_))));
    }
}
