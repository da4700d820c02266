//! Images in, labels and boxes out.

use std::fs;

use image::{
    ExtendedColorType, ImageEncoder as _,
    codecs::{jpeg::JpegEncoder, png::PngEncoder},
};
use lineside_wire::{Datatype, FaultCode, ModelState, ModelVersion, Parameter, Task, bytes_tensor};
use serde_json::json;

use super::{LAMP, lamp, png, prediction, put, reason, refused, start_node};
use crate::tests::{
    graph::{FLOAT, Network, Type, one_node, with_metadata},
    onnx::{models, samples},
    test_node::Request,
};

fn jpeg(width: u32, height: u32, colour: [u8; 3]) -> Vec<u8> {
    let mut file = Vec::new();
    let pixels = colour.repeat((width * height) as usize);
    let encoder = JpegEncoder::new_with_quality(&mut file, 95);
    encoder.write_image(&pixels, width, height, ExtendedColorType::Rgb8).unwrap();
    file
}

#[tokio::test]
async fn an_image_gets_labels_and_a_word() {
    let home = lamp(LAMP);
    let fixture = start_node(home.path()).await;
    assert_eq!(fixture.state("lamp", 1).tasks, [Task::Predict]);
    let send = |file: Vec<u8>| fixture.send(Request::of("lamp").image(&file));

    let green = prediction(&send(png(8, 8, [51, 255, 0])).await.unwrap());
    let labels = json!([
        {"label": "green", "index": 1, "score": 1.0},
        {"label": "red", "index": 0, "score": 0.2},
        {"label": "blue", "index": 2, "score": 0.0},
    ]);
    assert_eq!(green["verdict"], "OK");
    for (label, expected) in green["labels"].as_array().unwrap().iter().zip(labels.as_array().unwrap()) {
        assert_eq!((&label["label"], &label["index"]), (&expected["label"], &expected["index"]));
        let off = label["score"].as_f64().unwrap() - expected["score"].as_f64().unwrap();
        assert!(off.abs() < 1e-5, "{label}");
    }
    assert!(green.get("boxes").is_none());
    let red = prediction(&send(jpeg(123, 45, [250, 20, 20])).await.unwrap());
    assert_eq!((&red["labels"][0]["label"], &red["verdict"]), (&json!("red"), &json!("NOK")));

    let request = Request::of("lamp").image(&png(8, 8, [51, 255, 0]));
    let two = request.clone().parameter("top_k", Parameter::Integer(2));
    assert_eq!(prediction(&fixture.send(two).await.unwrap())["labels"].as_array().unwrap().len(), 2);
    let high = request.parameter("threshold", Parameter::Number(0.5));
    let high = prediction(&fixture.send(high).await.unwrap());
    assert_eq!((high["labels"].as_array().unwrap().len(), &high["verdict"]), (1, &json!("OK")));
}

#[tokio::test]
async fn the_sample_models_judge_their_sample_pictures() {
    let fixture = start_node(&models().join("repository")).await;
    assert_eq!(fixture.state("color", 1).tasks, [Task::Predict]);
    assert_eq!(fixture.state("embed", 1).tasks, [Task::Embed]);
    assert_eq!(fixture.state("add", 1).tasks, []);
    for image in samples("color/labels.json")["images"].as_array().unwrap() {
        let file = fs::read(models().join("samples/color").join(image["file"].as_str().unwrap())).unwrap();
        let result = prediction(&fixture.send(Request::of("color").image(&file)).await.unwrap());
        assert_eq!((&result["labels"][0]["label"], &result["verdict"]), (&image["label"], &image["verdict"]));
        let off = result["labels"][0]["score"].as_f64().unwrap() - image["score"].as_f64().unwrap();
        assert!(off.abs() < 1e-3, "{result}");
    }
    let sheet = samples("surface-defects/labels.json");
    for image in sheet["images"].as_array().unwrap().iter().step_by(9) {
        let file = models().join("samples/surface-defects").join(image["file"].as_str().unwrap());
        let request = Request::of("surface-defects").image(&fs::read(file).unwrap());
        let result = prediction(&fixture.send(request).await.unwrap());
        assert_eq!(result["labels"][0]["label"], image["expected"]);
        assert_eq!(result["verdict"], if image["expected"] == "ok" { "OK" } else { "NOK" });
    }
}

