//! Images, texts, classes and statistics, on the real ONNX Runtime.

mod images;
mod pipelines;
mod reports;
mod texts;

use std::{fs, path::Path};

use image::{ExtendedColorType, ImageEncoder as _, codecs::png::PngEncoder};
use lineside_testing::PATIENCE;
use lineside_wire::{
    Datatype, Executed, Fault, FaultCode, ModelState, ModelVersion, Spent, Task, VersionPolicy,
};
use serde_json::Value;
use tempfile::TempDir;

use super::{
    graph::{FLOAT, INT64, Network, Type, one_node},
    onnx::library,
    test_node::{Request, Response, TestNode, config},
    workshop::Workshop,
};
use crate::{Node, NodeConfig};

async fn start_node(models: &Path) -> TestNode {
    let config = NodeConfig { library: library(), ..config(models, 2, 64) };
    let fixture = TestNode::around(|id| Node::start(config, id).unwrap());
    fixture.ready().await;
    fixture
}

/// A model that gives the mean of each channel, in a repository of its own, with these settings.
fn lamp(settings: &str) -> TempDir {
    let home = tempfile::tempdir().unwrap();
    let image = Type::Dims(FLOAT, &[1, 3, 8, 8]);
    let means = Type::Dims(FLOAT, &[1, 3, 1, 1]);
    put(&home, "lamp/1/model.onnx", &one_node("GlobalAveragePool", &image, &means, &[]));
    put(&home, "lamp/model.toml", settings.as_bytes());
    home
}

fn put(home: &TempDir, path: &str, bytes: &[u8]) {
    let path = home.path().join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, bytes).unwrap();
}

const LAMP: &str =
    "[predict]\nmean = [0]\nlabels = [\"red\", \"green\", \"blue\"]\n\n[predict.verdict]\nok = [\"green\"]\n";

fn png(width: u32, height: u32, colour: [u8; 3]) -> Vec<u8> {
    let mut file = Vec::new();
    let pixels = colour.repeat((width * height) as usize);
    PngEncoder::new(&mut file).write_image(&pixels, width, height, ExtendedColorType::Rgb8).unwrap();
    file
}

fn prediction(response: &Response) -> Value {
    serde_json::from_str(&response.texts(Task::PREDICTION)[0]).unwrap()
}

fn reason(fixture: &TestNode, model: &str) -> String {
    let info = fixture.state(model, 1);
    assert_eq!(info.state, ModelState::Unavailable, "{info:?}");
    info.reason.unwrap()
}

fn refused(fault: &Fault, words: &str) {
    assert_eq!((fault.code, fault.executed), (FaultCode::InvalidParams, Executed::No), "{fault}");
    assert!(fault.message.contains(words), "{fault}");
}

#[tokio::test]
async fn outputs_come_as_their_classes_where_that_is_asked_for() {
    let home = lamp(LAMP);
    let row = Type::Dims(FLOAT, &[-1, 4]);
    put(&home, "plain.onnx", &one_node("Identity", &row, &row, &[]));
    put(&home, "count.onnx", &one_node("Identity", &Type::Row(INT64), &Type::Row(INT64), &[]));
    let fixture = start_node(home.path()).await;
    let plain = Request::of("plain").floats("x", &[2, 4], &[0.1, 0.7, 0.2, 0.0, 9.0, -1.0, 3.5, 3.5]);
    let response = fixture.send(plain.clone().classes("y", 2)).await.unwrap();
    assert_eq!(response.outputs["y"].shape.dims(), [2, 2]);
    assert_eq!(response.texts("y"), ["0.700000:1", "0.200000:2", "9.000000:0", "3.500000:2"]);
    let all = fixture.send(plain.clone().classes("y", 99)).await.unwrap();
    assert_eq!(all.outputs["y"].shape.dims(), [2, 4]);
    let count =
        Request::of("count").input("x", Datatype::Int64, &[2], [7_i64, 8].map(i64::to_le_bytes).concat());
    assert_eq!(fixture.send(count.classes("y", 1)).await.unwrap().texts("y"), ["8:1"]);

    // With labels, where the settings have some for this output.
    let pixels: Vec<f32> = [[0.25; 64], [0.75; 64], [0.5; 64]].concat();
    let lamp = Request::of("lamp").floats("x", &[1, 3, 8, 8], &pixels).classes("y", 2);
    assert_eq!(fixture.send(lamp).await.unwrap().texts("y"), ["0.750000:1:green", "0.500000:2:blue"]);

    refused(&fixture.send(plain.clone().classes("y", 0)).await.unwrap_err(), "the minimum is 1");
    refused(
        &fixture.send(plain.clone().classes("z", 1)).await.unwrap_err(),
        "\"z\" were requested, but it is not an output",
    );
    assert_eq!(fixture.send(plain).await.unwrap().floats("y")[1], 0.7);
}

