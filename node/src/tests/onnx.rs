//! The sample models on the real ONNX Runtime.

use std::{fs, path::PathBuf};

use bytes::Bytes;
use half::{bf16, f16};
use lineside_node_runtime::{
    backend::{Backend, OnnxRuntime, Options},
    library,
};
use lineside_testing::Prerequisite;
use lineside_wire::{
    AlignedBuffer, Datatype, Executed, FaultCode, ModelState, NodeId, Tensor, TensorSpec, bytes_tensor,
};
use serde_json::Value;

use super::{
    graph::{BFLOAT16, FLOAT, INT64, STRING, Type, one_node, zip_map},
    test_node::{Request, TestNode, config},
};
use crate::{Node, NodeConfig, NodeError};

/// Returns the installed ONNX Runtime library, or else the pinned one.
pub(crate) fn library() -> PathBuf {
    static LIBRARY: Prerequisite<PathBuf> = Prerequisite::new(|| {
        let found = library::ensure(None, &mut |line| println!("{line}"));
        found
            .map(|found| found.path)
            .map_err(|error| format!("{error}\n  why: {}\n  fix: {}", error.why(), error.remedy()))
    });
    LIBRARY.get().clone()
}

pub(super) fn models() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../models")
}

pub(super) fn samples(path: &str) -> Value {
    serde_json::from_slice(&fs::read(models().join("samples").join(path)).unwrap()).unwrap()
}

fn floats(value: &Value) -> Vec<f32> {
    serde_json::from_value(value.clone()).unwrap()
}

async fn start_node(directory: &str) -> TestNode {
    let config = NodeConfig { library: library(), ..config(&models().join(directory), 2, 64) };
    let fixture = TestNode::around(|id| Node::start(config, id).unwrap());
    fixture.ready().await;
    fixture
}

fn add(a: &[f32], b: &[f32]) -> Request {
    Request::of("add").floats("a", &[a.len() as u64], a).floats("b", &[b.len() as u64], b)
}

#[tokio::test]
async fn add_adds() {
    let fixture = start_node("repository").await;
    for case in samples("add.json")["cases"].as_array().unwrap() {
        let response = fixture.send(add(&floats(&case["a"]), &floats(&case["b"]))).await.unwrap();
        assert_eq!(response.floats("sum"), floats(&case["sum"]));
        assert_eq!(
            (response.report.load.running, response.report.load.slots, response.report.attempts),
            (0, 2, 1)
        );
    }
    let info = fixture.state("add", 1);
    let spec = |name: &str| TensorSpec { name: name.to_owned(), datatype: Datatype::Fp32, shape: vec![-1] };
    assert_eq!((info.state, info.slots), (ModelState::Ready, 2));
    assert_eq!((info.inputs, info.outputs), (vec![spec("a"), spec("b")], vec![spec("sum")]));
}

#[tokio::test]
async fn the_sample_parts_are_judged_as_their_model_judged_them() {
    let fixture = start_node("repository").await;
    let labels = samples("surface-defects/labels.json");
    let pixels = fs::read(models().join("samples/surface-defects/images.u8")).unwrap();
    let image: Vec<f32> = pixels.iter().map(|grey| f32::from(*grey) / 255.0).collect();
    let expected: Vec<_> =
        labels["images"].as_array().unwrap().iter().map(|image| &image["expected"]).collect();
    let classes = labels["classes"].as_array().unwrap();
    let judge = |row: &[f32]| {
        let best = row.iter().enumerate().max_by(|a, b| a.1.total_cmp(b.1)).unwrap().0;
        classes[best].clone()
    };
    let request = Request::of("surface-defects").floats("image", &[100, 1, 64, 64], &image);
    let response = fixture.send(request).await.unwrap();
    let batch: Vec<_> = response.floats("probabilities").chunks(5).map(judge).collect();
    assert!(batch.iter().eq(expected.iter().copied()), "{batch:?}");
    for (one, expected) in image.chunks(64 * 64).zip(&expected) {
        let request = Request::of("surface-defects").floats("image", &[1, 1, 64, 64], one);
        let response = fixture.send(request).await.unwrap();
        assert_eq!(judge(&response.floats("probabilities")), **expected);
    }
}

