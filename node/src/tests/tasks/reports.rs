//! Score reports and the descriptions of results, which routes rely on.

use std::{fs, path::Path};

use lineside_wire::{
    Datatype, ExecutionInfo, Parameter, Parameters, Task, TaskOutput, bytes_tensor, score_report,
};
use serde_json::Value;
use tempfile::TempDir;

use super::{prediction, put, refused, start_node};
use crate::tests::{
    onnx::models,
    test_node::{Request, TestNode},
};

/// A repository with copies of these sample models.
fn repository(folders: &[&str]) -> TempDir {
    let home = tempfile::tempdir().unwrap();
    for folder in folders {
        let from = models().join(folder);
        copy(&from, &home.path().join(from.file_name().unwrap()));
    }
    home
}

fn copy(from: &Path, to: &Path) {
    if from.is_file() {
        fs::copy(from, to).unwrap();
        return;
    }
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        copy(&entry.path(), &to.join(entry.file_name()));
    }
}

/// The report for a request, after checking that requesting it changes no output.
async fn report(fixture: &TestNode, request: &Request, [min, max]: [f64; 2]) -> Parameters {
    let mut plain = fixture.send(request.clone()).await.unwrap();
    assert_eq!(ExecutionInfo::take(&mut plain.parameters).unwrap().to_string(), "cpu (fp32)");
    assert!(plain.parameters.is_empty());
    let asking = request
        .clone()
        .parameter(score_report::WANTS_CONFIDENCE, Parameter::Bool(true))
        .parameter(score_report::SCORES_MIN, Parameter::Number(min))
        .parameter(score_report::SCORES_MAX, Parameter::Number(max));
    let mut reported = fixture.send(asking).await.unwrap();
    ExecutionInfo::take(&mut reported.parameters);
    assert_eq!(reported.outputs, plain.outputs);
    reported.parameters
}

fn score(item: &Value) -> f32 {
    item["score"].as_f64().unwrap() as f32
}

fn scores(items: &Value, is_wanted: impl Fn(f32) -> bool) -> Parameter {
    let scores = items.as_array().unwrap().iter().map(score).filter(|score| is_wanted(*score));
    let scores: Vec<_> = scores.map(|score| score.to_string()).collect();
    assert!(!scores.is_empty(), "{items}");
    Parameter::Text(scores.join(","))
}

/// Returns the confidence in FP32, as gateways compare it.
fn confidence(report: &Parameters) -> f32 {
    let Parameter::Number(confidence) = report[score_report::CONFIDENCE] else { panic!("{report:?}") };
    confidence as f32
}

fn output(fixture: &TestNode, model: &str) -> TaskOutput {
    fixture.state(model, 1).engine.unwrap().tasks.remove(0).output.unwrap()
}

#[tokio::test]
async fn detectors_report_boxes_below_their_threshold_and_respond_as_before() {
    let kinds = ["boxes", "polygons", "keypoints", "rotated"];
    let folders = kinds.map(|kind| format!("exported/yolo-{kind}"));
    let home = repository(&folders.each_ref().map(String::as_str));
    for kind in kinds {
        let settings =
            "[cache]\nbytes_max = 1000000\n[predict]\nthreshold = 0.85\n[predict.verdict]\nok = [\"pore\"]\n";
        put(&home, &format!("yolo-{kind}/model.toml"), settings.as_bytes());
    }
    let fixture = start_node(home.path()).await;
    let image = fs::read(models().join("references/coffee-75x51.png")).unwrap();
    for kind in kinds {
        let model = format!("yolo-{kind}");
        let request = Request::of(&model).image(&image);
        let plain = prediction(&fixture.send(request.clone()).await.unwrap());
        assert_eq!(plain["verdict"], "OK", "the crack is below the threshold");
        let all = request.clone().parameter("threshold", Parameter::Number(0.65));
        let expected = scores(&prediction(&fixture.send(all).await.unwrap())["boxes"], |score| score <= 0.85);
        // The second report comes from the response cache.
        for _ in 0..2 {
            assert_eq!(
                report(&fixture, &request, [0.65, 0.85]).await[score_report::SCORES],
                expected,
                "{kind}"
            );
        }
        let output = output(&fixture, &model);
        assert_eq!(output.box_field, kind.replace("boxes", ""));
        assert_eq!((output.labels, output.verdicts.join("/")), (3, "OK/NOK".to_owned()));
    }
    let half =
        Request::of("yolo-boxes").image(&image).parameter(score_report::SCORES_MIN, Parameter::Number(0.1));
    refused(&fixture.send(half).await.unwrap_err(), "send both");
}

#[tokio::test]
async fn classifiers_and_entities_report_scores_that_a_threshold_hides() {
    let folders =
        ["repository/color", "repository/embed", "test/text-labels", "test/entities", "test/table-classes"];
    let home = repository(&folders);
    let fixture = start_node(home.path()).await;
    let both = async |request: Request| {
        let listed = prediction(&fixture.send(request.clone()).await.unwrap());
        (listed, report(&fixture, &request.parameter("threshold", Parameter::Number(2.0)), [0.0, 1.0]).await)
    };
    let document = |model: &str, json: &str| {
        let bytes = bytes_tensor([json.as_bytes()]).unwrap();
        Request::of(model).task(Task::Predict).input(Task::DOCUMENT, Datatype::Bytes, &[1], bytes)
    };

    let green = fs::read(models().join("samples/color/green.png")).unwrap();
    let (listed, report) = both(Request::of("color").image(&green)).await;
    assert_eq!(confidence(&report), score(&listed["labels"][0]));

    let (listed, report) =
        both(document("text-labels", r#"{"texts": ["the weld is porous", "all good"]}"#)).await;
    let [first, second] = [0, 1].map(|text| score(&listed["results"][text]["labels"][0]));
    assert_eq!(confidence(&report), first.min(second));

    let (listed, report) = both(document("entities", r#"{"text": "the weld is porous"}"#)).await;
    assert_eq!(report[score_report::SCORES], scores(&listed["entities"], |_| true));

    assert_eq!(
        output(&fixture, "color").labels_hash,
        TaskOutput::with_labels(["blue", "green", "red"]).labels_hash
    );
    assert_eq!(output(&fixture, "embed").dimensions, 16);
    let table =
        TaskOutput { scores: TaskOutput::EXCLUSIVE.to_owned(), ..TaskOutput::with_labels(["good", "worn"]) };
    assert_eq!(output(&fixture, "table-classes"), table);
}
