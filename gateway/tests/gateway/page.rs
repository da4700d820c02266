//! The web UI's feed and methods, depending on the caller's permissions.

use lineside_certs::ApiKeyOrder;
use lineside_gateway::{GatewayConfig, Order};
use lineside_testing::{PATIENCE, eventually};
use lineside_wire::ClientPolicy;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    time::timeout,
};

use crate::{
    gate::{Gate, config},
    keys::TestCa,
    line::PRESS,
    socket::{Received, Socket},
    tasks,
};

const ADD: &str = r#"{"inputs":[{"name":"a","datatype":"FP32","shape":[1],"data":[1]},
    {"name":"b","datatype":"FP32","shape":[1],"data":[2]}]}"#;

/// Returns the next update that contains this section.
async fn update_with(socket: &mut Socket, part: &str) -> Value {
    loop {
        let Received::Text(update) = socket.receive().await else { panic!("no news") };
        let result = &update["params"]["result"];
        if result[part].is_null() {
            continue;
        }
        return result.clone();
    }
}

#[tokio::test]
async fn a_page_sees_the_cluster_and_what_its_models_do() {
    let gate = Gate::open();
    let mut socket = Socket::open(&gate).await;
    socket.call("gateway.watch", &json!({})).await;
    let first = update_with(&mut socket, "members").await;
    assert_eq!(first["members"]["members"][0]["name"], "press");
    assert!(first["models"].as_array().unwrap().iter().any(|model| model["name"] == "add"));
    assert_eq!(first["may"], json!([]), "without a key a page changes nothing");

    assert_eq!(gate.caller().await.post("/v2/models/add/infer", ADD).await.status, 200);
    loop {
        let activity = update_with(&mut socket, "activity").await["activity"]["models"].clone();
        if activity[0]["calls_now"] == 1 {
            assert_eq!((&activity[0]["name"], &activity[0]["calls"][59]), (&json!("add"), &json!(1)));
            break;
        }
    }
}

#[tokio::test]
async fn a_key_in_a_websockets_protocol_is_a_key() {
    let gate = Gate::with(GatewayConfig { keys: lineside_gateway::KeysMode::Required, ..config() });
    let ca = TestCa::new();
    let methods = vec!["models.*".to_owned(), "member.cordon".to_owned()];
    let key = ca.key(&ApiKeyOrder {
        policy: ClientPolicy {
            methods: methods.into(),
            models: vec!["ec*".to_owned()],
            ..TestCa::order("panel").policy
        },
        ..TestCa::order("panel")
    });
    ca.publish_keys(&gate);
    let mut socket = Socket::open_as_page(&gate, &key).await;
    socket.call("gateway.watch", &json!({})).await;
    let update = update_with(&mut socket, "models").await;
    assert_eq!(update["may"], json!(["models.load", "models.unload", "member.cordon", "member.undrain"]));
    assert!(update["members"].is_null(), "that is not for this key");
    let names: Vec<_> = update["models"].as_array().unwrap().iter().map(|model| &model["name"]).collect();
    assert_eq!(names, ["echo"]);
}

#[tokio::test]
async fn orders_need_a_key_that_names_them() {
    let gate = Gate::open();
    let ca = TestCa::new();
    let all = ca.key(&ApiKeyOrder {
        policy: ClientPolicy { methods: vec!["*".to_owned()].into(), ..TestCa::order("all").policy },
        ..TestCa::order("all")
    });
    let drainer = ca.key(&ApiKeyOrder {
        policy: ClientPolicy {
            methods: vec!["member.drain".to_owned()].into(),
            ..TestCa::order("operator").policy
        },
        ..TestCa::order("operator")
    });
    ca.publish_keys(&gate);
    let mut caller = gate.caller().await;
    let call = |method: &str| {
        json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": {"node": PRESS}}).to_string()
    };
    for key in [None, Some(&all)] {
        let header: Vec<_> = key.iter().map(|key| ("X-Api-Key", key.as_str())).collect();
        for method in ["member.cordon", "member.drain", "tokens.create"] {
            let rejected = caller.post_with("/rpc", &header, call(method)).await.json()["error"].clone();
            assert_eq!(rejected["data"]["name"], "PERMISSION_DENIED", "{method}: {rejected}");
            assert!(rejected["message"].as_str().unwrap().contains(method), "{rejected}");
        }
    }
    assert!(gate.line.orders.lock().unwrap().is_empty());
    let header = [("X-Api-Key", drainer.as_str())];
    let done = caller.post_with("/rpc", &header, call("member.drain")).await.json();
    assert_eq!(done["result"], json!({}), "{done}");
    let (order, member, by) = gate.line.orders.lock().unwrap()[0].clone();
    assert!((order, member) == (Order::Drain, PRESS) && by.starts_with("API key operator"), "{by}");
}

#[tokio::test]
async fn the_login_works_from_this_machine_alone() {
    let gate = Gate::open();
    let login = gate.shared.auth.make_login().to_string();
    let mut caller = gate.caller().await;
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "tokens.create", "params": {}}).to_string();
    let key = ("X-Api-Key", login.as_str());
    let made = caller.post_with("/rpc", &[key], &call).await.json();
    assert_eq!(made["result"]["line"], "lineside up --join node", "{made}");
    // A local proxy that forwards for another machine.
    let proxied = caller.post_with("/rpc", &[key, ("X-Forwarded-For", "10.0.0.7")], &call).await;
    assert_eq!(proxied.status, 401, "{}", proxied.text());
}