#[tokio::test]
async fn the_sample_bearings_are_judged_as_their_model_judged_them() {
    let fixture = start_node("repository").await;
    let rows = samples("vibration-anomaly/rows.json");
    for row in rows["rows"].as_array().unwrap() {
        let request =
            Request::of("vibration-anomaly").floats("features", &[1, 16], &floats(&row["features"]));
        let response = fixture.send(request.output("anomalous")).await.unwrap();
        assert_eq!(response.outputs.len(), 1, "only what was asked for comes");
        assert_eq!(response.outputs["anomalous"].bytes[0] == 1, row["expected"]);
    }
}

/// Two elements of every datatype of the model `echo`, with the values that a wrong width or sign would lose.
fn echoed() -> Vec<(&'static str, Datatype, Vec<u8>)> {
    let texts = bytes_tensor(["\0Läger 7\0\u{1f527}\0".as_bytes(), b""]).unwrap();
    vec![
        ("bool", Datatype::Bool, vec![1, 0]),
        ("uint8", Datatype::Uint8, vec![0, u8::MAX]),
        ("uint16", Datatype::Uint16, [1, u16::MAX].map(u16::to_le_bytes).concat()),
        ("uint32", Datatype::Uint32, [1, u32::MAX].map(u32::to_le_bytes).concat()),
        ("uint64", Datatype::Uint64, [1, u64::MAX].map(u64::to_le_bytes).concat()),
        ("int8", Datatype::Int8, [i8::MIN, 1].map(i8::to_le_bytes).concat()),
        ("int16", Datatype::Int16, [i16::MIN, 1].map(i16::to_le_bytes).concat()),
        ("int32", Datatype::Int32, [i32::MIN, 1].map(i32::to_le_bytes).concat()),
        ("int64", Datatype::Int64, [i64::MIN, 1].map(i64::to_le_bytes).concat()),
        ("fp16", Datatype::Fp16, [f16::MIN, f16::EPSILON].map(f16::to_le_bytes).concat()),
        ("fp32", Datatype::Fp32, [f32::MIN, f32::NAN].map(f32::to_le_bytes).concat()),
        ("fp64", Datatype::Fp64, [f64::MIN, f64::INFINITY].map(f64::to_le_bytes).concat()),
        ("bytes", Datatype::Bytes, texts),
    ]
}

#[tokio::test]
async fn every_datatype_comes_back_as_it_went() {
    let fixture = start_node("test").await;
    let request = echoed().into_iter().fold(Request::of("echo"), |request, (name, datatype, bytes)| {
        request.input(&format!("in_{name}"), datatype, &[2], bytes)
    });
    let response = fixture.send(request).await.unwrap();
    for (name, datatype, bytes) in echoed() {
        let output = &response.outputs[&format!("out_{name}")];
        assert_eq!((output.datatype, output.shape.dims()), (datatype, &[2_u64][..]), "{name}");
        assert_eq!(output.bytes, bytes, "{name}");
    }
    let empty = echoed().into_iter().fold(Request::of("echo"), |request, (name, datatype, _)| {
        request.input(&format!("in_{name}"), datatype, &[0], Bytes::new())
    });
    let response = fixture.send(empty).await.unwrap();
    assert!(response.outputs.len() == 13 && response.outputs.values().all(|output| output.bytes.is_empty()));
}

