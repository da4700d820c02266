//! The reranking APIs of Cohere, Jina and TEI.

use lineside_certs::ApiKeyOrder;
use lineside_wire::ClientPolicy;
use serde_json::{Value, json};

use crate::{keys::TestCa, tasks};

const TEI: &str = r#"{"query":"heat","texts":["lid","bearing"],"return_text":true}"#;

#[tokio::test]
async fn cohere_and_jina_get_the_documents_by_relevance() {
    let gate = tasks::gate();
    let mut caller = gate.caller().await;
    let request = json!({"model": "ranker", "query": "heat", "documents": ["lid", {"text": "bearing"}], "return_documents": true});
    let reply = caller.post_with("/v1/rerank", &[("X-Request-Id", "7")], request.to_string()).await;
    let expected = json!({
        "id": "7", "model": "ranker",
        "results": [
            {"index": 1, "relevance_score": 0.25, "document": {"text": "bearing"}},
            {"index": 0, "relevance_score": 0.0, "document": {"text": "lid"}},
        ],
        "usage": {"total_tokens": 12},
        "meta": {"api_version": {"version": "1"}, "tokens": {"input_tokens": 12}},
    });
    assert_eq!((reply.status, reply.json()), (200, expected));

    // Large enough for the worker pool.
    let request =
        json!({"model": "ranker", "query": "heat", "documents": ["lid ".repeat(100_000), "bearing"]});
    let reply = caller.post("/v2/rerank", request.to_string()).await;
    assert_eq!(reply.json()["results"][0], json!({"index": 1, "relevance_score": 0.25}));
    let (call, chunks) = gate.line.last_call();
    let document: Value = serde_json::from_slice(&chunks.concat()[4..]).unwrap();
    assert_eq!((call.params.inputs[0].name.as_str(), &document["truncate"]), ("document", &json!(true)));
}

#[tokio::test]
async fn tei_gets_the_only_reranker_that_its_key_may_use() {
    let gate = tasks::gate();
    let mut caller = gate.caller().await;
    let expected =
        json!([{"index": 1, "text": "bearing", "score": 0.25}, {"index": 0, "text": "lid", "score": 0.0}]);
    assert_eq!(caller.post("/rerank", TEI).await.json(), expected);

    gate.line.further.lock().unwrap().push(tasks::with_section("second", "rerank"));
    let reply = caller.post("/rerank", TEI).await;
    let message = reply.error(400);
    assert!(
        message.contains("?model=") && message.contains("ranker") && message.contains("second"),
        "{message}"
    );
    assert_eq!(reply.json()["error_type"], "Validation");
    assert_eq!(caller.post("/rerank?model=ranker", TEI).await.json(), expected);

    let ca = TestCa::new();
    let key = ca.key(&ApiKeyOrder {
        policy: ClientPolicy { models: vec!["second".to_owned()], ..TestCa::order("search").policy },
        ..TestCa::order("search")
    });
    ca.publish_keys(&gate);
    let header = [("X-Api-Key", key.as_str())];
    assert_eq!(caller.post_with("/rerank", &header, TEI).await.status, 200);
    assert_eq!(gate.line.last_call().0.params.model.as_str(), "second");
    assert_eq!(caller.post_with("/rerank?model=ranker", &header, TEI).await.status, 403);
}

#[tokio::test]
async fn a_model_of_another_kind_names_its_own_route() {
    let gate = tasks::gate();
    let message = gate.caller().await.post("/rerank?model=notes", TEI).await.error(400);
    assert!(message.contains("[rerank]") && message.contains("POST /v2/models/notes/predict"), "{message}");
}

#[tokio::test]
async fn each_document_is_charged_as_a_call() {
    let gate = tasks::limited_gate();
    let request = json!({"query": "heat", "texts": ["a", "b", "c", "d"]});
    // More than the burst needs a full quota.
    assert_eq!(gate.caller().await.get("/v2").await.status, 200);
    let reply = gate.caller().await.post("/rerank", request.to_string()).await;
    assert_eq!((reply.status, &reply.json()["error_type"]), (429, &json!("Overloaded")));
    assert!(gate.line.calls.lock().unwrap().is_empty());
}
