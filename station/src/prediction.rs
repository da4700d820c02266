//! Reads the verdict and the score out of a prediction.

use serde_json::Value;

use lineside_station_machine::{Finding, Verdict};

/// What `prediction` says, for a model whose verdicts are the words `pass` and `fail`.
pub(crate) fn finding(prediction: &Value, pass: &str, fail: &str) -> Finding {
    let verdict = match prediction["verdict"].as_str() {
        Some(word) if word == fail => Some(Verdict::Fail),
        Some(word) if word == pass => Some(Verdict::Pass),
        _ => None,
    };
    // A flag of an unknown type counts as set: a doubt must not pass a part.
    let is_set = |flag: &str| !matches!(prediction[flag], Value::Null | Value::Bool(false));
    Finding { verdict, truncated: is_set("truncated"), unsure: is_set("unsure"), score: score(prediction) }
}

fn score(prediction: &Value) -> Option<f64> {
    let best = |list: &str| {
        prediction[list].as_array()?.iter().filter_map(|entry| entry["score"].as_f64()).reduce(f64::max)
    };
    prediction["anomaly"]["score"].as_f64().or_else(|| best("labels")).or_else(|| best("boxes"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_configured_words_are_verdicts() {
        let verdict = |prediction| finding(&prediction, "good", "bad").verdict;
        assert_eq!(verdict(json!({"verdict": "good"})), Some(Verdict::Pass));
        assert_eq!(verdict(json!({"verdict": "bad"})), Some(Verdict::Fail));
        for other in
            [json!({"verdict": "OK"}), json!({"verdict": "GOOD"}), json!({"verdict": 1}), json!("good")]
        {
            assert_eq!(verdict(other), None);
        }
    }

    #[test]
    fn flags_of_an_unknown_type_count_as_set() {
        for (value, is_set) in [(json!(true), true), (json!("no"), true), (json!(false), false)] {
            assert_eq!(finding(&json!({"truncated": value}), "OK", "NOK").truncated, is_set);
            assert_eq!(finding(&json!({"unsure": value}), "OK", "NOK").unsure, is_set);
        }
    }

    #[test]
    fn score_is_the_best_of_labels_or_boxes_or_the_anomaly_score() {
        assert_eq!(score(&json!({"labels": [{"score": 0.25}, {"score": 0.75}]})), Some(0.75));
        assert_eq!(score(&json!({"boxes": [{"label": "fixed"}, {"score": 0.5}]})), Some(0.5));
        assert_eq!(score(&json!({"anomaly": {"score": 12.5}})), Some(12.5));
        assert_eq!(score(&json!({"boxes": []})), None);
    }
}
