//! The limits of bytes and days.

use std::{fs, path::Path};

use lineside_records::{BYTES_MIN, Details, NewRecord, PredictionJson, SeriesQuery, Settings, StoreError};
use serde_json::json;

use crate::harness::{DAY_MS, all, bad_part, files, jpeg, now_ms, number, open, sql};

fn bytes_on_disk(directory: &Path) -> u64 {
    files(directory).iter().filter_map(|file| fs::metadata(file).ok()).map(|file| file.len()).sum()
}

#[tokio::test]
async fn oldest_records_leave_with_their_images_but_still_count() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path(), &Settings { bytes_max: BYTES_MIN, ..Settings::default() });
    // The clock runs backward, and must not decide which are the oldest.
    let now_ms = now_ms();
    for part in 0..60 {
        store
            .submit_with(NewRecord { time_ms: now_ms - part, ..bad_part(part, 500_000) }, Details::default());
    }
    store.flush().await;
    assert!(bytes_on_disk(directory.path()) <= BYTES_MIN);

    let records = all(&store).await;
    assert!(records.len() >= 12, "{}", records.len());
    assert_eq!(files(&directory.path().join("images")).len(), records.len());
    for (record, part) in records.iter().rev().zip((0..60).rev()) {
        assert_eq!(store.image(&record.id).await.unwrap().1, jpeg(part, 500_000));
    }
    let health = store.health();
    assert_eq!((health.records, health.written, health.problem), (records.len() as u64, 60, None));
    let query = SeriesQuery {
        since_ms: now_ms - 60,
        until_ms: now_ms + 1,
        bucket_ms: DAY_MS,
        ..SeriesQuery::default()
    };
    assert_eq!(store.series(query).await.unwrap().buckets[0].nok, 60);
}

#[tokio::test]
async fn lower_limit_shrinks_the_database_itself() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path(), &Settings::default());
    let prediction = PredictionJson::parse(json!({"x": "x".repeat(100_000)}).to_string().into()).unwrap();
    for part in 0..250 {
        store.submit_with(
            NewRecord { prediction: Some(prediction.clone()), ..bad_part(part, 0) },
            Details::default(),
        );
    }
    store.flush().await;
    assert!(bytes_on_disk(directory.path()) > BYTES_MIN);

    store.configure(&Settings { bytes_max: BYTES_MIN, ..Settings::default() });
    store.flush().await;
    assert!(bytes_on_disk(directory.path()) <= BYTES_MIN);
    let records = all(&store).await;
    assert!(records.len() > 60 && number(&records[0]) == 249, "{}", records.len());
}

#[tokio::test]
async fn records_expire_by_age_and_not_by_a_wrong_clock() {
    let directory = tempfile::tempdir().unwrap();
    let settings = Settings { days_max: 10, ..Settings::default() };
    let store = open(directory.path(), &settings);
    // Written while the clock said 1970.
    store.submit_with(NewRecord { time_ms: 5, ..bad_part(1, 100) }, Details::default());
    store.close().await;

    // The next start is decades after the last, and counts as 5 days. A day of running follows.
    drop(sql(directory.path(), &format!("UPDATE state SET wall_ms = 5, store_ms = store_ms + {DAY_MS}")));
    let store = open(directory.path(), &settings);
    store.submit_with(bad_part(2, 100), Details::default());
    store.flush().await;
    let before = all(&store).await;
    assert_eq!(before.len(), 2);
    store.close().await;

    drop(sql(directory.path(), &format!("UPDATE state SET store_ms = store_ms + 5 * {DAY_MS}")));
    let store = open(directory.path(), &settings);
    store.flush().await;
    assert_eq!(all(&store).await, before[..1]);
    assert_eq!(store.record(&before[1].id).await, Err(StoreError::NotFound));
    assert_eq!(files(&directory.path().join("images")).len(), 1);
    let left = "SELECT (SELECT count(*) FROM counts), (SELECT count(*) FROM entries)";
    assert_eq!(
        sql(directory.path(), "").query_row(left, (), |row| Ok((row.get(0)?, row.get(1)?))),
        Ok((2, 1))
    );
}
