use lineside_wire::{bytes_tensor, join_tensors, task_kind::*};

use super::*;
use crate::{
    conform::Mismatch,
    prediction::testing::{model, plain, recorded, shortened},
};

fn judging(pass: &str, fail: &str) -> TaskOutput {
    TaskOutput {
        verdicts: vec![pass.to_owned(), fail.to_owned()],
        ..TaskOutput::with_labels(["good", "dent"])
    }
}

fn zeros(name: &str, datatype: Datatype, dims: &[u64]) -> Tensor {
    // Four zeros are also an empty element of BYTES.
    let bytes = vec![0; 4 * dims.iter().product::<u64>() as usize];
    Tensor::new(name, datatype, dims.to_vec(), bytes.into()).unwrap()
}

/// A request with three rows.
fn request(task: Option<Task>) -> InferParams {
    InferParams {
        inputs: ["a", "b"].map(|name| zeros(name, Datatype::Fp32, &[3, 2]).header()).into(),
        parameters: lineside_wire::Parameters::new(),
        task,
        classification: std::collections::BTreeMap::new(),
        ..InferParams::new(plain().name)
    }
}

fn check(own: Option<&ModelInfo>, request: &InferParams, outputs: &[Tensor]) -> Result<(), Mismatch> {
    let (headers, payload) = join_tensors(outputs);
    response(own, request, &headers, &payload.into_chunks().concat().into())
}

fn predict(own: Option<&ModelInfo>, document: impl AsRef<[u8]>) -> Result<(), Mismatch> {
    let bytes = bytes_tensor([document.as_ref()]).unwrap();
    let output = Tensor::new(Task::PREDICTION, Datatype::Bytes, vec![1], bytes.into()).unwrap();
    check(own, &request(Some(Task::Predict)), &[output])
}

#[track_caller]
fn rejected(result: Result<(), Mismatch>, words: &str) {
    let reason = result.unwrap_err();
    assert!(reason.to_string().contains(words), "{reason}");
}

#[test]
fn target_needs_the_same_kind_labels_and_verdicts() {
    let detector = |output| model(OBJECT_DETECTION, output);
    let own = detector(judging("OK", "NOK"));
    let compare = |target: &ModelInfo| models(&own, target, Some(Task::Predict));
    let mut larger = own.clone();
    larger.inputs[0].shape = vec![1, 3, 1280, 1280];
    compare(&larger).unwrap();
    rejected(models(&own, &larger, None), "input \"a\"");

    rejected(compare(&plain()), "no task predict");
    rejected(compare(&model(IMAGE_CLASSIFICATION, judging("OK", "NOK"))), "image classification");
    rejected(compare(&detector(TaskOutput::with_labels(["good", "Dent"]))), "labels");
    rejected(compare(&detector(TaskOutput::with_labels(["dent", "good"]))), "OK for pass and NOK for fail");
    rejected(compare(&detector(judging("NOK", "OK"))), "verdicts");
    let pose = detector(TaskOutput { box_field: "keypoints".to_owned(), ..judging("OK", "NOK") });
    compare(&pose).unwrap();
    rejected(models(&pose, &own, Some(Task::Predict)), "keypoints");

    for unknown in [shortened(), ModelInfo { outputs: Vec::new(), ..plain() }] {
        compare(&unknown).unwrap();
        models(&unknown, &own, Some(Task::Predict)).unwrap();
    }
    models(&detector(TaskOutput::default()), &own, Some(Task::Predict)).unwrap();
}

#[test]
fn target_of_tensors_needs_a_compatible_signature() {
    let with = |change: fn(&mut ModelInfo)| {
        let mut target = plain();
        change(&mut target);
        models(&plain(), &target, None)
    };
    with(|target| target.inputs.reverse()).unwrap();
    with(|target| target.inputs[0].shape = vec![8, -1]).unwrap();
    with(|target| target.outputs.push(target.inputs[0].clone())).unwrap();
    with(|target| (target.inputs, target.outputs) = (Vec::new(), Vec::new())).unwrap();
    rejected(with(|target| target.outputs[0].shape = vec![-1, 3]), "output \"sum\"");
    rejected(with(|target| target.outputs[0].shape = vec![-1]), "output \"sum\"");
    rejected(with(|target| target.inputs[1].datatype = Datatype::Fp16), "FP16");
    rejected(with(|target| target.inputs.truncate(1)), "lacks the input \"b\"");
    let extra = |target: &mut ModelInfo| target.inputs.push(target.outputs[0].clone());
    rejected(with(extra), "needs the input \"sum\"");
}