#[tokio::test]
async fn what_is_no_image_is_refused_and_the_node_serves_on() {
    let home = lamp(LAMP);
    let fixture = start_node(home.path()).await;
    let green = png(8, 8, [0, 200, 0]);
    let mut huge = green.clone();
    huge[16..24].fill(0x7f);
    let wrong = [
        (b"a text".to_vec(), "not a JPEG, PNG, BMP or TIFF: it begins with \"a text\""),
        (huge, "2139062143 x 2139062143 pixels: at most 50000000"),
        (green[..green.len() - 20].to_vec(), "the PNG file is broken"),
        (Vec::new(), "it is empty"),
    ];
    for (file, words) in wrong {
        refused(&fixture.send(Request::of("lamp").image(&file)).await.unwrap_err(), words);
    }
    let two = bytes_tensor([&green[..], &green[..]]).unwrap();
    let two = Request::of("lamp").task(Task::Predict).input(Task::IMAGE, Datatype::Bytes, &[2], two);
    refused(&fixture.send(two).await.unwrap_err(), "takes one image per call");
    let other = Request::of("lamp").task(Task::Predict).floats("x", &[1], &[1.0]);
    refused(&fixture.send(other).await.unwrap_err(), "lamp takes one input of BYTES for predict: image");
    let image = Request::of("lamp").image(&green);
    let many = image.clone().parameter("top_k", Parameter::Integer(0));
    refused(&fixture.send(many).await.unwrap_err(), "top_k must be an integer from 1 to 1000");
    let text = image.clone().parameter("threshold", Parameter::Text("high".to_owned()));
    refused(&fixture.send(text).await.unwrap_err(), "threshold must be a number");
    refused(&fixture.send(image.clone().output("label")).await.unwrap_err(), "gives prediction for predict");
    refused(&fixture.send(image.clone().classes("y", 1)).await.unwrap_err(), "applies only to raw outputs");
    assert!(fixture.send(image).await.is_ok());
    let done = &fixture.statistics(Some("lamp")).await.unwrap()[0];
    assert_eq!((done.success.count, done.fail.count, done.execution_count), (1, 4, 1));
}

#[tokio::test]
async fn a_model_without_the_section_says_what_it_can() {
    let home = lamp("");
    put(&home, "plain.onnx", &one_node("Identity", &Type::Row(FLOAT), &Type::Row(FLOAT), &[]));
    let fixture = start_node(home.path()).await;
    let fault = fixture.send(Request::of("plain").image(&png(1, 1, [0; 3]))).await.unwrap_err();
    refused(&fault, "plain takes no image: it takes only raw tensors (x)");
    assert!(fault.message.contains("a section [predict] in its model.toml"), "{fault}");
    refused(&fixture.send(Request::of("plain").texts(&["weld"])).await.unwrap_err(), "section [embed]");

    // A single-file model has its settings beside it, which are read at load.
    put(&home, "plain.toml", b"[predict]\n");
    let result = fixture.load("plain").await.unwrap_err();
    assert!(result.message.contains("plain.toml line 1, predict.input: x has the shape [-1]"), "{result}");
    assert!(result.message.contains("what was loaded before keeps serving"), "{result}");
    assert_eq!(fixture.state("plain", 1).state, ModelState::Ready);
}

