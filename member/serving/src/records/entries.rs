//! Turns a prediction or a station's result into a record. Pure.

use std::time::Duration;

use bytes::Bytes;
use lineside_gateway::observe::Observation;
use lineside_records::{Durations, Failure, NewRecord};
use lineside_station::Inspection;
use lineside_wire::summary;

/// The fraction of the threshold from which an anomaly score counts as near it.
const NEAR_THRESHOLD: f64 = 0.9;

pub(super) fn of_prediction(prediction: &Observation<'_>, now_ms: u64) -> NewRecord {
    let total_ms = millis(prediction.duration);
    NewRecord {
        client: prediction.client.cloned(),
        time_ms: now_ms.saturating_sub(total_ms as u64),
        station: None,
        part: prediction.part.map(str::to_owned),
        recipe: None,
        recipe_revision: None,
        model: prediction.model.to_string(),
        version: prediction.version.map(|version| version.to_string()),
        verdict: prediction.verdict,
        prediction: prediction.document.map(|(view, json)| summary::PredictionJson {
            json: Bytes::copy_from_slice(json),
            summary: summary::Summary { execution: prediction.execution.cloned(), ..view.summary() },
        }),
        error: prediction
            .error
            .map(|fault| Failure { code: fault.code.name().to_owned(), message: fault.message.clone() }),
        durations: Durations { total_ms, inference_ms: None, image_wait_ms: None },
        request_id: prediction.request_id.map(str::to_owned),
        image: prediction.image.cloned(),
        images_kept: 0,
        is_near_threshold: false,
    }
}

pub(super) fn of_inspection(inspection: &Inspection, images_kept: u32) -> NewRecord {
    NewRecord {
        client: inspection.client.clone(),
        time_ms: inspection.time_ms,
        station: Some(inspection.station.clone()),
        part: inspection.part.clone(),
        recipe: inspection.recipe,
        recipe_revision: inspection.recipe_revision.clone(),
        model: inspection.model.clone(),
        version: inspection.model_version.map(|version| version.to_string()),
        verdict: inspection.result.verdict(),
        prediction: inspection.prediction.clone(),
        error: inspection
            .error
            .as_ref()
            .map(|error| Failure { code: error.name.to_owned(), message: error.message.clone() }),
        durations: Durations {
            total_ms: millis(inspection.total),
            inference_ms: inspection.inference.map(millis),
            image_wait_ms: inspection.image_wait.map(millis),
        },
        request_id: None,
        image: inspection.image.clone(),
        images_kept: images_kept as usize,
        is_near_threshold: inspection.prediction.as_ref().is_some_and(|it| is_near_threshold(&it.summary)),
    }
}

fn is_near_threshold(summary: &summary::Summary) -> bool {
    summary.score.zip(summary.threshold).is_some_and(|(score, threshold)| score >= threshold * NEAR_THRESHOLD)
}

fn millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1000.0
}