#[tokio::test]
async fn tensors_that_lie_askew_are_copied_and_run_all_the_same() {
    let engine = OnnxRuntime::load(&library()).unwrap();
    let opened = engine.open(&models().join("test/echo/1/model.onnx"), &Options::default()).unwrap();
    let mut session = opened.sessions.into_iter().next().unwrap();
    let wanted: Vec<usize> = (0..13).collect();
    let inputs = |askew: usize| -> Vec<Tensor> {
        let inputs = session_order(session.signature().inputs.as_slice());
        let place = |(name, datatype, bytes): (String, Datatype, Vec<u8>)| {
            let aligned = AlignedBuffer::copy_of(&[vec![0; askew], bytes].concat());
            Tensor::new(name, datatype, vec![2], aligned.slice(askew..)).unwrap()
        };
        inputs.into_iter().map(place).collect()
    };
    let straight = inputs(0);
    let askew = inputs(1);
    assert_ne!(askew[5].bytes.as_ptr().align_offset(8), 0);
    let straight = session.run(&straight, &wanted).unwrap();
    assert_eq!(straight, session.run(&askew, &wanted).unwrap());

    // An empty payload has no allocation.
    let names = session_order(session.signature().inputs.as_slice()).into_iter();
    let nothing = |(name, datatype, _): (String, Datatype, Vec<u8>)| {
        Tensor::new(name, datatype, vec![0], Default::default()).unwrap()
    };
    let nothing: Vec<_> = names.map(nothing).collect();
    assert!(session.run(&nothing, &wanted).unwrap().iter().all(|output| output.bytes.is_empty()));
}

#[test]
fn outputs_stay_as_they_were_when_later_runs_reuse_the_input_buffers() {
    let engine = OnnxRuntime::load(&library()).unwrap();
    let opened = engine.open(&models().join("test/echo/1/model.onnx"), &Options::default()).unwrap();
    let mut session = opened.sessions.into_iter().next().unwrap();
    let wanted: Vec<usize> = (0..13).collect();
    let mut runs = Vec::new();
    // The same shape with other values, another shape, and both sides of the size up to which inputs are copied.
    for (pairs, is_zero) in
        [(1, false), (1, true), (3, false), (512, false), (512, true), (513, false), (1, false)]
    {
        let tensor = |(name, datatype, mut bytes): (String, Datatype, Vec<u8>)| {
            if is_zero && datatype != Datatype::Bytes {
                bytes.fill(0);
            }
            Tensor::new(name, datatype, vec![2 * pairs as u64], AlignedBuffer::copy_of(&bytes.repeat(pairs)))
                .unwrap()
        };
        let inputs: Vec<_> = session_order(&session.signature().inputs).into_iter().map(tensor).collect();
        runs.push((session.run(&inputs, &wanted).unwrap(), inputs));
    }
    for (outputs, inputs) in runs {
        for input in inputs {
            let output =
                outputs.iter().find(|output| output.name == input.name.replacen("in_", "out_", 1)).unwrap();
            assert_eq!((&output.shape, &output.bytes), (&input.shape, &input.bytes), "{}", input.name);
        }
    }
}

fn session_order(specs: &[TensorSpec]) -> Vec<(String, Datatype, Vec<u8>)> {
    let of = |spec: &TensorSpec| {
        let (_, datatype, bytes) =
            echoed().into_iter().find(|(name, ..)| spec.name == format!("in_{name}")).unwrap();
        (spec.name.clone(), datatype, bytes)
    };
    specs.iter().map(of).collect()
}

