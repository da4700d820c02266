//! Stored responses: which are stored, and which callers can continue them.

use serde_json::{Value, json};

use crate::{
    caller::Reply,
    gate::{Gate, config},
    keys::TestCa,
    language::talk,
};

fn gate() -> Gate {
    let gate = Gate::with(config());
    gate.line.further.lock().unwrap().push(talk());
    gate
}

async fn post(gate: &Gate, key: &str, body: &Value) -> Reply {
    let mut caller = gate.caller().await;
    caller.post_with("/v1/responses", &[("X-Api-Key", key)], body.to_string()).await
}

/// The response, also if it is the last event of a stream.
fn response(reply: &Reply) -> Value {
    assert_eq!(reply.status, 200, "{}", reply.text());
    let text = reply.text();
    let Some((_, last)) = text.rsplit_once("data: ") else { return reply.json() };
    serde_json::from_str::<Value>(last).unwrap()["response"].take()
}

/// The statuses of a next turn by `previous_response_id`, and of one by `item_reference`.
async fn next_turns(gate: &Gate, key: &str, first: &Value) -> [u16; 2] {
    let by_response = json!({"previous_response_id": first["id"], "input": "And?"});
    let reference = json!({"type": "item_reference", "id": first["output"][0]["id"]});
    let by_item = json!({"input": [reference, {"role": "user", "content": "And?"}]});
    [post(gate, key, &by_response).await.status, post(gate, key, &by_item).await.status]
}

#[tokio::test]
async fn only_its_caller_continues_a_response() {
    let (gate, ca) = (gate(), TestCa::new());
    let [own, other] = ["own", "other"].map(|name| ca.key(&TestCa::order(name)));
    ca.publish_keys(&gate);
    let callers = [own.as_str(), other.as_str(), "unverified", "another name"];
    for (writer, stream) in [(callers[0], false), (callers[0], true), (callers[2], false)] {
        let first = response(&post(&gate, writer, &json!({"input": "Why?", "stream": stream})).await);
        assert_eq!(first["store"], true);
        for reader in callers {
            let status = if reader == writer { 200 } else { 400 };
            assert_eq!(next_turns(&gate, reader, &first).await, [status; 2], "stream: {stream}");
        }
    }
}

#[tokio::test]
async fn store_false_stores_nothing() {
    let gate = gate();
    for stream in [false, true] {
        let body = json!({"input": "Why?", "stream": stream, "store": false});
        let first = response(&post(&gate, "a", &body).await);
        assert_eq!(first["store"], false);
        assert_eq!(next_turns(&gate, "a", &first).await, [400; 2]);
    }
}

#[tokio::test]
async fn a_stream_that_failed_is_stored_as_far_as_it_came() {
    let gate = gate();
    let first = response(&post(&gate, "a", &json!({"input": "lost", "stream": true})).await);
    assert_eq!(first["status"], "failed");
    // The model fails for the first prompt again, which only the whole conversation has.
    assert_eq!(next_turns(&gate, "a", &first).await, [502, 200]);
}
