use lineside_wire::task_kind::*;
use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::prediction::testing::{model, plain, recorded, shortened};

fn below(below: f64) -> UnsureConfig {
    UnsureConfig { below: Some(below), ..UnsureConfig::default() }
}

fn band(low: f64, high: f64) -> UnsureConfig {
    UnsureConfig { band: Some([low, high]), ..UnsureConfig::default() }
}

fn by_document(rule: UnsureConfig, document: impl AsRef<[u8]>) -> bool {
    is_unsure(&rule, document.as_ref(), &Parameters::new())
}

#[test]
fn classifier_is_unsure_if_any_best_score_is_below_the_threshold() {
    for (name, lowest) in [("labels", 0.989_796_7), ("texts", 0.425_404_8), ("rows", 0.813_946_1)] {
        assert!(!by_document(below(lowest), recorded(name)), "{name}");
        assert!(by_document(below(lowest + 1e-6), recorded(name)), "{name}");
        assert!(!by_document(band(0.0, 1.0), recorded(name)), "{name}");
    }
    assert!(by_document(below(0.5), recorded("no-labels")));
    assert!(by_document(below(0.5), r#"{"labels":[{"index":0,"score":7.5}]}"#), "a logit");
}

#[test]
fn boxes_entities_and_anomalies_are_unsure_within_the_band() {
    let boxes = ["boxes", "polygons", "keypoints", "rotated"].map(|name| (name, 0.8));
    for (name, score) in boxes.into_iter().chain([("entities", 0.381_993_23), ("anomaly", 0.522_891_46)]) {
        assert!(by_document(band(score, score + 0.01), recorded(name)), "{name}");
        assert!(by_document(band(score - 0.01, score), recorded(name)), "{name}");
        assert!(!by_document(band(score + 0.001, score + 0.01), recorded(name)), "{name}");
        assert!(!by_document(below(1.0), recorded(name)), "{name}");
    }
    assert!(!by_document(band(0.0, 1.0), r#"{"boxes":[]}"#));
}

#[test]
fn predictions_without_a_confidence_are_never_unsure_and_unreadable_ones_always() {
    let rule = UnsureConfig { below: Some(1.0), ..band(0.0, 1.0) };
    let rows = [r#"{"rows":[{"value":0.5},{"values":[1,2]}]}"#, r#"{"rows":[{"label":"a"}]}"#];
    for document in [recorded("ranks"), recorded("embedding")].into_iter().chain(rows.map(Vec::from)) {
        assert!(!by_document(rule, document));
    }
    for document in ["", "<html>", "[]", "{}", r#"{"boxes":{}}"#, r#"{"boxes":[{"index":0,"score":1e99}]}"#] {
        assert!(by_document(rule, document), "{document}");
        assert!(!by_document(UnsureConfig::default(), document), "a rule for audits only");
        assert_eq!(decision(document.as_bytes()), "(unreadable)");
    }
}

#[test]
fn score_report_is_requested_for_all_rules_and_overrides_the_document() {
    let mut request = Parameters::new();
    prepare([UnsureConfig::default()].iter(), &plain(), &mut request);
    assert!(request.is_empty());
    prepare([band(0.2, 0.6), below(0.8), band(0.1, 0.4)].iter(), &plain(), &mut request);
    let expected = json!({"report_confidence": true, "report_scores_min": 0.1, "report_scores_max": 0.6});
    assert_eq!(json!(request), expected);

    let judge = |rule, name, report| {
        let mut response: Parameters = serde_json::from_value(report).unwrap();
        let is_unsure = is_unsure(&rule, &recorded(name), &response);
        clean(&mut response);
        assert!(response.is_empty());
        is_unsure
    };
    assert!(!judge(below(0.8), "no-labels", json!({"confidence": 0.99})));
    assert!(judge(below(0.8), "labels", json!({"confidence": 0.55})), "another label is near 0.5");
    assert!(judge(band(0.1, 0.4), "boxes", json!({"candidate_scores": "0.5,0.4"})));
    assert!(!judge(band(0.1, 0.4), "boxes", json!({"candidate_scores": "0.5"})));
    assert!(!judge(band(0.1, 0.75), "boxes", json!({"candidate_scores": ""})));
    assert!(judge(band(0.1, 0.4), "boxes", json!({"candidate_scores": "incomplete"})));
    assert!(!judge(below(0.8), "boxes", json!({"candidate_scores": "incomplete"})));
}

#[test]
fn rules_that_cannot_work_are_named() {
    let of = |kind, scores: &str| {
        model(kind, TaskOutput { scores: scores.to_owned(), ..TaskOutput::with_labels(["a", "b", "c", "d"]) })
    };
    let audit = UnsureConfig { audit_share: 0.1, ..UnsureConfig::default() };
    let cases = [
        (below(0.3), of(IMAGE_CLASSIFICATION, "exclusive"), None),
        (below(0.25), of(TABLE_CLASSIFICATION, "exclusive"), Some("below 0.250")),
        (below(0.5), of(TEXT_CLASSIFICATION, "independent"), Some("below 0.500")),
        (below(0.8), of(IMAGE_CLASSIFICATION, "raw"), Some("set activation")),
        (below(0.8), of(TABLE_CLASSIFICATION, "none"), Some("no probabilities")),
        (band(0.1, 0.4), of(IMAGE_CLASSIFICATION, ""), Some("set only unsure_below")),
        (band(0.1, 0.4), of(OBJECT_DETECTION, ""), None),
        (below(0.8), of(ANOMALY_DETECTION, ""), Some("set only unsure_band")),
        (below(0.8), of(RERANKING, ""), Some("no confidence")),
        (audit, of(RERANKING, ""), None),
        (audit, plain(), Some("gives no predictions")),
        (UnsureConfig::default(), plain(), None),
        (below(0.8), ModelInfo { outputs: Vec::new(), ..plain() }, None),
        (below(0.8), shortened(), None),
        (band(0.1, 0.4), ModelInfo { engine: None, ..shortened() }, None),
    ];
    for (rule, model, words) in cases {
        let reason = mismatch(&rule, &model);
        assert_eq!(reason.is_some(), words.is_some(), "{rule:?} {reason:?}");
        assert!(reason.unwrap_or_default().contains(words.unwrap_or_default()), "{words:?}");
    }
}

#[test]
fn decision_is_the_verdict_or_what_was_found() {
    let cases = [
        ("labels", "OK"),
        ("anomaly", "NOK"),
        ("rows", "OK;OK;OK"),
        ("texts", "mechanical;electrical"),
        ("boxes", "crack=1,pore=1,spatter=1"),
        ("polygons", "crack=1,pore=1,spatter=1"),
        ("entities", "PART=2,PLACE=1"),
        ("ranks", "0"),
        ("embedding", "(none)"),
    ];
    for (name, expected) in cases {
        assert_eq!(decision(&recorded(name)), expected);
    }
    assert_eq!(decision(br#"{"anomaly":{"score":0.1,"anomalous":false}}"#), "normal");
    assert_eq!(decision(br#"{"results":[{"entities":[]},{"entities":[]}]}"#), "(none);(none)");
    assert_eq!(decision(r#"{"rows":[{"label":"ä ;"}]}"#.as_bytes()), "%C3%A4%20%3B");
}

proptest! {
    #[test]
    fn decision_of_boxes_depends_on_their_labels_alone(mut labels in prop::collection::vec(".{0,12}", 1..40)) {
        let decide = |labels: &[String], score: f32| {
            let boxes: Vec<_> = labels.iter().map(|label| json!({"label": label, "score": score})).collect();
            decision(json!({"boxes": boxes}).to_string().as_bytes())
        };
        let first = decide(&labels, 0.5);
        prop_assert!(first.len() <= 128 && first.bytes().all(|byte| byte.is_ascii_graphic()));
        labels.reverse();
        prop_assert_eq!(&first, &decide(&labels, 0.9));
        prop_assert_ne!(&first, &decide(&labels[1..], 0.5));
    }
}
