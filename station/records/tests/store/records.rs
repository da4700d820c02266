//! What is stored, and that it stays.

use std::{fs, os::unix::fs::PermissionsExt as _};

use lineside_records::{
    Durations, Failure, Filter, NewRecord, NoImage, PredictionJson, Record, Search, Settings, Store,
    StoreError, Verdict,
};
use lineside_testing::eventually;
use serde_json::json;

use crate::harness::{all, bad_part, correction, files, jpeg, member, open, sql};

#[tokio::test]
async fn record_and_image_survive_a_shutdown_unchanged() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path(), &Settings::default());
    let prediction =
        json!({"boxes": [{"label": "pore", "score": 0.75, "box": [1, 0, 3, 2]}], "verdict": "NOK"});
    let mut parsed = PredictionJson::parse(prediction.to_string().into()).unwrap();
    parsed.summary.execution =
        serde_json::from_value(json!({"provider": "openvino", "precision": "bf16"})).unwrap();
    store.submit(NewRecord {
        time_ms: 0x019b_5f2c_3a10,
        station: Some("press-1".to_owned()),
        version: Some("2".to_owned()),
        prediction: Some(parsed),
        durations: Durations { total_ms: 41.5, inference_ms: Some(8.0), image_wait_ms: None },
        request_id: Some("r1".to_owned()),
        recipe: Some(2),
        recipe_revision: Some("9f3c01ab".to_owned()),
        ..bad_part(4711, 5000)
    });
    store.close().await;
    store.close().await;

    let reopened = open(directory.path(), &Settings::default());
    let id = "019b5f2c3a100000000001-press".parse().unwrap();
    assert_eq!(store.get(&id).await, Err(StoreError::Closed));
    let (record, image) = reopened.image(&id).await.unwrap();
    assert_eq!(image, jpeg(4711, 5000));
    let expected = json!({
        "id": id, "time_ms": 0x019b_5f2c_3a10_u64, "member": "press-name", "station": "press-1", "part": "4711",
        "model": "welds", "version": "2", "verdict": "nok", "score": 0.75,
        "labels": [{"label": "pore", "score": 0.75}], "prediction": prediction, "prediction_omitted": false,
        "error": null, "durations": {"total_ms": 41.5, "inference_ms": 8.0, "image_wait_ms": null},
        "request_id": "r1", "image": {"media_type": "image/jpeg", "bytes": 5000}, "no_image": null,
        "correction": null, "recipe": 2, "recipe_revision": "9f3c01ab", "image_buffered": false,
        "provider": "openvino", "precision": "bf16", "client": null,
    });
    assert_eq!(json!(record), expected);
    for other in ["019b5f2c3a100000000001-weld", "019b5f2c3a110000000001-press"] {
        assert_eq!(reopened.get(&other.parse().unwrap()).await, Err(StoreError::NotFound));
    }
}

#[tokio::test]
async fn records_appear_without_a_flush_and_say_why_they_have_no_image() {
    let directory = tempfile::tempdir().unwrap();
    let settings = Settings { ok_image_share: 0.0, bytes_max: 16 << 20, ..Settings::default() };
    let store = open(directory.path(), &settings);
    store.submit(bad_part(1, 3 << 20));
    store.submit(NewRecord { verdict: Verdict::Ok, ..bad_part(2, 100) });
    store.submit(bad_part(3, 0));
    eventually("the records are written", async || store.health().records == 3).await;

    let records = all(&store).await;
    let reasons: Vec<_> = records.iter().filter_map(|record| record.no_image).collect();
    assert_eq!(reasons, [NoImage::NotSent, NoImage::NotSampled, NoImage::TooLarge]);
    assert_eq!(store.image(&records[0].id).await, Err(StoreError::NoImage));
    assert_eq!(store.health().images_dropped, 1);
    assert!(store.health().problem.unwrap().contains("records.bytes_max"));
}

#[tokio::test]
async fn image_of_an_ok_part_waits_in_memory_and_a_correction_stores_it() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path(), &Settings::default());
    let submit = |number: u64| {
        let station = Some("press".to_owned());
        store.submit(NewRecord { verdict: Verdict::Ok, station, images_kept: 2, ..bad_part(number, 100) });
    };
    (1..=4).for_each(submit);
    store.flush().await;
    let records = all(&store).await;
    // The first is sampled, and the second has been displaced.
    assert_eq!(Vec::from_iter(records.iter().map(|it| it.image_buffered)), [true, true, false, false]);
    assert_eq!(store.image(&records[0].id).await.unwrap().1, jpeg(4, 100));
    store.correct(&records[1].id, Some(correction(Verdict::Nok))).await.unwrap();

    store.configure(&Settings { ok_image_share: 0.0, ..Settings::default() });
    submit(5);
    store.flush().await;
    assert!(all(&store).await.iter().all(|record| !record.image_buffered));
    store.close().await;
    let reopened = open(directory.path(), &Settings::default());
    assert_eq!(reopened.image(&records[1].id).await.unwrap().1, jpeg(3, 100));
}

