//! Station permissions and redaction, and the failures of a trigger.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lineside_certs::ApiKeyOrder;
use lineside_gateway::stations::{
    ActiveMember, ImageHead, ImageParams, StationBackend, StationList, SwitchParams, TriggerParams,
    unknown_station,
};
use lineside_wire::{ClientPolicy, Fault, FaultCode, NotReady};
use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{gate::Gate, keys::TestCa};

/// The address of the camera and the PLC.
const ADDRESS: &str = "10.0.0.9";

/// One station, `press`, with the model `add`. A trigger whose part number is a fault's name fails with that fault.
pub(crate) struct Press;

impl Press {
    /// Installs the backend, which the gateway serves until the result is dropped.
    pub(crate) fn at(gate: &Gate) -> Arc<Self> {
        let press = Arc::new(Self);
        gate.services.set_stations(&press);
        press
    }

    fn result(part: Option<&str>) -> Value {
        let error = json!({"code": 1, "name": "camera_down", "message": ADDRESS});
        json!({"station": "press", "number": 1, "part": part, "result": "error", "error": error})
    }
}

impl StationBackend for Press {
    fn list(&self, _deadline: Instant) -> BoxFuture<'_, StationList> {
        let station = json!({
            "name": "press", "member": "edge", "model": "add", "running": true, "trigger": "call",
            "last": Self::result(None), "camera": {"source": ADDRESS}, "plc": {"address": ADDRESS}, "problems": [ADDRESS],
            "standby": {"member": "weld", "ready": false, "reason": format!("it cannot inspect: {ADDRESS}")},
            "warnings": [format!("its standby weld is not ready, since it cannot inspect: {ADDRESS}")],
            "switches": [{"time_ms": 1, "from": "weld", "to": "edge", "cause": format!("weld could not inspect: {ADDRESS}")}],
        });
        Box::pin(
            async move { serde_json::from_value(json!({"stations": [station], "unreachable": []})).unwrap() },
        )
    }

    fn trigger<'a>(
        &'a self,
        TriggerParams { station, part, .. }: TriggerParams,
        in_scope: &'a (dyn Fn(&str) -> bool + Sync),
    ) -> BoxFuture<'a, Result<Value, Fault>> {
        let part = part.map(String::from);
        let outcome = match FaultCode::ALL.iter().find(|code| part.as_deref() == Some(code.name())) {
            _ if station != "press" || !in_scope("add") => Err(unknown_station(&station)),
            Some(code) => Err(Fault::new(*code, "made up").retry_after_ms(5)),
            None => Ok(Self::result(part.as_deref())),
        };
        Box::pin(async { outcome })
    }

    fn image<'a>(
        &'a self,
        ImageParams { station, after }: ImageParams,
        in_scope: &'a (dyn Fn(&str) -> bool + Sync),
    ) -> BoxFuture<'a, Result<Option<(ImageHead, Bytes)>, Fault>> {
        let head = ImageHead { number: 7, age_ms: 2500 };
        let image = (after != Some(7)).then(|| (head, Bytes::from_static(b"pixels")));
        let outcome =
            if station == "press" && in_scope("add") { Ok(image) } else { Err(unknown_station(&station)) };
        Box::pin(async { outcome })
    }

    fn switch<'a>(
        &'a self,
        SwitchParams { station, to, .. }: SwitchParams,
        in_scope: &'a (dyn Fn(&str) -> bool + Sync),
    ) -> BoxFuture<'a, Result<ActiveMember, Fault>> {
        let outcome = match to.as_deref() {
            _ if station != "press" || !in_scope("add") => Err(unknown_station(&station)),
            Some("edge") => {
                Err(Fault::new(FaultCode::InvalidRequest, format!("it cannot inspect: {ADDRESS}")))
            }
            _ => Ok(ActiveMember { station, member: "weld".to_owned() }),
        };
        Box::pin(async { outcome })
    }

    fn virtual_ip_check(&self) -> Option<Result<(), NotReady>> {
        None
    }

    fn register_metrics(&self, _registry: &mut Registry) {}
}