#[tokio::test]
async fn wrong_settings_keep_a_model_from_serving_and_say_where() {
    let cases = [
        (
            "[predict]\nreszie = \"fit\"\n",
            "lamp/model.toml line 2: there is no key \"reszie\" here; did you mean \"resize\"?",
        ),
        ("[predict]\nsize = [9, 8]\n", "line 2, predict.size: the model's width is 8, not 9"),
        (
            "[predict]\nlabels = [\"a\"]\n",
            "line 2, predict.labels: there are 1 labels, but the output \"y\" has 3",
        ),
        ("[predict]\noutput = \"z\"\n", "line 2, predict.output: the model has no output \"z\""),
        ("[predict]\nchannels = \"gray\"\n", "line 2, predict.channels: Gray has 1, but the input's shape"),
        ("[predict]\nstd = [1.0, 0.0, 1.0]\n", "line 2, predict.std: must not be 0"),
        ("[predict]\nmean = [nan]\n", "line 2, predict.mean: holds a value that is not a number"),
        ("[predict]\nmean = [1.0, 2.0]\n", "line 2, predict.mean: has 2 numbers for 3 channels"),
        ("[predict]\npad = [0, 0, 256]\n", "line 2, pad: invalid value"),
        ("[predict]\ntop_k = 0\n", "line 2, predict.top_k: 0 is not 1 to 1000"),
        ("[predict]\nnms = 0.5\n", "line 2, predict.nms: applies only with boxes"),
        ("[predict]\nboxes = \"xyxy\"\n", "line 1, predict.boxes_output: is missing"),
        (
            "[predict]\nlabels_file = \"../../etc/passwd\"\n",
            "line 2, predict.labels_file: \"../../etc/passwd\" leads out",
        ),
        ("[predict]\nlabels_file = \"none.txt\"\n", "there is no file none.txt"),
        ("[predict.verdict]\nok = [\"green\"]\n", "line 2, predict.verdict.ok: there is no label \"green\""),
        ("[predict.verdict]\n", "line 1, predict.verdict.ok: names no label"),
        ("[embed]\n", "line 1, embed: the model has an input \"x\": the supported inputs are input_ids"),
        ("[predict\n", "lamp/model.toml line 1"),
    ];
    let home = lamp("");
    let fixture = start_node(home.path()).await;
    fixture.unload("lamp").await.unwrap();
    for (settings, words) in cases {
        put(&home, "lamp/model.toml", settings.as_bytes());
        assert_eq!(fixture.load("lamp").await.unwrap_err().code, FaultCode::ModelRejected);
        let result = reason(&fixture, "lamp");
        assert!(result.contains(words), "{settings}{result}");
    }
    put(&home, "lamp/model.toml", &vec![b'#'; (64 << 10) + 1]);
    fixture.load("lamp").await.unwrap_err();
    assert!(reason(&fixture, "lamp").contains("is larger than 65536 bytes"));
    put(&home, "lamp/model.toml", b"\xff");
    fixture.load("lamp").await.unwrap_err();
    assert!(reason(&fixture, "lamp").contains("is not UTF-8"));
    put(&home, "lamp/labels.txt", b"red\r\ngreen\nblue\n");
    put(&home, "lamp/model.toml", b"[predict]\nlabels_file = \"labels.txt\"\n");
    fixture.load("lamp").await.unwrap();
    let result = fixture.send(Request::of("lamp").image(&png(8, 8, [0, 0, 99]))).await.unwrap();
    assert_eq!(prediction(&result)["labels"][0]["label"], "blue");
}

#[tokio::test]
async fn a_second_version_beside_a_single_file_keeps_what_the_first_could() {
    let home = lamp("");
    let file = |path: &str| home.path().join(path);
    fs::rename(file("lamp/1/model.onnx"), file("lamp.onnx")).unwrap();
    fs::remove_dir_all(file("lamp")).unwrap();
    put(
        &home,
        "lamp.toml",
        LAMP.replace("labels = [\"red\", \"green\", \"blue\"]", "labels_file = \"l.txt\"").as_bytes(),
    );
    put(&home, "l.txt", b"red\ngreen\nblue\n");
    put(&home, "lamp/2/model.onnx", &fs::read(file("lamp.onnx")).unwrap());
    let fixture = start_node(home.path()).await;
    let green = fixture.send(Request::of("lamp").image(&png(8, 8, [51, 255, 0]))).await.unwrap();
    assert_eq!((green.version, &prediction(&green)["verdict"]), (ModelVersion(2), &json!("OK")));
}

/// A model with `metadata` that returns its input as rows of six pixels.
fn rows_of_six(metadata: &[(&str, &str)]) -> Vec<u8> {
    let image = Type::Dims(FLOAT, &[1, 4, 6, 1]);
    let rows = Type::Dims(FLOAT, &[4, 6]);
    with_metadata(one_node("Squeeze", &image, &rows, &[]), metadata)
}

#[tokio::test]
async fn an_export_of_yolo_serves_pictures_without_any_settings() {
    let metadata =
        [("task", "detect"), ("end2end", "True"), ("stride", "32"), ("names", "{0: 'scratch', 1: 'dent'}")];
    let home = tempfile::tempdir().unwrap();
    put(&home, "alone.onnx", &rows_of_six(&metadata));
    put(&home, "judged.onnx", &rows_of_six(&metadata));
    put(&home, "judged.toml", b"[predict.verdict]\nok = [\"scratch\"]\n");
    let settings =
        |boxes: &str| format!("[predict]\nboxes = \"{boxes}\"\nlabels = [\"scratch\", \"dent\"]\n");
    put(&home, "silent.onnx", &rows_of_six(&[]));
    put(&home, "silent.toml", settings("yolo").as_bytes());
    put(&home, "said.onnx", &rows_of_six(&[]));
    put(&home, "said.toml", settings("end2end").as_bytes());
    let fixture = start_node(home.path()).await;

    let mut file = Vec::new();
    let dent = [51, 51, 255, 255, 204, 255];
    let pixels = [&dent[..], &[0; 18]].concat();
    PngEncoder::new(&mut file).write_image(&pixels, 6, 4, ExtendedColorType::L8).unwrap();
    let declared = |model: &str| fixture.state(model, 1).engine.unwrap().declared;
    let own = r#"{"end2end":"True","names":"{0: 'scratch', 1: 'dent'}","stride":"32","task":"detect"}"#;
    assert_eq!(declared("alone").parameters["metadata"], own);
    assert!(!declared("said").parameters.contains_key("metadata"));
    for model in ["alone", "judged", "said"] {
        let result = prediction(&fixture.send(Request::of(model).image(&file)).await.unwrap());
        let boxes = result["boxes"].as_array().unwrap();
        assert_eq!((boxes.len(), &boxes[0]["label"]), (1, &json!("dent")), "{model}: {result}");
        assert_eq!(boxes[0]["box"], json!([0.2, 0.2, 1.0, 1.0]), "{model}");
        assert_eq!(result.get("verdict"), (model == "judged").then_some(&json!("NOK")), "{model}");
    }
    let result = reason(&fixture, "silent");
    assert!(result.starts_with("silent.toml line 2, predict.boxes: of the output"), "{result}");
    assert!(result.contains("can be read as \"yolov8\"") && result.contains("or as \"end2end\""), "{result}");
}

