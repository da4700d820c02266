use serde_json::{Value, json};

use crate::text::testing::TestModel;

/// Each "pump" adds ln 3 to the first logit, each "leak" to the second.
fn classifier(problem_type: Option<&str>) -> TestModel {
    let model = TestModel::new("logits", &[-1, 2], |id, _| {
        [4, 5].map(|own| f32::from(id == own) * 3.0_f32.ln()).into()
    });
    let config = json!({
        "architectures": ["BertForSequenceClassification"], "id2label": {"0": "fine", "1": "fault"},
        "problem_type": problem_type, "max_position_embeddings": 6,
    });
    model.json("config.json", &config);
    model
}

/// "Jür" begins a person and "##gen" would begin a part; "pump" begins a part, and "leak" continues it.
fn tagger() -> TestModel {
    let model = TestModel::new("logits", &[-1, -1, 4], |id, _| {
        let label = match id {
            6 => 1,
            4 | 7 => 2,
            5 => 3,
            _ => 0,
        };
        (0..4).map(|at| f32::from(at == label) * 100.0).collect()
    });
    let labels = json!({"0": "O", "1": "B-PER", "2": "B-PART", "3": "I-PART"});
    let config = json!({"architectures": ["BertForTokenClassification"], "id2label": labels, "max_position_embeddings": 8});
    model.json("config.json", &config);
    model
}

/// The labels with their scores in thousandths.
fn labels(result: &Value) -> Vec<(&str, i64)> {
    let labels = result["labels"].as_array().unwrap().iter();
    labels
        .map(|own| (own["label"].as_str().unwrap(), (own["score"].as_f64().unwrap() * 1e3).round() as i64))
        .collect()
}

#[test]
fn the_problem_type_chooses_the_activation() {
    let result = |problem_type| classifier(problem_type).predict("leak").unwrap();
    assert_eq!(labels(&result(None)), [("fault", 750), ("fine", 250)]);
    assert_eq!(labels(&result(Some("multi_label_classification"))), [("fault", 750), ("fine", 500)]);
    assert_eq!(labels(&result(Some("regression"))), [("fault", 1099), ("fine", 0)]);
    assert!(classifier(Some("ranking")).load().unwrap_err().contains("\"ranking\" is not supported"));
}

#[test]
fn one_label_is_a_reranker_unless_the_settings_say_classify() {
    let mut model = TestModel::new("logits", &[-1, 1], |_, _| vec![0.0]);
    model.json("config.json", &json!({"architectures": ["BertForSequenceClassification"]}));
    assert_eq!(model.load().unwrap().info()[0].kind, "reranking");
    model.put("model.toml", "[classify]");
    assert_eq!(labels(&model.predict("pump").unwrap()), [("LABEL_0", 500)]);
}

#[test]
fn a_text_that_was_not_read_whole_never_passes() {
    let mut model = classifier(None);
    model.put("model.toml", "[classify.verdict]\nok = [\"fine\"]");
    let response = model
        .predict(json!({"texts": ["pump", "leak", "", "pump pump pump pump leak"]}).to_string())
        .unwrap();
    let results = response["results"].as_array().unwrap();
    assert_eq!(
        results.iter().map(|own| own["verdict"].as_str().unwrap()).collect::<Vec<_>>(),
        ["OK", "NOK", "NOK", "NOK"]
    );
    assert_eq!((results[0].get("truncated"), &results[3]["truncated"]), (None, &json!(true)));
}

#[test]
fn a_request_has_one_of_the_documented_forms() {
    let mut model = classifier(None);
    let pair = model.predict("\u{feff}{\"text\": \"leak\", \"text_pair\": \"leak\"}").unwrap();
    assert_eq!(labels(&pair)[0], ("fault", 900));
    for (document, words) in [
        (&br#"{"inputs": "leak"}"#[..], "unknown field `inputs`"),
        (br#"{"text": "a", "texts": []}"#, "either text"),
        (br#"["leak"]"#, "not a JSON object"),
        (b"\xff\xd8\xff\xe0", "an image was sent"),
        (b"", "is empty"),
    ] {
        let error = model.predict(document).unwrap_err();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn entities_are_whole_words_at_the_offsets_of_their_characters() {
    let entities = json!([
        {"label": "PER", "score": 1.0, "text": "J\u{fc}rgen", "start": 3, "end": 9},
        {"label": "PART", "score": 1.0, "text": "pump leak", "start": 11, "end": 20},
    ]);
    assert_eq!(
        tagger().predict("\u{1f600}\r\nJ\u{fc}rgen: pump leak").unwrap(),
        json!({"entities": entities})
    );
    assert_eq!(tagger().predict(r#"{"texts": [""]}"#).unwrap(), json!({"results": [{"entities": []}]}));
}

#[test]
fn a_long_text_is_marked_as_truncated_or_read_in_windows() {
    let mut model = tagger();
    let text = "a b c d e pump leak f g h i pump";
    let part =
        |text, start, end| json!({"label": "PART", "score": 1.0, "text": text, "start": start, "end": end});
    assert_eq!(model.predict(text).unwrap(), json!({"entities": [part("pump", 10, 14)], "truncated": true}));
    model.put("model.toml", "[classify]\nstride = 2");
    assert_eq!(
        model.predict(text).unwrap(),
        json!({"entities": [part("pump leak", 10, 19), part("pump", 28, 32)]})
    );
    model.put("model.toml", "[classify]\nstride = 4");
    assert!(model.load().unwrap_err().contains("more than half a window"));
}