#[tokio::test]
async fn what_others_sent_is_seen_with_the_right_alone() {
    let gate = tasks::gate_with(GatewayConfig { recent: 2, ..config() });
    let mut caller = gate.caller().await;
    let picture = b"\xff\xd8\xff\xe0 made up";
    for id in ["part-1", "part-2", "part-3"] {
        let named = [("X-Request-Id", id)];
        assert_eq!(caller.post_with("/v2/models/surface/predict", &named, picture).await.status, 200);
    }
    assert_eq!(caller.post("/v2/models/add/infer", "{}").await.status, 400);
    let login = gate.shared.auth.make_login().to_string();
    let call = |method: &str, id: &str| {
        json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": {"id": id}}).to_string()
    };
    let own = [("X-Api-Key", login.as_str())];
    let list = caller.post_with("/rpc", &own, call("requests.list", "")).await.json()["result"].clone();
    let kept: Vec<_> =
        list["requests"].as_array().unwrap().iter().map(|one| (&one["id"], &one["kept"])).collect();
    assert_eq!(json!(kept), json!([["part-3", true], ["part-2", true], ["part-1", false]]));
    assert_eq!(
        (&list["requests"][0]["model"], &list["errors"][0]["model"]),
        (&json!("surface"), &json!("add"))
    );
    assert!(list["errors"][0]["message"].is_string());
    let found = caller.post_with("/rpc", &own, call("requests.get", "part-3")).await.json();
    assert_eq!(found["result"]["path"], "/v2/models/surface/predict", "{found}");

    let list = caller.post("/rpc", call("requests.list", "")).await.json()["result"].clone();
    assert!(list["errors"][0]["code"].is_string() && list["errors"][0]["message"].is_null());
    let rejected = caller.post("/rpc", call("requests.get", "part-3")).await.json();
    assert_eq!(rejected["error"]["data"]["name"], "PERMISSION_DENIED");
}

fn infer(id: &str) -> String {
    let params: Value = serde_json::from_str(ADD).unwrap();
    let params = json!({"model": "add", "inputs": params["inputs"]});
    json!({"jsonrpc": "2.0", "id": id, "method": "infer", "params": params}).to_string()
}

#[tokio::test]
async fn inferences_of_a_socket_and_of_a_batch_are_among_the_last_requests() {
    let gate = Gate::open();
    let mut socket = Socket::open(&gate).await;
    socket.call("gateway.watch", &json!({})).await;
    assert!(update_with(&mut socket, "members").await["requests"].is_null(), "there were none");
    socket.send(infer("part-1")).await;
    let update = update_with(&mut socket, "requests").await["requests"].clone();
    let mut caller = gate.caller().await;
    let batch = format!("[{},{}]", infer("part-2"), infer("part-3"));
    assert_eq!(caller.post_with("/rpc", &[("X-Request-Id", "shift")], batch).await.status, 200);

    let list = json!({"jsonrpc": "2.0", "id": 1, "method": "requests.list", "params": {"after": update}});
    let later = caller.post("/rpc", list.to_string()).await.json()["result"]["requests"].clone();
    let mut listed: Vec<_> =
        later.as_array().unwrap().iter().map(|one| (&one["id"], &one["route"])).collect();
    listed.sort_by_key(|(id, _)| id.to_string());
    assert_eq!(
        json!(listed),
        json!([["shift/part-2", "rpc"], ["shift/part-3", "rpc"]]),
        "and not part-1 again"
    );
    let all = json!({"jsonrpc": "2.0", "id": 1, "method": "requests.list"});
    let all = caller.post("/rpc", all.to_string()).await.json()["result"]["requests"].clone();
    let first = all.as_array().unwrap().last().unwrap().clone();
    assert!(first["id"].as_str().unwrap().ends_with("/part-1"), "{first}");
    assert_eq!((&first["route"], &first["model"]), (&json!("rpc_socket"), &json!("add")));
    assert_eq!(first["node"], PRESS.to_string());
}

#[tokio::test]
async fn a_collector_is_told_of_each_hop() {
    let collector = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let traces = Some(format!("http://{}", collector.local_addr().unwrap()));
    let gate = Gate::with(GatewayConfig { traces, ..config() });
    let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
    let parent = format!("00-{trace}-00f067aa0ba902b7-01");
    let sent = gate.caller().await.post_with("/v2/models/add/infer", &[("traceparent", &parent)], ADD).await;
    assert_eq!(sent.status, 200);
    let (call, _) = gate.line.last_call();
    let passed_on = call.context.traceparent.unwrap();
    assert!(passed_on.contains(trace) && passed_on != parent, "{passed_on}");

    let (mut stream, _) = timeout(PATIENCE, collector.accept()).await.expect("spans come").unwrap();
    let mut request = Vec::new();
    let has = |request: &[u8], part: &[u8]| request.windows(part.len()).any(|window| window == part);
    let span = u64::from_str_radix(passed_on.split('-').nth(2).unwrap(), 16).unwrap().to_be_bytes();
    // The last span exported is that of the request itself.
    while !(has(&request, b"request") && has(&request, b"lineside.request_id") && has(&request, &span)) {
        let read = timeout(PATIENCE, stream.read_buf(&mut request)).await.expect("all of it comes").unwrap();
        assert!(read > 0, "{}", String::from_utf8_lossy(&request));
    }
    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
    assert!(request.starts_with(b"POST /v1/traces HTTP/1.1\r\n"));
    assert!(has(&request, &u128::from_str_radix(trace, 16).unwrap().to_be_bytes()));
}

#[tokio::test]
async fn pages_that_are_gone_cost_nothing() {
    let gate = Gate::open();
    for _ in 0..3 {
        let mut socket = Socket::open(&gate).await;
        socket.call("gateway.watch", &json!({})).await;
        update_with(&mut socket, "members").await;
    }
    eventually("no page is open", async || gate.metric("lineside_websockets").await == 0.0).await;
}