#[tokio::test]
async fn what_does_not_fit_the_model_is_refused_before_it_runs_and_the_node_serves_on() {
    let fixture = start_node("repository").await;
    let one = [1.0_f32];
    let wrong = [
        (add(&one, &one).floats("c", &[1], &one), "no input \"c\""),
        (Request::of("add").floats("a", &[1], &one), "\"b\" of add is missing"),
        (
            Request::of("add").floats("a", &[1], &one).input("b", Datatype::Int32, &[1], vec![0; 4]),
            "\"b\" of add is FP32, but INT32 was sent",
        ),
        (Request::of("add").floats("a", &[1, 1], &one).floats("b", &[1], &one), "has the shape [-1]"),
        (add(&one, &one).output("product"), "no output \"product\""),
    ];
    for (request, words) in wrong {
        let fault = fixture.send(request).await.unwrap_err();
        assert_eq!((fault.code, fault.executed), (FaultCode::InvalidParams, Executed::No));
        assert!(fault.message.contains(words), "{fault}");
    }
    // The model does not declare that both lengths are equal, so only the run detects the mismatch.
    let fault = fixture.send(add(&[1.0, 2.0], &[1.0, 2.0, 3.0])).await.unwrap_err();
    assert_eq!((fault.code, fault.executed), (FaultCode::InferenceFailed, Executed::Yes));
    assert!(fault.message.contains("add failed on this input"), "{fault}");
    assert_eq!(fixture.send(add(&one, &one)).await.unwrap().floats("sum"), [2.0]);
}

#[tokio::test]
async fn a_file_that_is_no_model_is_listed_and_leaves_the_node_serving() {
    let fixture = start_node("test").await;
    let broken = fixture.state("broken", 1);
    assert_eq!(broken.state, ModelState::Unavailable);
    let reason = broken.reason.unwrap();
    assert!(reason.starts_with("not an ONNX model: "), "{reason}");
    let fault = fixture.send(Request::of("broken")).await.unwrap_err();
    assert_eq!(fault.code, FaultCode::ModelUnavailable);
    assert_eq!(fixture.load("broken").await.unwrap_err().code, FaultCode::ModelRejected);

    let slow = Request::of("slow-add").floats("a", &[1], &[2.0]).floats("b", &[1], &[3.0]);
    let slow = slow.input("rounds", Datatype::Int64, &[1], 20_i64.to_le_bytes().to_vec());
    assert_eq!(fixture.send(slow.clone()).await.unwrap().floats("sum"), [5.0]);
    fixture.unload("slow-add").await.unwrap();
    assert_eq!(fixture.send(slow.clone()).await.unwrap_err().code, FaultCode::ModelUnavailable);
    fixture.load("slow-add").await.unwrap();
    assert_eq!(fixture.send(slow).await.unwrap().floats("sum"), [5.0]);
}

#[tokio::test]
async fn models_that_no_sample_shows_are_served_or_say_why_not() {
    let home = tempfile::tempdir().unwrap();
    let put = |name: &str, model: Vec<u8>| fs::write(home.path().join(name), model).unwrap();
    let row = Type::Row;
    put("brain.onnx", one_node("Identity", &row(BFLOAT16), &row(BFLOAT16), &[]));
    put("any.onnx", one_node("Identity", &Type::Any(FLOAT), &Type::Any(FLOAT), &[]));
    put("bag.onnx", one_node("SequenceConstruct", &row(FLOAT), &Type::Sequence(FLOAT), &[]));
    put("strange.onnx", one_node("Weld", &row(FLOAT), &row(FLOAT), &[]));
    let upper = [("case_change_action", "UPPER"), ("locale", "xx_XX.UTF-8")];
    put("upper.onnx", one_node("StringNormalizer", &row(STRING), &row(STRING), &upper));
    put("cut.onnx", one_node("Identity", &row(FLOAT), &row(FLOAT), &[])[..40].to_vec());
    let config = NodeConfig { library: library(), ..config(home.path(), 1, 9) };
    let fixture = TestNode::around(|id| Node::start(config, id).unwrap());
    fixture.ready().await;

    let halves = [bf16::MIN, bf16::EPSILON, bf16::NAN].map(bf16::to_le_bytes).concat();
    let request = Request::of("brain").input("x", Datatype::Bf16, &[3], halves.clone());
    assert_eq!(fixture.send(request).await.unwrap().outputs["y"].bytes, halves);
    let square = Request::of("any").floats("x", &[2, 2], &[1.0, 2.0, 3.0, 4.0]);
    assert_eq!(fixture.send(square).await.unwrap().outputs["y"].shape.dims(), [2, 2]);

    let reason = |name: &str| fixture.state(name, 1).reason.unwrap_or_default();
    assert!(reason("bag").contains("only tensors are served"), "{}", reason("bag"));
    assert!(reason("strange").contains("has no operator Weld of ONNX itself"), "{}", reason("strange"));
    assert!(reason("upper").contains("localedef -i xx_XX -f UTF-8 xx_XX.UTF-8"), "{}", reason("upper"));
    assert!(reason("cut").starts_with("not an ONNX model"), "{}", reason("cut"));
}