#[test]
fn tensors_must_fit_the_declaration_and_the_request() {
    let (own, mut request) = (plain(), request(None));
    let sum = |datatype, dims: &[u64]| [zeros("sum", datatype, dims)];
    check(Some(&own), &request, &sum(Datatype::Fp32, &[3, 2])).unwrap();
    for wrong in [sum(Datatype::Int32, &[3, 2]), sum(Datatype::Fp32, &[2, 2]), sum(Datatype::Fp32, &[6])] {
        rejected(check(Some(&own), &request, &wrong), "FP32 [3, 2] is expected");
        check(None, &request, &wrong).unwrap();
    }
    let other = [zeros("other", Datatype::Fp32, &[3, 2])];
    rejected(check(Some(&own), &request, &other), "\"sum\" is missing");
    rejected(check(None, &request, &[]), "no outputs");
    rejected(response(None, &request, &[other[0].header()], &bytes::Bytes::new()), "do not fit");

    let mut unbatched = shortened();
    unbatched.engine.as_mut().unwrap().declared.unbatched = true;
    check(Some(&unbatched), &request, &sum(Datatype::Fp32, &[7, 2])).unwrap();

    request.outputs = vec!["sum".to_owned()];
    rejected(check(None, &request, &other), "\"sum\" is missing");
    request.classification.insert("sum".to_owned(), 2);
    check(Some(&own), &request, &sum(Datatype::Bytes, &[3, 2])).unwrap();
    for wrong in [sum(Datatype::Fp32, &[3, 2]), sum(Datatype::Bytes, &[3, 3]), sum(Datatype::Bytes, &[1, 2])]
    {
        rejected(check(Some(&own), &request, &wrong), "classification extension");
    }
}

#[test]
fn embeddings_must_have_the_count_and_the_dimensions() {
    let of = |dimensions| model(TEXT_EMBEDDING, TaskOutput { dimensions, ..TaskOutput::default() });
    rejected(models(&of(16), &of(8), Some(Task::Embed)), "8 dimensions");
    models(&of(16), &of(0), Some(Task::Embed)).unwrap();

    let mut request = request(Some(Task::Embed));
    let outputs = |dims: [u64; 2]| {
        [zeros(Task::EMBEDDING, Datatype::Fp32, &dims), zeros(Task::TOKEN_COUNT, Datatype::Uint32, &[3])]
    };
    check(Some(&of(16)), &request, &outputs([3, 16])).unwrap();
    check(None, &request, &outputs([3, 8])).unwrap();
    rejected(check(Some(&of(16)), &request, &outputs([3, 8])), "[3, 16] is expected");
    rejected(check(None, &request, &outputs([2, 8])), "[3, -1] is expected");
    let mut broken = outputs([3, 1]);
    broken[0].bytes = f32::NAN.to_le_bytes().repeat(3).into();
    rejected(check(None, &request, &broken), "NaN");
    request.parameters.insert("dimensions".to_owned(), Parameter::Integer(8));
    check(Some(&of(16)), &request, &outputs([3, 8])).unwrap();
}

#[test]
fn prediction_fits_only_its_own_kind() {
    let cases = [
        (IMAGE_CLASSIFICATION, recorded("labels")),
        (OBJECT_DETECTION, recorded("polygons")),
        (OBJECT_DETECTION, recorded("rotated")),
        (ANOMALY_DETECTION, recorded("anomaly")),
        (IMAGE_EMBEDDING, recorded("embedding")),
        (TEXT_CLASSIFICATION, recorded("texts")),
        (ENTITY_RECOGNITION, recorded("entities")),
        (RERANKING, recorded("ranks")),
        (TABLE_CLASSIFICATION, recorded("rows")),
        (TABLE_REGRESSION, br#"{"rows":[{"value":1.5}]}"#.to_vec()),
    ];
    for (kind, document) in &cases {
        predict(None, document).unwrap();
        for (own, _) in &cases {
            let fits = own == kind || (*own, *kind) == (TEXT_CLASSIFICATION, IMAGE_CLASSIFICATION);
            assert_eq!(
                predict(Some(&model(own, TaskOutput::default())), document).is_ok(),
                fits,
                "{own} {kind}"
            );
        }
    }
    let malformed = [
        "<html>",
        r#"{"error":"busy"}"#,
        r#"{"verdict":"OK"}"#,
        r#"{"rows":[],"verdict":"OK"}"#,
        r#"{"labels":[{"label":"a","score":null}]}"#,
        r#"{"labels":[{"label":"a","score":1e39}]}"#,
        r#"{"boxes":[{"label":"a","score":0.5}]}"#,
    ];
    for document in malformed {
        rejected(predict(None, document), "not the JSON object");
    }
}

#[test]
fn prediction_needs_the_verdicts_of_the_routes_model() {
    let of = |kind| model(kind, judging("OK", "NOK"));
    predict(Some(&of(IMAGE_CLASSIFICATION)), recorded("no-labels")).unwrap();
    predict(Some(&of(TABLE_CLASSIFICATION)), recorded("rows")).unwrap();
    predict(Some(&of(TEXT_CLASSIFICATION)), r#"{"results":[{"labels":[],"verdict":"NOK"}]}"#).unwrap();
    let cases = [
        (OBJECT_DETECTION, r#"{"boxes":[]}"#),
        (OBJECT_DETECTION, r#"{"boxes":[],"verdict":"PASS"}"#),
        (TEXT_CLASSIFICATION, r#"{"results":[{"labels":[],"verdict":"OK"},{"labels":[]}]}"#),
        (TABLE_CLASSIFICATION, r#"{"rows":[{"label":"good"}],"verdict":"OK"}"#),
        (TABLE_CLASSIFICATION, r#"{"rows":[{"label":"good","verdict":"OK"}]}"#),
    ];
    for (kind, document) in cases {
        rejected(predict(Some(&of(kind)), document), "lacks the verdict OK or NOK");
    }
    rejected(predict(Some(&of(OBJECT_DETECTION)), r#"{"results":[]}"#), "not the JSON object");
}
