//! Pipelines of images, on the real ONNX Runtime.

use lineside_testing::eventually;
use lineside_wire::{ModelState, Task, task_kind};
use serde_json::json;
use tempfile::TempDir;

use super::{LAMP, lamp, png, prediction, put, reason, refused, start_node};
use crate::{
    Opening, Outlook, examine_one,
    tests::{onnx::library, test_node::Request},
};

const PANEL: &str = r#"[[steps]]
name = "lamps"
model = "lamp"
regions = { left = [0, 0, 8, 8], right = [8, 0, 16, 8] }

[verdict]
require = [{ step = "lamps", labels = ["red"], count = 0 }]
"#;

fn panel() -> TempDir {
    let home = lamp(LAMP);
    put(&home, "panel/model.toml", PANEL.as_bytes());
    home
}

fn put_known_answer(home: &TempDir, verdict: &str) {
    let known = json!({
        "inputs": [{"name": "image", "file": "green.png"}],
        "outputs": [{"name": "prediction", "data": {"verdict": verdict}}],
    });
    put(home, "panel/golden/green.png", &png(16, 8, [0, 255, 0]));
    put(home, "panel/golden/green.json", known.to_string().as_bytes());
}

#[tokio::test]
async fn it_gives_a_verdict_until_a_label_of_its_rules_is_gone() {
    let home = panel();
    let fixture = start_node(home.path()).await;
    let info = fixture.state("panel", 1);
    assert_eq!(info.tasks, [Task::Predict], "{info:?}");
    assert_eq!(info.engine.unwrap().tasks[0].kind, task_kind::PIPELINE);
    let send = async |file: &[u8]| fixture.send(Request::of("panel").image(file)).await;
    assert_eq!(prediction(&send(&png(16, 8, [0, 255, 0])).await.unwrap())["verdict"], "OK");
    assert_eq!(prediction(&send(&png(16, 8, [255, 0, 0])).await.unwrap())["verdict"], "NOK");
    refused(&send(b"no image").await.unwrap_err(), "image");

    put(&home, "lamp/model.toml", LAMP.replace("red\"", "amber\"").as_bytes());
    fixture.load("lamp").await.unwrap();
    let reason = reason(&fixture, "panel");
    assert!(reason.starts_with("panel/model.toml line 7") && reason.contains("red"), "{reason}");
}

#[tokio::test]
async fn a_canary_without_a_label_of_its_rules_is_rolled_back() {
    let home = panel();
    let fixture = start_node(home.path()).await;
    let graph = std::fs::read(home.path().join("lamp/1/model.onnx")).unwrap();
    put(&home, "lamp/2/model.onnx", &graph);
    let settings = format!("rollout = \"50% 1h, 100%\"\n{}", LAMP.replace("red\"", "amber\""));
    put(&home, "lamp/2/model.toml", settings.as_bytes());
    fixture.load("lamp").await.unwrap();
    let reason = || fixture.node.models().into_iter().find(|info| info.version.0 == 2)?.reason;
    let is_named = async || reason().is_some_and(|reason| reason.contains("does not fit the pipeline panel"));
    eventually("the rollback", is_named).await;
    assert_eq!(fixture.state("panel", 1).state, ModelState::Ready);
}

#[tokio::test]
async fn canary_of_a_pipeline_or_of_its_step_is_rolled_back_for_its_nok_share() {
    let limit = "rollout = \"50% 1h\"\nrollout_nok_difference = \"5%\"\n";
    let judging = |ok: &str| {
        format!("{}[predict.verdict]\nok = [\"{ok}\"]\n", LAMP.split("[predict.verdict]").next().unwrap())
    };
    for (model, settings) in [("panel", PANEL.replace("red", "green")), ("lamp", judging("red"))] {
        let home = panel();
        put(&home, "lamp/model.toml", judging("green").as_bytes());
        let fixture = start_node(home.path()).await;
        if model == "lamp" {
            put(&home, "lamp/2/model.onnx", &std::fs::read(home.path().join("lamp/1/model.onnx")).unwrap());
        } else {
            put(&home, "panel/1/model.toml", PANEL.as_bytes());
        }
        put(&home, &format!("{model}/2/model.toml"), format!("{limit}{settings}").as_bytes());
        fixture.load(model).await.unwrap();
        for _ in 0..50 {
            fixture.send(Request::of("panel").image(&png(16, 8, [0, 255, 0]))).await.unwrap();
        }
        let reason = || fixture.node.models().into_iter().find(|info| info.version.0 == 2)?.reason;
        let is_named =
            async || reason().is_some_and(|reason| reason.contains("parts are NOK, against 0.0 % of"));
        eventually(&format!("the rollback of {model}"), is_named).await;
    }
}

#[tokio::test]
async fn known_answers_decide_on_a_node_and_in_a_check() {
    let home = panel();
    let opening = Opening { library: library(), trial: None };
    let check =
        |opening| examine_one(home.path(), "panel", opening).unwrap().models.remove(0).versions.remove(0);
    put_known_answer(&home, "NOK");
    let fixture = start_node(home.path()).await;
    let wrong = r#"golden/green.json: the output "prediction" has "OK" at /verdict, and should have "NOK""#;
    assert_eq!(reason(&fixture, "panel"), wrong);
    assert_eq!(check(Some(&opening)).reason.as_deref(), Some(wrong));
    put_known_answer(&home, "OK");
    fixture.load("panel").await.unwrap();
    assert_eq!(check(Some(&opening)).outlook, Outlook::Ready);

    std::fs::remove_dir_all(home.path().join("lamp")).unwrap();
    let reason = check(None).reason.unwrap();
    assert!(reason.starts_with("panel/model.toml line 3: step \"lamps\" needs the model lamp"), "{reason}");
}
