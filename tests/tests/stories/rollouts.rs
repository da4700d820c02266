//! A new version that is worse than the one before goes back by itself, and no caller notices.

use std::fs;

use lineside_tests::{TestCluster, eventually};
use serde_json::Value;

#[tokio::test]
async fn a_broken_version_under_load_fails_nobody_and_is_gone_from_three_machines() {
    let mut cluster = TestCluster::with_nodes(["press", "weld", "paint"]).await;
    let load = cluster.load(4, 4).await;
    load.answers(50).await;
    let model = cluster.models().join("add");
    fs::write(model.join("model.toml"), "rollout = \"10%, 50%, 100%\"\n").unwrap();
    let broken = concat!(env!("CARGO_MANIFEST_DIR"), "/../models/test/add-fails/1/model.onnx");
    fs::create_dir(model.join(".part")).unwrap();
    fs::copy(broken, model.join(".part/model.onnx")).unwrap();
    fs::rename(model.join(".part"), model.join("2")).unwrap();

    for name in ["press", "weld", "paint"] {
        let node = cluster.member(name).node();
        eventually(&format!("{name} serves the version before"), async || {
            let rows = cluster.seen_by(name).await?.members;
            let own = rows.into_iter().find(|row| row.node == node).and_then(|row| row.member);
            let models = own.ok_or("it says nothing of itself")?.models;
            let states: Vec<_> = models.iter().map(|own| (own.version.0, own.state.as_str())).collect();
            if states == [(1, "READY"), (2, "UNAVAILABLE")] { Ok(()) } else { Err(format!("{states:?}")) }
        })
        .await;
    }
    load.answers(50).await;
    load.end().await.assert_nothing_lost();
    let status = cluster.lineside("press", &["rollout", "status", "add", "-o", "json"]).await;
    let status: Value = serde_json::from_str(&status.stdout).unwrap();
    let states: Vec<_> = status.as_array().unwrap().iter().map(|node| &node["state"]).collect();
    assert_eq!(states, ["back"; 3], "{status}");
}
