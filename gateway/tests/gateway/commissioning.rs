//! Commissioning methods and routes: authorisation, and which calls reach the member.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lineside_certs::{AccessRole, ApiKeyOrder};
use lineside_gateway::{
    commissioning::{Call, CameraFailure, Commissioning, Engineer, Label, OfRecipe, StationChange},
    records::Record,
};
use lineside_wire::{ClientPolicy, Fault};
use serde_json::{Value, json};

use crate::{gate::Gate, keys::TestCa};

/// Every route, with a body that it accepts.
const ROUTES: [(&str, &str, &str); 4] = [
    ("POST", "/v1/cameras/test", r#"{"settings":{"camera":"http://camera/"}}"#),
    ("POST", "/v1/teaching/press/images?label=good&recipe=2&record=019b-ab12", "image"),
    ("GET", "/v1/teaching/press/images/1?recipe=2", ""),
    ("PUT", "/v1/teaching/backbone", "file"),
];

/// Every method, with params that it accepts.
pub(crate) fn calls() -> Vec<(&'static str, Value)> {
    let (station, change) = (json!({"station": "press"}), json!({"settings": {"name": "press"}}));
    vec![
        ("stations.settings", station.clone()),
        ("stations.check", change.clone()),
        ("stations.review", change.clone()),
        ("stations.history", station.clone()),
        ("stations.apply", change),
        ("stations.remove", json!({"station": "press", "revision": "1"})),
        ("cameras.list", json!({"member": "press"})),
        ("teaching.get", station.clone()),
        ("teaching.label", json!({"station": "press", "images": ["1"], "label": "bad"})),
        ("teaching.copy", json!({"station": "press", "from": 0, "recipe": 1})),
        ("teaching.report", json!({"model": "add"})),
        ("teaching.start", json!({"station": "press", "model": "add"})),
        ("teaching.cancel", station),
        ("teaching.publish", json!({"station": "press", "threshold": 0.5})),
    ]
}

/// A fake backend that accepts and counts all calls.
#[derive(Default)]
pub(crate) struct FakeCommissioning(AtomicUsize);

impl FakeCommissioning {
    /// Installs the backend, which the gateway serves until the result is dropped.
    pub(crate) fn at(gate: &Gate) -> Arc<Self> {
        let backend = Arc::<Self>::default();
        gate.services.set_commissioning(&backend);
        backend
    }

    fn give<T: Send + 'static>(&self, result: T) -> BoxFuture<'_, Result<T, Fault>> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Box::pin(async { Ok(result) })
    }
}

impl Commissioning for FakeCommissioning {
    fn call(&self, call: Call, _: Engineer) -> BoxFuture<'_, Result<Value, Fault>> {
        self.give(match call {
            Call::GetSettings(_) => {
                json!({"settings": null, "revision": null, "has_password": false, "has_certificate": false})
            }
            Call::Check(_) | Call::Apply(_) | Call::Remove(_) => {
                json!({"toml": "", "revision": null, "warnings": []})
            }
            Call::Review(_) => {
                json!({"running": null, "error": null, "changes": [], "recipes": [], "needs_accept": false, "blockers": []})
            }
            Call::History(_) => json!({"revisions": []}),
            Call::Report(_) => json!({"taught": null, "threshold": null}),
            Call::ListCameras(_) => json!({"cameras": []}),
            Call::GetTeaching(_) => json!({"images": [], "running": null, "error": null, "taught": null}),
            Call::Publish(_) => json!({"model": "add", "version": "2"}),
            Call::LabelImages(_) | Call::CopyImages(_) | Call::Teach(_) | Call::Cancel(_) => json!({}),
        })
    }

    fn test_camera(
        &self,
        change: StationChange,
        _: Engineer,
    ) -> BoxFuture<'_, Result<Result<Bytes, CameraFailure>, Fault>> {
        let failure = CameraFailure { code: "CAMERA_LOGIN".to_owned(), message: "wrong password".to_owned() };
        self.give(if change.password.is_some() {
            Err(failure)
        } else {
            Ok(Bytes::from_static(b"\xff\xd8\xff\xe0"))
        })
    }

    fn add_image(
        &self,
        _: OfRecipe,
        _: Label,
        _: Option<String>,
        _: Bytes,
    ) -> BoxFuture<'_, Result<String, Fault>> {
        self.give("1".to_owned())
    }

    fn heatmap(&self, _: Record, _: Bytes) -> BoxFuture<'_, Result<Value, Fault>> {
        self.give(json!({"width": 1, "height": 1, "png": "", "region": null, "version": "1"}))
    }

    fn image(&self, _: OfRecipe, _: String) -> BoxFuture<'_, Result<Option<Bytes>, Fault>> {
        self.give(Some(Bytes::from_static(b"\xff\xd8\xff\xe0")))
    }

    fn put_backbone(&self, _: Bytes) -> BoxFuture<'_, Result<(), Fault>> {
        self.give(())
    }
}