#[tokio::test]
async fn boxes_are_told_in_pixels_of_the_image_that_was_sent() {
    let home = tempfile::tempdir().unwrap();
    // The output equals the input. Each row of five pixels is a box: centre, width and height relative to the input,
    // and the score of the only label.
    let image = Type::Dims(FLOAT, &[1, 3, 5, 1]);
    let rows = Type::Dims(FLOAT, &[3, 5]);
    put(&home, "find/1/model.onnx", &one_node("Squeeze", &image, &rows, &[]));
    let settings = "[predict]\nlayout = \"nhwc\"\nfilter = \"nearest\"\nboxes = \"yolo\"\n\
                    coordinates = \"relative\"\nlabels = [\"pore\"]\nmean = [0]\n[predict.verdict]\n";
    put(&home, "find/model.toml", settings.as_bytes());
    let fixture = start_node(home.path()).await;
    let found = async |rows: [[u8; 5]; 3], threshold: Option<f64>| {
        // Each pixel twice, in both directions.
        let twice = |row: [u8; 5]| {
            [row.map(|value| [value; 2]).concat(), row.map(|value| [value; 2]).concat()].concat()
        };
        let mut file = Vec::new();
        let pixels = rows.map(twice).concat();
        PngEncoder::new(&mut file).write_image(&pixels, 10, 6, ExtendedColorType::L8).unwrap();
        let request = Request::of("find").image(&file);
        let request = match threshold {
            Some(threshold) => request.parameter("threshold", Parameter::Number(threshold)),
            None => request,
        };
        prediction(&fixture.send(request).await.unwrap())
    };
    let pore = [51, 51, 51, 102, 204];
    // A duplicate of the pore with a lower score, and a box that scores almost zero.
    let result = found([pore, [51, 51, 51, 102, 153], [204, 204, 51, 51, 5]], None).await;
    let label = json!({"label": "pore", "index": 0, "score": 0.8, "box": [1.0, 0.0, 3.0, 2.4]});
    let shown = result["boxes"].as_array().unwrap();
    assert_eq!((shown.len(), &shown[0]["label"], &shown[0]["index"]), (1, &label["label"], &label["index"]));
    for (corner, expected) in shown[0]["box"].as_array().unwrap().iter().zip(label["box"].as_array().unwrap())
    {
        assert!((corner.as_f64().unwrap() - expected.as_f64().unwrap()).abs() < 0.011, "{result}");
    }
    assert_eq!((&result["verdict"], result.get("labels")), (&json!("NOK"), None));
    // A request threshold that hides all boxes does not make the part OK.
    let blind = found([pore, pore, pore], Some(0.99)).await;
    assert_eq!((blind["boxes"].as_array().unwrap().len(), &blind["verdict"]), (0, &json!("NOK")));
    let all = found([pore, pore, [204, 204, 51, 51, 5]], Some(0.0)).await;
    assert_eq!(all["boxes"].as_array().unwrap().len(), 2);
    let clean = found([[51, 51, 51, 51, 0]; 3], None).await;
    assert_eq!(clean, json!({"boxes": [], "verdict": "OK"}));
}

