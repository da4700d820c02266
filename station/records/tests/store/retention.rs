//! The limits of bytes and days.

use std::{fs, path::Path};

use lineside_records::{
    BYTES_MIN, NewRecord, PredictionJson, Record, SeriesQuery, Settings, StoreError, Verdict,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::json;

use crate::harness::{DAY_MS, all, bad_part, correction, files, jpeg, now_ms, number, open, sql};

fn bytes_on_disk(directory: &Path) -> u64 {
    files(directory).iter().filter_map(|file| fs::metadata(file).ok()).map(|file| file.len()).sum()
}

#[tokio::test]
async fn images_leave_in_order_at_the_limit_and_every_row_stays() {
    let (directory, mut random) =
        (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(lineside_testing::seed()));
    let store = open(
        directory.path(),
        &Settings { bytes_max: BYTES_MIN, ok_image_share: 1.0, ..Settings::default() },
    );
    let rank = |record: &Record| (record.correction.is_some(), record.verdict != Verdict::Ok, number(record));
    // The clock runs backward, and must not decide which are the oldest.
    let (now_ms, mut before) = (now_ms(), Vec::<Record>::new());
    for part in 0..60 {
        let record =
            NewRecord { time_ms: now_ms - part, ..bad_part(part, random.random_range(1..2_000_000)) };
        let verdict = if part % 3 == 0 { Verdict::Ok } else { Verdict::Nok };
        store.submit(NewRecord { verdict, ..record });
        store.flush().await;
        assert!(bytes_on_disk(directory.path()) <= BYTES_MIN);
        let after = all(&store).await;
        assert!(after.len() == before.len() + 1 && after[part as usize].image.is_some());
        before.retain(|record| record.image.is_some());
        before.sort_by_key(rank);
        assert!(
            before.iter().map(|record| after[number(record) as usize].image.is_some()).is_sorted(),
            "{part}"
        );
        if part % 25 == 1 {
            store.correct(&after[part as usize].id, Some(correction(Verdict::Ok))).await.unwrap();
        }
        before = all(&store).await;
    }
    let with_image = Vec::from_iter(before.iter().filter(|record| record.image.is_some()).map(number));
    assert_eq!(files(&directory.path().join("images")).len(), with_image.len());
    assert!([1, 26, 51, 59].iter().all(|part| with_image.contains(part)), "{with_image:?}");
    assert_eq!((store.health().problem, store.retention().rows_kept), (None, None));
}

#[tokio::test]
async fn lower_limit_evicts_images_without_a_new_record() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path(), &Settings::default());
    let now_ms = now_ms();
    for part in 0..60 {
        store.submit(NewRecord { time_ms: now_ms - part, ..bad_part(part, 500_000) });
    }
    store.flush().await;
    store.configure(&Settings { bytes_max: BYTES_MIN, ..Settings::default() });
    store.flush().await;
    assert!(bytes_on_disk(directory.path()) <= BYTES_MIN);
    let records = all(&store).await;
    assert_eq!(records.len(), 60);
    assert_eq!(store.image(&records[59].id).await.unwrap().1, jpeg(59, 500_000));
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
        store.submit(NewRecord { prediction: Some(prediction.clone()), ..bad_part(part, 0) });
    }
    store.flush().await;
    assert!(bytes_on_disk(directory.path()) > BYTES_MIN);

    store.configure(&Settings { bytes_max: BYTES_MIN, ..Settings::default() });
    store.flush().await;
    assert!(bytes_on_disk(directory.path()) <= BYTES_MIN);
    let records = all(&store).await;
    assert!(records.len() > 60 && number(&records[0]) == 249, "{}", records.len());
    assert!(store.retention().rows_kept.is_some());
}

#[tokio::test]
async fn records_expire_by_age_and_not_by_a_wrong_clock() {
    let directory = tempfile::tempdir().unwrap();
    let settings = Settings { days_max: 10, ..Settings::default() };
    let store = open(directory.path(), &settings);
    // Written while the clock said 1970.
    store.submit(NewRecord { time_ms: 5, ..bad_part(1, 100) });
    store.close().await;

    // The next start is decades after the last, and counts as 5 days. A day of running follows.
    drop(sql(directory.path(), &format!("UPDATE state SET wall_ms = 5, store_ms = store_ms + {DAY_MS}")));
    let store = open(directory.path(), &settings);
    store.submit(bad_part(2, 100));
    store.flush().await;
    let before = all(&store).await;
    assert_eq!(before.len(), 2);
    store.close().await;

    drop(sql(directory.path(), &format!("UPDATE state SET store_ms = store_ms + 5 * {DAY_MS}")));
    let store = open(directory.path(), &settings);
    store.flush().await;
    assert_eq!(all(&store).await, before[..1]);
    assert_eq!(store.get(&before[1].id).await, Err(StoreError::NotFound));
    assert_eq!(files(&directory.path().join("images")).len(), 1);
    let left = "SELECT (SELECT count(*) FROM counts), (SELECT count(*) FROM entries)";
    assert_eq!(
        sql(directory.path(), "").query_row(left, (), |row| Ok((row.get(0)?, row.get(1)?))),
        Ok((2, 1))
    );
}