async fn call(gate: &Gate, headers: &[(&str, &str)], method: &str, params: Value) -> Value {
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
    gate.caller().await.post_with("/rpc", headers, call.to_string()).await.json()
}

#[tokio::test]
async fn a_key_needs_the_model_for_a_station_and_the_cluster_for_its_addresses() {
    let (gate, ca) = (Gate::open(), TestCa::new());
    let _press = Press::at(&gate);
    for (model, method, sees_station, sees_address) in [
        ("add", "cluster.members", true, true),
        ("add", "models.list", true, false),
        ("echo", "cluster.members", false, false),
    ] {
        let methods = ["infer", "models.statistics", method].map(str::to_owned).to_vec();
        let order = ApiKeyOrder {
            policy: ClientPolicy {
                models: vec![model.to_owned()],
                methods: methods.into(),
                ..TestCa::order(&format!("{model}-{method}")).policy
            },
            ..TestCa::order(&format!("{model}-{method}"))
        };
        let key = ca.key(&order);
        ca.publish_keys(&gate);
        let headers = [("X-Api-Key", key.as_str())];
        let list = call(&gate, &headers, "stations.list", json!({})).await;
        let by_rpc = call(&gate, &headers, "stations.trigger", json!({"station": "press"})).await;
        let by_route = gate.caller().await.post_with("/v1/stations/press/trigger", &headers, "").await;
        assert_eq!(by_route.status, if sees_station { 200 } else { 404 });
        for text in [list.to_string(), by_rpc.to_string(), by_route.text()] {
            assert_eq!(
                (text.contains("camera_down"), text.contains(ADDRESS)),
                (sees_station, sees_address),
                "{text}"
            );
        }
    }
}