/// Sends every request with `key`, and returns how many succeeded.
async fn granted(gate: &Gate, key: Option<&str>) -> usize {
    let rpc =
        |(method, params)| json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).to_string();
    let methods = calls().into_iter().map(|call| ("POST", "/rpc", rpc(call)));
    let mut granted = 0;
    for (verb, path, body) in
        ROUTES.into_iter().map(|(verb, path, body)| (verb, path, body.to_owned())).chain(methods)
    {
        let key = key.map(|key| format!("X-Api-Key: {key}\r\n")).unwrap_or_default();
        let length = body.len();
        let mut caller = gate.caller().await;
        caller
            .write(format!(
                "{verb} {path} HTTP/1.1\r\nHost: x\r\n{key}Content-Length: {length}\r\n\r\n{body}"
            ))
            .await;
        let reply = caller.reply().await;
        granted += usize::from(reply.status < 300 && (path != "/rpc" || reply.json()["error"].is_null()));
    }
    granted
}

#[tokio::test]
async fn only_an_engineer_for_all_models_reaches_the_member() {
    let gate = Gate::open();
    let backend = FakeCommissioning::at(&gate);
    assert_eq!(granted(&gate, None).await, 0, "an open gateway's anonymous callers");

    let ca = TestCa::new();
    let key = |name, methods: Vec<String>, models: &str| {
        ca.key(&ApiKeyOrder {
            policy: ClientPolicy {
                methods: methods.into(),
                models: vec![models.to_owned()],
                ..TestCa::order(name).policy
            },
            ..TestCa::order(name)
        })
    };
    let denied = [
        key("wildcard", vec!["*".to_owned()], "*"),
        key("client", AccessRole::Client.methods(), "*"),
        key("operator", AccessRole::Operator.methods(), "*"),
        key("paint-shop", AccessRole::Engineer.methods(), "add*"),
    ];
    let engineer = key("engineer", AccessRole::Engineer.methods(), "*");
    ca.publish_keys(&gate);
    for key in &denied {
        assert_eq!(granted(&gate, Some(key)).await, 0);
    }
    assert_eq!(backend.0.load(Ordering::Relaxed), 0);

    let all = ROUTES.len() + calls().len();
    assert_eq!(granted(&gate, Some(&engineer)).await, all);
    assert_eq!(backend.0.load(Ordering::Relaxed), all);
}

#[tokio::test]
async fn a_camera_test_fails_with_its_code_and_never_repeats_the_password() {
    let gate = Gate::open();
    let _commissioning = FakeCommissioning::at(&gate);
    let login = gate.shared.auth.make_login().to_string();
    for (body, status, code) in [
        (r#"{"settings":{},"password":"hunter2"}"#, 502, "camera_login"),
        (r#"{"settings":"hunter2"}"#, 400, "must be JSON"),
    ] {
        let reply = gate.caller().await.post_with("/v1/cameras/test", &[("X-Api-Key", &login)], body).await;
        assert_eq!(reply.status, status);
        assert!(reply.text().contains(code) && !reply.text().contains("hunter2"), "{}", reply.text());
    }
}