#[tokio::test]
async fn a_classifier_of_scikit_learn_gives_its_scores_as_it_was_exported() {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("iris.onnx"), zip_map(&["rosa", "seto", "versi"])).unwrap();
    let config = NodeConfig { library: library(), ..config(home.path(), 1, 9) };
    let fixture = TestNode::around(|id| Node::start(config, id).unwrap());
    fixture.ready().await;
    let info = fixture.state("iris", 1);
    assert_eq!(
        (info.state, &info.outputs[0].shape[..]),
        (ModelState::Ready, &[-1, -1][..]),
        "{:?}",
        info.reason
    );
    let warnings = &info.engine.as_ref().unwrap().warnings;
    assert!(warnings.iter().any(|warning| warning.contains("ZipMap")), "{warnings:?}");
    let rows = [0.1, 0.7, 0.2, 0.9, 0.0, 0.1];
    let response = fixture.send(Request::of("iris").floats("x", &[2, 3], &rows)).await.unwrap();
    assert_eq!(
        (response.outputs["scores"].shape.dims(), response.floats("scores")),
        (&[2, 3][..], rows.to_vec())
    );
}

#[tokio::test]
async fn an_output_that_is_too_large_is_told_and_the_node_serves_on() {
    let home = tempfile::tempdir().unwrap();
    let zeros = one_node("ConstantOfShape", &Type::Row(INT64), &Type::Any(FLOAT), &[]);
    fs::write(home.path().join("zeros.onnx"), zeros).unwrap();
    let any = one_node("Identity", &Type::Any(FLOAT), &Type::Any(FLOAT), &[]);
    fs::write(home.path().join("any.onnx"), any).unwrap();
    let config = NodeConfig { library: library(), ..config(home.path(), 1, 9) };
    let fixture = TestNode::around(|id| Node::start(config, id).unwrap());
    fixture.ready().await;
    let zeros = |count: i64| {
        Request::of("zeros").input("x", Datatype::Int64, &[1], count.to_le_bytes().to_vec()).output("y")
    };
    let fault = fixture.send(zeros(20_000_000)).await.unwrap_err();
    assert_eq!((fault.code, fault.executed), (FaultCode::LimitExceeded, Executed::Yes));
    assert!(fault.message.contains("80000000 bytes"), "{fault}");
    assert_eq!(fixture.send(zeros(3)).await.unwrap().floats("y"), [0.0; 3]);

    // No bytes at all, and yet a sum over the second dimension would be four terabytes.
    let fault = fixture.send(Request::of("any").floats("x", &[1 << 40, 0], &[])).await.unwrap_err();
    assert_eq!((fault.code, fault.executed), (FaultCode::InvalidParams, Executed::No));
    let nothing = fixture.send(Request::of("any").floats("x", &[7, 0], &[])).await.unwrap();
    assert_eq!(nothing.outputs["y"].shape.dims(), [7, 0]);
}

#[test]
fn a_file_that_is_no_library_is_refused_with_advice() {
    let home = tempfile::tempdir().unwrap();
    let library = home.path().join("libonnxruntime.so");
    fs::write(&library, "no library").unwrap();
    let config = NodeConfig { library, ..config(&models().join("repository"), 1, 1) };
    let refused = Node::start(config, NodeId::from_bytes([1; 16])).err().unwrap();
    assert!(matches!(refused, NodeError::Library { .. }));
    assert!(refused.to_string().contains("lineside runtime install"), "{refused}");
}