#[tokio::test]
async fn an_operator_switches_and_only_an_engineer_forces() {
    let (gate, ca) = (Gate::open(), TestCa::new());
    let _press = Press::at(&gate);
    for (number, (model, methods, body, status)) in [
        ("*", "infer", "", 403),
        ("echo", "member.cordon", "", 404),
        ("add", "member.cordon", "", 200),
        ("add", "member.cordon", r#"{"to":"edge"}"#, 409),
        ("*", "member.cordon", r#"{"force":true}"#, 403),
        ("*", "member.cordon stations.manage", r#"{"force":true}"#, 200),
    ]
    .into_iter()
    .enumerate()
    {
        let (models, methods) =
            (vec![model.to_owned()], methods.split(' ').map(str::to_owned).collect::<Vec<_>>().into());
        let key = ca.key(&ApiKeyOrder {
            policy: ClientPolicy { models, methods, ..TestCa::order(&format!("key-{number}")).policy },
            ..TestCa::order(&format!("key-{number}"))
        });
        ca.publish_keys(&gate);
        let headers = [("X-Api-Key", key.as_str())];
        let reply = gate.caller().await.post_with("/v1/stations/press/switch", &headers, body).await;
        assert_eq!((reply.status, reply.text().contains(ADDRESS)), (status, false), "{number}");
    }
}

#[tokio::test]
async fn a_failed_trigger_never_invites_a_retry() {
    let gate = Gate::open();
    let _press = Press::at(&gate);
    for (part, status) in [("BUSY", 409), ("LOST", 502), ("UNREACHABLE", 503)] {
        let reply =
            gate.caller().await.post("/v1/stations/press/trigger", json!({"part": part}).to_string()).await;
        assert_eq!((reply.status, reply.header("retry-after")), (status, None), "{part}");
        assert_eq!(reply.json()["retryable"], false, "{part}");
        let response = call(&gate, &[], "stations.trigger", json!({"station": "press", "part": part})).await;
        assert_eq!(response["error"]["data"]["retryable"], false, "{response}");
    }
}

#[tokio::test]
async fn a_part_is_a_number_or_a_text_and_any_other_body_is_rejected() {
    let gate = Gate::open();
    let _press = Press::at(&gate);
    let trigger =
        async |body: &str| gate.caller().await.post("/v1/stations/press/trigger", body.to_owned()).await;
    for body in [r#"{"part":7}"#, r#"{"part":"7"}"#] {
        assert_eq!(trigger(body).await.json()["part"], "7");
    }
    for body in [r#"{"part":-1}"#, r#"{"prat":7}"#, "7"] {
        assert_eq!(trigger(body).await.status, 400, "{body}");
    }
}

#[tokio::test]
async fn a_part_number_comes_from_the_body_the_query_or_else_the_header() {
    let gate = Gate::open();
    let _press = Press::at(&gate);
    for (query, header, body, expected) in [
        ("?part=SN%2F1", "h", "", Some("SN/1")),
        ("?part=7", "h", r#"{"part":7}"#, Some("7")),
        ("", "h", r#"{"part":7}"#, Some("7")),
        ("", "h", "{}", Some("h")),
        ("?part=8", "h", r#"{"part":7}"#, None),
        ("?part=7&part=8", "h", "", None),
        ("?part=", "h", "", None),
        ("", "", "", None),
        ("", "h", "part=7", None),
    ] {
        let (path, headers) = (format!("/v1/stations/press/trigger{query}"), [("X-Lineside-Part", header)]);
        let reply = gate.caller().await.post_with(&path, &headers, body.to_owned()).await;
        assert_eq!(reply.status, if expected.is_some() { 200 } else { 400 }, "{query} {header} {body}");
        assert_eq!(reply.json()["part"].as_str(), expected);

        let mut params: Value = match body {
            "" => json!({}),
            // A form has no counterpart in JSON-RPC.
            "part=7" => continue,
            json => serde_json::from_str(json).unwrap(),
        };
        params["station"] = "press".into();
        let call = json!({"jsonrpc": "2.0", "id": 1, "method": "stations.trigger", "params": params});
        let reply =
            gate.caller().await.post_with(&format!("/rpc{query}"), &headers, call.to_string()).await.json();
        assert_eq!(reply["result"]["part"].as_str(), expected, "{query} {header} {body}");
        assert_eq!(reply["error"].is_null(), expected.is_some(), "{reply}");
    }
}

#[tokio::test]
async fn the_live_image_needs_the_right_to_the_stations_records() {
    let (gate, ca) = (Gate::open(), TestCa::new());
    let _press = Press::at(&gate);
    let get = async |model: &str, method: &str, query: &str| {
        let (models, methods) = (vec![model.to_owned()], vec![method.to_owned()]);
        let key = ca.key(&ApiKeyOrder {
            policy: ClientPolicy {
                models,
                methods: methods.into(),
                ..TestCa::order(&format!("{model}{}{}", method.len(), query.len())).policy
            },
            ..TestCa::order(&format!("{model}{}{}", method.len(), query.len()))
        });
        ca.publish_keys(&gate);
        let mut caller = gate.caller().await;
        caller
            .write(format!(
                "GET /v1/stations/press/image{query} HTTP/1.1\r\nHost: line\r\nX-Api-Key: {key}\r\n\r\n"
            ))
            .await;
        caller.reply().await
    };
    let image = get("add", "records", "").await;
    let headers = ["content-type", "x-lineside-frame", "x-lineside-age"]
        .map(|name| image.header(name).unwrap().to_owned());
    assert_eq!(
        (image.text().as_str(), headers),
        ("pixels", ["application/octet-stream", "7", "2"].map(str::to_owned))
    );
    for (model, method, query, status) in [
        ("add", "records", "?after=7", 204),
        ("add", "records", "?x", 400),
        ("echo", "records", "", 404),
        ("add", "*", "", 403),
    ] {
        assert_eq!(get(model, method, query).await.status, status, "{model} {method} {query}");
    }
    assert_eq!(gate.caller().await.get("/v1/stations/press/image").await.status, 403);
}