#[tokio::test]
async fn odd_values_cost_no_record() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path(), &Settings::default());
    let long = "'\0€".repeat(10_000);
    store.submit(NewRecord {
        time_ms: u64::MAX,
        part: Some(long.clone()),
        station: Some(String::new()),
        error: Some(Failure { code: long.clone(), message: long.clone() }),
        durations: Durations { total_ms: f64::NAN, inference_ms: Some(f64::INFINITY), image_wait_ms: None },
        prediction: Some(PredictionJson { json: vec![0xff].into(), ..PredictionJson::default() }),
        image: Some("<script>".into()),
        ..NewRecord::default()
    });
    store.flush().await;
    let record = all(&store).await.remove(0);
    assert_eq!((record.part.as_deref(), record.station), (Some(&long[..256]), None));
    assert!(record.prediction_omitted);
    assert_eq!(record.image.unwrap().media_type, "application/octet-stream");
    let filter = Filter { part: record.part, ..Filter::default() };
    assert_eq!(store.search(Search { filter, cursor: None, limit: 1 }).await.unwrap().records.len(), 1);
}

#[tokio::test]
async fn correction_is_kept_beside_the_verdict_and_can_be_withdrawn() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path(), &Settings::default());
    store.submit(bad_part(1, 100));
    store.flush().await;
    let original = all(&store).await.remove(0);

    let invalid = store.correct(&original.id, Some(correction(Verdict::Unsure))).await;
    assert!(matches!(invalid, Err(StoreError::Invalid(_))));
    let corrected = store.correct(&original.id, Some(correction(Verdict::Ok))).await.unwrap();
    assert_eq!((corrected.verdict, &corrected.correction), (Verdict::Nok, &Some(correction(Verdict::Ok))));
    assert_eq!(all(&store).await, [corrected]);
    store.correct(&original.id, None).await.unwrap();
    assert_eq!(all(&store).await, [original]);
}

#[tokio::test]
async fn files_are_private() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(&directory.path().join("records"), &Settings::default());
    store.submit(bad_part(1, 100));
    store.flush().await;
    let files = files(directory.path());
    assert_eq!(files.len(), 4, "the database, its two companions and the image: {files:?}");
    for file in files {
        let mode = |path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&*file), mode(file.parent().unwrap())), (0o600, 0o700), "{file:?}");
    }
}

#[tokio::test]
async fn unusable_database_is_rejected_by_name_and_left_alone() {
    type Damage = fn(&std::path::Path, Vec<u8>);
    let cases: [(Damage, &str); 5] = [
        (|file, _| drop(sql(file.parent().unwrap(), "PRAGMA user_version = 2")), "newer Lineside (format 2"),
        (|file, _| drop(sql(file.parent().unwrap(), "PRAGMA user_version = 0")), "another program"),
        (|file, _| fs::write(file, [b'x'; 8192]).unwrap(), "is damaged"),
        (|file, old| fs::write(file, &old[..old.len() / 2]).unwrap(), "is damaged"),
        (|file, _| fs::write(file, []).unwrap(), "but there are images"),
    ];
    for (damage, expected) in cases {
        let directory = tempfile::tempdir().unwrap();
        let (store, file) =
            (open(directory.path(), &Settings::default()), directory.path().join("records.db"));
        store.submit(bad_part(1, 100));
        store.close().await;
        drop(sql(directory.path(), "PRAGMA wal_checkpoint(TRUNCATE)"));
        damage(&file, fs::read(&file).unwrap());

        let before = fs::read(&file).unwrap();
        let error =
            Store::open(directory.path(), member("press"), &Settings::default()).unwrap_err().to_string();
        assert!(error.contains(expected) && error.contains(file.to_str().unwrap()), "{error}");
        assert!(fs::read(&file).unwrap() == before);
        assert_eq!(files(&directory.path().join("images")).len(), 1);
    }
}

#[tokio::test]
async fn unknown_fields_survive_a_restart_a_correction_and_forwarding() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path(), &Settings::default());
    store.submit(bad_part(1, 0));
    store.close().await;
    drop(sql(
        directory.path(),
        r#"UPDATE records SET body = json_set(body, '$.details', json('{"later": [7]}'))"#,
    ));

    let store = open(directory.path(), &Settings::default());
    let id = all(&store).await.remove(0).id;
    store.correct(&id, Some(correction(Verdict::Ok))).await.unwrap();
    let record = store.get(&id).await.unwrap();
    let expected = json!(record);
    assert_eq!(expected["later"], json!([7]));
    assert_eq!(serde_json::from_str::<Record>(&expected.to_string()).unwrap(), record);
}
