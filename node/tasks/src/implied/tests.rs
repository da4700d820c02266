use std::{fs, path::Path};

use lineside_node_repository::settings::Source;
use lineside_wire::{InferParams, Task, TensorSpec};

use super::*;
use crate::schema;

const IMAGE: &[i64] = &[-1, 3, 32, 64];

fn signature(input: &[i64], output: &[i64]) -> Signature {
    let spec =
        |shape: &[i64]| TensorSpec { name: "x".to_owned(), datatype: Datatype::Fp32, shape: shape.to_vec() };
    Signature { inputs: vec![spec(input)], outputs: vec![spec(output)] }
}

fn open(
    signature: &Signature,
    files: &[(&str, &str)],
    metadata: &[(&str, &str)],
) -> Result<(Tasks, Vec<String>), SettingError> {
    let home = tempfile::tempdir().unwrap();
    fs::create_dir(home.path().join("weld")).unwrap();
    for (name, text) in files {
        fs::write(home.path().join("weld").join(name), text).unwrap();
    }
    let place = Path::new("weld/model.toml");
    let (_, settings) = Source::read(home.path(), place, schema()).unwrap();
    let folder = Folder::new(home.path(), &home.path().join("weld/model.onnx"), place).unwrap();
    let metadata = metadata.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    let graph = ScannedModel { metadata, ..ScannedModel::default() };
    let model = TaskModel { signature, folder: &folder, graph: &graph, append_command: &str::to_owned };
    Tasks::open(&settings, model, &lineside_node_repository::scan::GraphAnalysis::default(), None)
}

#[test]
fn unsupported_architecture_is_rejected_by_name() {
    let audio = signature(&[-1, -1], &[-1, -1, 32]);
    for (architecture, words) in [
        ("WhisperForConditionalGeneration", "speech recognition"),
        ("Wav2Vec2ForCTC", "speech recognition"),
        ("T5ForConditionalGeneration", "encoder-decoder"),
        ("VisionEncoderDecoderModel", "encoder-decoder"),
        ("BertForQuestionAnswering", "question answering"),
        ("InformerForPrediction", "not supported"),
    ] {
        let config = format!(r#"{{"architectures": ["{architecture}"]}}"#);
        let (tasks, warnings) = open(&audio, &[("config.json", &config)], &[]).unwrap();
        assert!(tasks.rejection().contains(architecture) && tasks.rejection().contains(words), "{tasks:?}");
        assert_eq!((tasks.list(), &warnings[..]), (vec![], &[tasks.rejection().to_owned()][..]));
        let params = serde_json::json!({"model": "weld", "inputs": []});
        let params = InferParams { task: Some(Task::Predict), ..serde_json::from_value(params).unwrap() };
        let fault = tasks.fit(&params.model, &audio, &params, Vec::new()).unwrap_err();
        assert!(fault.message.contains(words), "{fault}");
    }
}

#[test]
fn failing_task_is_an_error_only_where_the_settings_name_it() {
    let vector = signature(&[-1, 4], &[-1, 1]);
    let export = [("task", "classify"), ("names", "['dent']")];
    let (tasks, warnings) = open(&vector, &[], &export).unwrap();
    assert!(tasks.list().is_empty() && tasks.rejection().starts_with("it takes no images"), "{tasks:?}");
    assert!(tasks.rejection().contains("predict.input: "), "{tasks:?}");
    assert_eq!(warnings, [tasks.rejection()]);
    assert!(open(&vector, &[("model.toml", "[predict]")], &export).is_err());
}

#[test]
fn bare_classifier_gets_settings_that_load_and_no_warning() {
    for (input, classes, line) in [
        (IMAGE, 2, "size = [64, 32]"),
        (&[1, 28, 28, 1], 10, "layout = \"nhwc\""),
        (&[-1, 3, -1, -1], 1000, "1000 names"),
        (IMAGE, 1, "sigmoid"),
    ] {
        let classifier = signature(input, &[-1, classes]);
        let (tasks, warnings) = open(&classifier, &[], &[]).unwrap();
        let (_, toml) = tasks.rejection().split_once('\n').unwrap();
        assert!(warnings.is_empty() && toml.contains(line), "{toml}");
        let (tasks, _) = open(&classifier, &[("model.toml", toml)], &[]).unwrap();
        assert_eq!((tasks.list(), tasks.rejection()), (vec![Task::Predict], ""));
    }
}

#[test]
fn other_bare_models_have_no_rejection() {
    for other in [signature(&[-1, 4], &[-1, 2]), signature(IMAGE, IMAGE), signature(&[1, 3, 2, 2], &[1, 2])] {
        assert_eq!(open(&other, &[], &[]).unwrap().0.rejection(), "");
    }
}