#[tokio::test]
async fn broken_config_does_not_take_the_task_from_a_serving_version() {
    let home = lamp("");
    put(&home, "lamp/model.toml", b"");
    put(&home, "lamp/config.json", br#"{"architectures": ["ViTForImageClassification"]}"#);
    put(&home, "lamp/preprocessor_config.json", br#"{"size": 8}"#);
    let fixture = start_node(home.path()).await;
    put(&home, "lamp/config.json", b"{");
    let result = fixture.load("lamp").await.unwrap_err();
    assert!(result.message.contains("config.json") && result.message.contains("keeps serving"), "{result}");
    assert!(fixture.send(Request::of("lamp").image(&png(8, 8, [0; 3]))).await.is_ok());
}

#[tokio::test]
async fn files_beside_a_classifier_are_applied() {
    let home = lamp("");
    let long = "green, ".repeat(20);
    let config = json!({"architectures": ["ViTForImageClassification"], "id2label": {"0": "red", "1": long, "2": "blue"}});
    put(&home, "lamp/config.json", config.to_string().as_bytes());
    put(
        &home,
        "lamp/preprocessor_config.json",
        br#"{"image_processor_type": "ViTImageProcessor", "size": 8}"#,
    );
    put(&home, "lamp/model.toml", b"[predict]\n");
    let fixture = start_node(home.path()).await;
    let best = &prediction(&fixture.send(Request::of("lamp").image(&png(9, 7, [0, 255, 0]))).await.unwrap())
        ["labels"][0];
    assert_eq!(best["label"], long);
    // The softmax of -1, 1, -1.
    assert!((best["score"].as_f64().unwrap() - 0.787).abs() < 1e-3, "{best}");
    let settings = fixture.state("lamp", 1).engine.unwrap().tasks.remove(0).settings;
    let mean = settings.iter().find(|setting| setting.key == "predict.mean").unwrap();
    assert_eq!((mean.value.as_str(), mean.origin.as_str()), ("[0.5, 0.5, 0.5]", "preprocessor_config.json"));
    let heatmap = Request::of("lamp").image(&png(1, 1, [0; 3])).parameter("heatmap", Parameter::Bool(true));
    refused(&fixture.send(heatmap).await.unwrap_err(), "lamp has no heat map");
}

#[tokio::test]
async fn an_empty_labels_file_gets_a_warning() {
    let home = lamp("[predict]\nlabels_file = \"labels.txt\"\n");
    put(&home, "lamp/labels.txt", b"\n");
    let warnings = start_node(home.path()).await.state("lamp", 1).engine.unwrap().warnings;
    assert!(warnings.iter().any(|warning| warning.contains("labels.txt is empty")), "{warnings:?}");
}

#[tokio::test]
async fn a_detector_with_implausible_scores_is_rejected_at_load() {
    let home = tempfile::tempdir().unwrap();
    put(&home, "find.onnx", &rows_of_six(&[]));
    // A black image becomes rows of 12.
    put(&home, "find.toml", b"[predict]\nboxes = \"end2end\"\nmean = [-12.0]\n");
    let result = reason(&start_node(home.path()).await, "find");
    assert!(
        result.contains("line 2, predict.boxes") && result.contains("score 12, outside 0 to 1"),
        "{result}"
    );
}

#[tokio::test]
async fn an_export_of_anomalib_gives_a_verdict_and_a_heat_map() {
    let network = Network {
        nodes: &[
            ("Identity", "", &["input"], &["anomaly_map"]),
            ("GlobalMaxPool", "", &["input"], &["pred_score"]),
        ],
        inputs: &[("input", Type::Dims(FLOAT, &[1, 1, 4, 6]))],
        outputs: &[
            ("pred_score", Type::Dims(FLOAT, &[1, 1, 1, 1])),
            ("anomaly_map", Type::Dims(FLOAT, &[1, 1, 4, 6])),
        ],
        ..Network::default()
    };
    let home = tempfile::tempdir().unwrap();
    put(&home, "seal.onnx", &network.to_bytes());
    let fixture = start_node(home.path()).await;
    let request = |gray| Request::of("seal").image(&png(9, 9, [gray; 3]));
    let mut good = prediction(&fixture.send(request(51)).await.unwrap());
    assert!((good["anomaly"]["score"].take().as_f64().unwrap() - 0.2).abs() < 1e-6);
    assert_eq!(
        good,
        json!({"anomaly": {"score": null, "threshold": 0.5, "anomalous": false}, "verdict": "OK"})
    );
    let black = fixture.send(request(0)).await.unwrap_err();
    assert!(black.message.contains("the whole frame is black"), "{black}");
    let bad =
        prediction(&fixture.send(request(200).parameter("heatmap", Parameter::Bool(true))).await.unwrap());
    assert_eq!((&bad["verdict"], &bad["heatmap"]["width"]), (&json!("NOK"), &json!(6)));
}
