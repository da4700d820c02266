//! The method-independent exchanges in section 7 of the JSON-RPC 2.0 specification, over HTTP and WebSocket.
//! `gateway/rpc/src/jsonrpc/spec.rs` tests all fifteen without a server.

use serde_json::{Value, json};

use crate::{
    gate::Gate,
    socket::{Received, Socket},
};

fn invalid() -> Value {
    json!({"jsonrpc": "2.0", "error": {"code": -32600}, "id": null})
}

fn unparsable() -> Value {
    json!({"jsonrpc": "2.0", "error": {"code": -32700}, "id": null})
}

/// Returns each request with its expected response, if any.
fn exchanges() -> Vec<(&'static str, Option<Value>)> {
    vec![
        // A notification of a method that does not exist, and a call of it.
        (r#"{"jsonrpc": "2.0", "method": "foobar"}"#, None),
        (
            r#"{"jsonrpc": "2.0", "method": "foobar", "id": "1"}"#,
            Some(json!({"jsonrpc": "2.0", "error": {"code": -32601}, "id": "1"})),
        ),
        (r#"{"jsonrpc": "2.0", "method": "foobar, "params": "bar", "baz]"#, Some(unparsable())),
        (r#"{"jsonrpc": "2.0", "method": 1, "params": "bar"}"#, Some(invalid())),
        (
            r#"[
                {"jsonrpc": "2.0", "method": "sum", "params": [1,2,4], "id": "1"},
                {"jsonrpc": "2.0", "method"
            ]"#,
            Some(unparsable()),
        ),
        ("[]", Some(invalid())),
        ("[1]", Some(json!([invalid()]))),
        ("[1,2,3]", Some(json!([invalid(), invalid(), invalid()]))),
        (
            r#"[
                {"jsonrpc": "2.0", "method": "notify_sum", "params": [1,2,4]},
                {"jsonrpc": "2.0", "method": "notify_hello", "params": [7]}
            ]"#,
            None,
        ),
    ]
}

/// Reduces each error to its code, since the specification leaves the rest open.
fn normalise(mut answer: Value) -> Value {
    let fix = |response: &mut Value| {
        if let Some(error) = response.get_mut("error") {
            *error = json!({"code": error["code"]});
        }
    };
    match &mut answer {
        Value::Array(responses) => responses.iter_mut().for_each(fix),
        response => fix(response),
    }
    answer
}

#[tokio::test]
async fn the_exchanges_that_need_no_method_go_as_the_specification_says_over_http() {
    let gate = Gate::open();
    let mut caller = gate.caller().await;
    for (sent, expected) in exchanges() {
        let reply = caller.post("/rpc", sent).await;
        match expected {
            Some(expected) => assert_eq!((reply.status, normalise(reply.json())), (200, expected), "{sent}"),
            None => assert_eq!((reply.status, reply.text().as_str()), (204, ""), "{sent}"),
        }
    }
}

#[tokio::test]
async fn the_exchanges_that_need_no_method_go_as_the_specification_says_over_a_socket() {
    let gate = Gate::open();
    let mut socket = Socket::open(&gate).await;
    for (sent, expected) in exchanges() {
        socket.send(sent).await;
        // A follow-up call reveals that the request got no response.
        let ping = r#"{"jsonrpc":"2.0","method":"health","id":"after"}"#;
        if expected.is_none() {
            socket.send(ping).await;
        }
        let Received::Text(answer) = socket.receive().await else { panic!("no answer to {sent}") };
        match expected {
            Some(expected) => assert_eq!(normalise(answer), expected, "{sent}"),
            None => assert_eq!(answer["id"], "after", "{sent}"),
        }
    }
}