#[tokio::test]
async fn bare_classifier_takes_images_after_the_command_that_it_suggests() {
    let home = tempfile::tempdir().unwrap();
    let network = Network {
        nodes: &[("GlobalAveragePool", "", &["x"], &["means"]), ("Flatten", "", &["means"], &["y"])],
        inputs: &[("x", Type::Dims(FLOAT, &[1, 3, 8, 8]))],
        outputs: &[("y", Type::Dims(FLOAT, &[1, 3]))],
        ..Network::default()
    };
    put(&home, "lamp/onnx/model.onnx", &network.to_bytes());
    let fixture = start_node(home.path()).await;
    let engine = fixture.state("lamp", 1).engine.unwrap();
    assert!(engine.warnings.is_empty(), "{engine:?}");
    let green = Request::of("lamp").image(&png(8, 8, [0, 255, 0]));
    refused(&fixture.send(green.clone()).await.unwrap_err(), &engine.task_rejection);
    let checked = crate::examine(home.path(), None).unwrap();
    assert_eq!(checked.models[0].versions[0].task_rejection, engine.task_rejection);

    let (_, command) = engine.task_rejection.split_once('\n').unwrap();
    assert!(std::process::Command::new("sh").args(["-c", command]).status().unwrap().success());
    fixture.load("lamp").await.unwrap();
    assert_eq!(prediction(&fixture.send(green).await.unwrap())["labels"][0]["label"], "class 1");
}

#[tokio::test]
async fn a_model_from_triton_keeps_its_rows_and_its_labels() {
    const CONFIG: &str = "max_batch_size: 2\ninput { name: \"x\" data_type: TYPE_FP32 dims: -1 }\n\
                          output { name: \"y\" data_type: TYPE_FP32 dims: 4 label_filename: \"seams.txt\" }\n\
                          version_policy { specific { versions: 1 } }";
    let home = lamp(LAMP);
    let row = Type::Dims(FLOAT, &[-1, 4]);
    put(&home, "gauge/1/model.onnx", &one_node("Identity", &row, &row, &[]));
    put(&home, "gauge/config.pbtxt", CONFIG.as_bytes());
    let fixture = start_node(home.path()).await;
    let missing = fixture.state("gauge", 1).reason.unwrap();
    assert!(missing.contains("\"y\" (line 3): there is no file seams.txt"), "{missing}");

    put(&home, "gauge/seams.txt", b"whole\nporous\n\nopen\n");
    fixture.load("gauge").await.unwrap();
    let gauge =
        |rows: u64| Request::of("gauge").floats("x", &[rows, 4], &[0.1, 0.7, 0.2, 0.6].repeat(rows as usize));
    let response = fixture.send(gauge(2).classes("y", 3)).await.unwrap();
    // An empty line leaves its class unlabelled.
    let one = ["0.700000:1:porous", "0.600000:3:open", "0.200000:2"];
    assert_eq!(response.texts("y"), [one, one].concat());

    let many = fixture.send(gauge(3)).await.unwrap_err();
    assert_eq!(many.code, FaultCode::LimitExceeded);
    assert!(many.message.contains("2 rows at most (max_batch_size), but 3 were sent"), "{many}");
    let engine = fixture.state("gauge", 1).engine.unwrap();
    assert_eq!((engine.rows_max, engine.versions), (2, Some(VersionPolicy::Specific(vec![ModelVersion(1)]))));
}

#[tokio::test]
async fn a_node_counts_what_its_models_do_until_they_are_unloaded() {
    let workshop =
        Workshop::with(&[("press.onnx", "echo"), ("jam.onnx", "panic"), ("broken.onnx", "nothing")]);
    let fixture = TestNode::with_engine(config(&workshop.models(), 1, 9), workshop.engine());
    fixture.ready().await;
    let x = |model: &str, rows: u64| Request::of(model).floats("x", &[rows], &vec![1.0; rows as usize]);
    let of = async |model: &str| fixture.statistics(Some(model)).await.unwrap().remove(0);
    assert_eq!(of("press").await.last_inference_ms, 0);
    fixture.send(x("press", 8)).await.unwrap();
    fixture.send(x("press", 8)).await.unwrap();
    fixture.send(x("press", 1)).await.unwrap();
    fixture.send(Request::of("press").floats("y", &[1], &[1.0])).await.unwrap_err();
    let press = of("press").await;
    assert_eq!((press.inference_count, press.execution_count, press.success.count), (17, 3, 3));
    assert_eq!(
        (press.fail, press.queue.count),
        (Spent::default(), 3),
        "what does not fit was never accepted"
    );
    assert!(press.compute_infer.ns + press.queue.ns <= press.success.ns, "{press:?}");
    assert!(1_700_000_000_000 < press.last_inference_ms);
    let sizes: Vec<_> =
        press.batches.iter().map(|batch| (batch.batch_size, batch.compute_infer.count)).collect();
    assert_eq!(sizes, [(1, 1), (8, 2)]);

    fixture.send(x("jam", 1)).await.unwrap_err();
    let jam = of("jam").await;
    assert_eq!((jam.fail.count, jam.success.count, jam.execution_count), (1, 0, 0));
    let names: Vec<_> =
        fixture.statistics(None).await.unwrap().iter().map(|model| model.name.to_string()).collect();
    assert_eq!(names, ["jam", "press"], "what does not serve has done nothing");
    assert_eq!(fixture.statistics(Some("broken")).await.unwrap(), []);
    assert_eq!(fixture.statistics(Some("weld")).await.unwrap_err().code, FaultCode::ModelNotFound);

    fixture.load("press").await.unwrap();
    assert_eq!(of("press").await.success.count, 3, "a version that is loaded anew goes on counting");
    fixture.unload("press").await.unwrap();
    fixture.load("press").await.unwrap();
    assert_eq!(of("press").await.success.count, 0);
    assert!(fixture.node.finished(PATIENCE).await);
}
