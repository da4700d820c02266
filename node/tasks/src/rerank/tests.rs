use serde_json::{Value, json};

use crate::text::testing::TestModel;

/// Its logit is 20 for each "leak" in the document. Those of the query have another type id, and do not count.
fn reranker() -> TestModel {
    let model = TestModel::new("logits", &[-1, 1], |id, type_id| {
        vec![if id == 5 { 20.0 * type_id as f32 } else { 0.0 }]
    });
    model.json(
        "config.json",
        &json!({"architectures": ["BertForSequenceClassification"], "max_position_embeddings": 8}),
    );
    model
}

fn rerank(request: &Value) -> Result<Value, String> {
    reranker().predict(request.to_string())
}

#[test]
fn documents_are_sorted_by_logit_where_their_scores_are_equal() {
    let results = json!([{"index": 2, "score": 1.0}, {"index": 1, "score": 1.0}, {"index": 0, "score": 0.5}]);
    let response = rerank(&json!({"query": "leak", "documents": ["", "leak", "leak leak"]}));
    assert_eq!(response.unwrap(), json!({"results": results, "tokens": 15}));
    assert_eq!(
        rerank(&json!({"query": "leak", "documents": []})).unwrap(),
        json!({"results": [], "tokens": 0})
    );
}

#[test]
fn the_request_chooses_scores_and_truncation() {
    let best = |key: &str, value: Value| {
        let documents = ["pump", "pump pump leak leak leak leak"];
        let response =
            rerank(&json!({"query": "pump", "documents": documents, "raw_scores": true, key: value}))?;
        Ok::<_, String>((
            response["results"][0]["score"].as_f64().unwrap(),
            response["results"].as_array().unwrap().len(),
        ))
    };
    assert_eq!(best("top_n", json!(1)), Ok((40.0, 1)));
    assert_eq!(best("truncation_direction", json!("left")), Ok((80.0, 2)));
    assert_eq!(best("max_tokens_per_doc", json!(3)), Ok((20.0, 2)));
    assert!(
        best("truncate", json!(false))
            .unwrap_err()
            .starts_with("document 1: with the query, it has more than the 8")
    );
    assert!(best("topn", json!(1)).unwrap_err().contains("unknown field `topn`"));
}

#[test]
fn what_is_no_request_or_no_score_is_an_error() {
    assert!(reranker().predict("pump").unwrap_err().contains("not a JSON object"));
    assert!(rerank(&json!({"query": "", "documents": vec![""; 2049]})).unwrap_err().contains("at most 2048"));
    let mut broken = TestModel::new("logits", &[-1, 1], |_, _| vec![f32::NAN]);
    broken.put("model.toml", "[rerank]");
    assert!(broken.predict(r#"{"query": "a", "documents": ["b"]}"#).unwrap_err().contains("NaN"));
}

#[test]
fn a_head_outside_the_graph_is_rejected_by_name() {
    let model = reranker();
    model.json(
        "config_sentence_transformers.json",
        &json!({"activation_fn": "torch.nn.modules.activation.Tanh"}),
    );
    assert!(model.load().unwrap_err().contains("Tanh is not supported"));
    model.json("modules.json", &json!([{"type": "sentence_transformers.cross_encoder.LogitScore"}]));
    assert!(model.load().unwrap_err().contains("LogitScore is not supported"));
}
