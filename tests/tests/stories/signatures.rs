//! Machines that serve only what the authority has signed.

use lineside_tests::{Plan, TestCluster, eventually};
use lineside_wire::{ModelInfo, ModelState};

/// Waits until a machine says of itself that a model is so.
async fn until(cluster: &TestCluster, name: &str, what: &str, is_so: impl Fn(&ModelInfo) -> bool) {
    let node = cluster.member(name).node();
    eventually(&format!("add on {name} {what}"), async || {
        let rows = cluster.seen_by(name).await?.members;
        let own = rows.into_iter().find(|row| row.node == node).and_then(|row| row.member);
        let models = own.ok_or("it says nothing of itself")?.models;
        if models.iter().any(&is_so) { Ok(()) } else { Err(format!("{models:?}")) }
    })
    .await;
}

fn is_unsigned(model: &ModelInfo) -> bool {
    let reason = model.reason.as_deref().unwrap_or_default();
    model.state == ModelState::Unavailable && reason.contains("has not signed add")
}

fn serves(model: &ModelInfo) -> bool {
    model.state == ModelState::Ready
}

#[tokio::test]
async fn a_machine_that_was_off_while_the_key_changed_serves_what_is_signed_with_the_new_one() {
    let mut cluster = TestCluster::founded(&["add"], Plan::up("office")).await;
    cluster.join_all("office", [Plan::up("weld").set("node.signed_only", true)]).await;
    until(&cluster, "weld", "is refused", is_unsigned).await;
    let model = cluster.models().join("add/1/model.onnx");
    // Its name is that of the folder.
    let sign = ["models", "sign", &model.display().to_string()];
    let signed = cluster.lineside("office", &sign).await;
    assert_eq!(signed.code, Some(0), "{signed:?}");
    until(&cluster, "weld", "serves", serves).await;

    cluster.member_mut("weld").kill();
    let started = cluster.lineside("office", &["certs", "rotate-ca", "start"]).await;
    assert_eq!(started.code, Some(0), "{}", started.stderr);
    let signed = cluster.lineside("office", &sign).await;
    assert_eq!(signed.code, Some(0), "{signed:?}");
    // Nobody is there to tell weld of the new key.
    cluster.member_mut("office").kill();
    cluster.restart("weld").await;
    until(&cluster, "weld", "is refused", is_unsigned).await;
    cluster.restart("office").await;
    until(&cluster, "weld", "serves", serves).await;
}
