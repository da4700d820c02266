//! Calls and the timer.

use std::time::Duration;

use serde_json::json;

use lineside_station::{ErrorCode, InspectError, Outcome, StationConfig, TriggerConfig, TriggerError};

use crate::harness::{FAIL, LIMIT, PASS, TestStation, advance};

#[tokio::test]
async fn call_gets_its_result_and_a_second_call_is_rejected() {
    let mut test = TestStation::start(TriggerConfig::Call {}, LIMIT).await;
    let handle = test.handle.clone();
    assert_eq!(
        handle.trigger(Some("a\nb".to_owned()), None, None).await.unwrap_err(),
        TriggerError::InvalidPart
    );
    let (result, image) = tokio::join!(handle.trigger(Some("A-1".to_owned()), None, None), async {
        let inference = test.inference().await;
        assert_eq!(
            test.handle.trigger(Some("A-2".to_owned()), None, None).await.unwrap_err(),
            TriggerError::Busy
        );
        let image = inference.request.image.clone();
        inference.respond(PASS);
        image
    });
    let result = serde_json::to_value(&*result.unwrap()).unwrap();
    let fields = ["part", "result", "error", "score", "model_version"].map(|field| result[field].clone());
    assert_eq!(json!(fields), json!(["A-1", "OK", null, 0.875, "3"]));
    assert_eq!(test.observed().await.image.unwrap(), image);

    let status = serde_json::to_value(handle.status()).unwrap();
    assert_eq!(status["counts"], json!({"triggers": 1, "ok": 1, "nok": 0, "errors": 0, "missed": 1}));
    assert!(status["problems"][0].as_str().unwrap().contains("missed"), "{status}");
}

#[tokio::test]
async fn running_part_finishes_with_the_old_settings_and_the_next_has_the_new_ones() {
    let mut test = TestStation::start(TriggerConfig::Call {}, LIMIT).await;
    let (handle, old) = (test.handle.clone(), test.handle.config());
    let new = StationConfig { version: Some(4), pass: "good".to_owned(), ..StationConfig::clone(&old) };
    assert!(old.can_switch_to(&new));
    for (config, prediction) in [(&*old, PASS), (&new, r#"{"verdict": "good"}"#)] {
        let (result, recipe) = tokio::join!(handle.trigger(None, None, None), async {
            let inference = test.inference().await;
            test.station.switch_to(new.clone());
            test.until(|status| status.recipe_details[&0]["version"] == 4).await;
            let recipe = inference.request.recipe.clone();
            inference.respond(prediction);
            recipe
        });
        let result = result.unwrap();
        assert_eq!((result.result, &result.recipe_revision), (Outcome::Ok, &Some(recipe.revision())));
        assert_eq!(Some(recipe), config.recipe(None));
    }
    assert_eq!(handle.status().counts.ok, 2);
}

#[tokio::test]
async fn failures_of_the_model_and_the_camera_are_errors() {
    let mut test = TestStation::start(TriggerConfig::Call {}, LIMIT).await;
    let handle = test.handle.clone();
    for (json, code) in [
        ("{}", ErrorCode::NoVerdict),
        ("OK", ErrorCode::InferenceFailed),
        (r#"{"verdict": "OK", "truncated": true}"#, ErrorCode::Truncated),
    ] {
        let (result, _) = tokio::join!(handle.trigger(None, None, None), test.predict(json));
        assert_eq!(result.unwrap().result, Outcome::Error(code));
    }
    let (result, _) = tokio::join!(handle.trigger(None, None, None), async {
        test.inference().await.response.send(Err(InspectError::Overloaded("no room".to_owned())))
    });
    assert_eq!(result.unwrap().result, Outcome::Error(ErrorCode::Overloaded));
    assert_eq!(handle.status().problems, ["the last inspection ended with error 6: no room"]);

    test.camera.shutdown().await;
    assert_eq!(handle.trigger(None, None, None).await.unwrap().result, Outcome::Error(ErrorCode::CameraDown));
    assert_eq!(handle.status().camera.state, "down");
}

#[tokio::test]
async fn deadline_cancels_the_inference() {
    let mut test = TestStation::start(TriggerConfig::Call {}, LIMIT).await;
    let handle = test.handle.clone();
    let (result, inference) = tokio::join!(handle.trigger(None, None, None), async {
        let inference = test.inference().await;
        advance(LIMIT).await;
        inference
    });
    assert_eq!(result.unwrap().result, Outcome::Error(ErrorCode::Deadline));
    assert!(inference.response.is_closed());
}

#[tokio::test]
async fn stop_ends_the_running_inspection_with_an_error() {
    let mut test = TestStation::start(TriggerConfig::Call {}, LIMIT).await;
    let handle = test.handle.clone();
    let (result, ()) = tokio::join!(handle.trigger(None, None, None), async move {
        let _running = test.inference().await;
        test.station.stop().await;
    });
    assert_eq!(result.unwrap().result, Outcome::Error(ErrorCode::Stopped));
    assert_eq!(handle.trigger(None, None, None).await.unwrap_err(), TriggerError::Stopped);
    assert_eq!(handle.status().state, "stopped");
}

#[tokio::test]
async fn timer_triggers_and_counts_the_ticks_that_it_misses() {
    let timer = TriggerConfig::Timer { interval: Duration::from_millis(20) };
    let mut test = TestStation::start(timer, LIMIT).await;
    let inference = test.inference().await;
    let missed = test.handle.status().counts.missed;
    test.until(|status| status.counts.missed > missed).await;
    inference.respond(FAIL);
    test.inference().await;
    assert_eq!(test.handle.status().counts.nok, 1);
}
