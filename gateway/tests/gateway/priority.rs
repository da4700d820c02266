//! Which calls a gateway marks with line priority.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use lineside_gateway::{GatewayConfig, GatewayRpc, Services, Shared};
use lineside_mesh::Outbound;
use lineside_testing::eventually;
use lineside_wire::{Parameters, Role};
use serde_json::json;
use tokio::time::Instant;

use crate::{
    gate::{Gate, config},
    line::Line,
    mesh::{TestCluster, infer},
};

const ECHO: &str = "/v2/models/echo/infer";
const SLOW: &str = "/v2/models/slow/infer";
const REQUEST: &str = r#"{"inputs":[]}"#;

fn was_marked(line: &Line) -> bool {
    line.last_call().0.context.is_line()
}

#[tokio::test]
async fn the_call_of_a_station_is_marked_but_not_that_for_a_heat_map() {
    let line = Arc::new(Line::default());
    line.has_tasks.store(true, Ordering::SeqCst);
    let gateway = GatewayRpc::new(line.clone(), Services::new(Shared::new(config())));
    let (image, deadline) =
        (Bytes::from_static(b"\xff\xd8\xff\xe0 made up"), Instant::now() + Duration::from_secs(60));
    for station in [Some("press-1"), None] {
        let call = gateway.inspect(station, ("surface", None), image.clone(), Parameters::new(), deadline);
        drop(Box::pin(call).await);
        assert_eq!(was_marked(&line), station.is_some());
    }
}

#[tokio::test]
async fn no_parameter_or_header_marks_a_call() {
    let gate = Gate::open();
    let mut caller = gate.caller().await;
    let parameters = json!({"affinity": "\0line", "line": true, "priority": 1});
    let headers = [("X-Lineside-Affinity", "line")];
    let request = json!({"inputs": [], "parameters": parameters});
    assert_eq!(caller.post_with(ECHO, &headers, request.to_string()).await.status, 200);
    assert!(!was_marked(&gate.line));

    let params = json!({"model": "echo", "inputs": [], "parameters": parameters});
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "infer", "params": params});
    let reply = caller.post_with("/rpc", &headers, call.to_string()).await.json();
    assert!(reply["result"].is_object() && !was_marked(&gate.line), "{reply}");

    // An HTTP header cannot contain the mark's zero byte.
    assert!(http::HeaderValue::from_str("\0line").is_err());
}

#[tokio::test]
async fn a_mark_that_comes_over_quic_is_dropped() {
    for role in [Role::Client, Role::Admin] {
        let cluster = TestCluster::with(config(), role);
        let Outbound { method, mut context, params, payload } = infer("echo", &[]);
        context.mark = Some(lineside_wire::CallMark::Line);
        cluster
            .call(Outbound {
                method,
                context,
                params: lineside_wire::InferParams { line: true, ..params },
                payload,
            })
            .await
            .unwrap();
        assert!(!was_marked(&cluster.line), "{role}");
    }
}

#[tokio::test]
async fn a_model_of_line_models_is_marked_and_enters_a_full_gateway() {
    let gate =
        Gate::with(GatewayConfig { in_flight_max: 1, line_models: vec!["echo".to_owned()], ..config() });
    let (mut first, mut second) = (gate.caller().await, gate.caller().await);
    first.send(SLOW, &[], REQUEST).await;
    eventually("the gateway is full", async || gate.line.waiting.load(Ordering::SeqCst) == 1).await;
    assert!(!was_marked(&gate.line));

    // More requests than the reserve has permits, which shows that each one is released.
    for _ in 0..20 {
        assert_eq!(second.post(ECHO, REQUEST).await.status, 200);
    }
    assert!(was_marked(&gate.line));
    assert!(second.post(SLOW, REQUEST).await.error(503).contains("in_flight_max"));
    gate.line.go.add_permits(1);
    assert_eq!(first.reply().await.status, 200);
}
