//! Machines that serve only what the authority has signed.

use lineside_tests::{Floor, PATIENCE, Plan, eventually};
use lineside_wire::{ModelInfo, ModelState};

/// Waits until a machine says of itself that a model is so.
async fn until(floor: &Floor, name: &str, what: &str, is_so: impl Fn(&ModelInfo) -> bool) {
    let node = floor.member(name).node();
    eventually(&format!("add on {name} {what}"), PATIENCE, async || {
        let rows = floor.seen_by(name).await?.members;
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
    let mut floor = Floor::founded(&["add"], Plan::up("office")).await;
    floor.join_all("office", [Plan::up("weld").set("node.signed_only", true)]).await;
    until(&floor, "weld", "is refused", is_unsigned).await;
    let model = floor.models().join("add/1/model.onnx");
    // Its name is that of the folder.
    let sign = ["models", "sign", &model.display().to_string()];
    let signed = floor.lineside("office", &sign).await;
    assert_eq!(signed.code, Some(0), "{signed:?}");
    until(&floor, "weld", "serves", serves).await;

    floor.member_mut("weld").kill();
    let started = floor.lineside("office", &["certs", "rotate-ca", "start"]).await;
    assert_eq!(started.code, Some(0), "{}", started.stderr);
    let signed = floor.lineside("office", &sign).await;
    assert_eq!(signed.code, Some(0), "{signed:?}");
    // Nobody is there to tell weld of the new key.
    floor.member_mut("office").kill();
    floor.restart("weld").await;
    until(&floor, "weld", "is refused", is_unsigned).await;
    floor.restart("office").await;
    until(&floor, "weld", "serves", serves).await;
}
