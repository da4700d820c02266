//! From a model's files to its settings and its responses, without a runtime.

mod layouts;

use std::{fs, path::Path};

use lineside_node_repository::{Signature, scan::ScannedModel, settings::Folder};
use lineside_wire::{TensorSpec, score_report::ScoreReport};
use serde_json::{Value, json};

use super::*;
use crate::{
    error::TaskError,
    kind::TaskKind as _,
    predict::{
        Options, Output, Predictor, parsed,
        settings::{Channels, CropRounding, Embedding, Filter},
    },
};

#[derive(Clone, Default)]
struct Export {
    signature: Signature,
    graph: ScannedModel,
    files: Vec<(&'static str, Value)>,
}

impl Export {
    fn new(inputs: &[(&str, &[i64])], outputs: &[(&str, &[i64])]) -> Self {
        let spec = |(name, shape): &(&str, &[i64])| {
            let datatype = match *name {
                "pixel_mask" | "orig_target_sizes" => Datatype::Int64,
                "pred_label" => Datatype::Bool,
                _ => Datatype::Fp32,
            };
            TensorSpec { name: (*name).to_owned(), datatype, shape: shape.to_vec() }
        };
        let signature = Signature {
            inputs: inputs.iter().map(spec).collect(),
            outputs: outputs.iter().map(spec).collect(),
        };
        Self { signature, ..Self::default() }
    }

    fn transformers(outputs: &[(&str, &[i64])], config: Value, preprocessor: Value) -> Self {
        let files = vec![("config.json", config), ("preprocessor_config.json", preprocessor)];
        Self { files, ..Self::new(&[("pixel_values", &[-1; 4])], outputs) }
    }

    fn classifier(preprocessor: Value) -> Self {
        let config = json!({
            "architectures": ["ResNetForImageClassification"], "model_type": "resnet",
            "id2label": {"0": "good", "1": "dent"},
        });
        Self::transformers(&[("logits", &[-1, 2])], config, preprocessor)
    }

    /// With one label and an input of 64 x 64.
    fn ultralytics(outputs: &[(&str, &[i64])], metadata: &[(&str, &str)]) -> Self {
        let mut export = Self::new(&[("images", &[1, 3, 64, 64])], outputs);
        let common = [("names", "{0: 'dent'}"), ("stride", "32"), ("imgsz", "[64, 64]")];
        let pairs =
            common.iter().chain(metadata).map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        export.graph.metadata = pairs.collect();
        export
    }

    fn load(&self, written: &str) -> Result<(Predict, Origins, Predictor), SettingError> {
        let home = tempfile::tempdir().unwrap();
        for (name, content) in &self.files {
            fs::write(home.path().join(name), content.to_string()).unwrap();
        }
        let folder = Folder::new(home.path(), &home.path().join("a.onnx"), Path::new("a.toml")).unwrap();
        let model = ModelContext {
            signature: &self.signature,
            folder: &folder,
            graph: &self.graph,
            analysis: &Default::default(),
        };
        assert!(Predict::is_implied(model) || written.contains("boxes ="));
        let (mut settings, mut origins) = (toml::from_str::<Predict>(written).unwrap(), Origins::default());
        complete(&mut settings, model, &mut origins)?;
        let mut again = settings.clone();
        complete(&mut again, model, &mut Origins::default()).unwrap();
        assert_eq!(again.resize, settings.resize, "the effective settings are valid as a model.toml");
        let predictor = Predictor::new(&settings, model)?;
        Ok((settings, origins, predictor))
    }

    fn settings(&self, written: &str) -> Predict {
        self.load(written).unwrap().0
    }

    fn rejection(&self) -> String {
        self.load("").unwrap_err().reason
    }

    /// For an image of 128 x 64.
    fn respond(
        &self,
        written: &str,
        outputs: &[Output],
    ) -> Result<lineside_wire::prediction::Prediction<f32>, String> {
        let predictor = self.load(written).unwrap().2;
        predictor
            .decode(outputs, &predictor.input.geometry.place([128, 64]), Options::default())
            .map_err(|error| error.to_string())
    }
}

/// `microsoft/resnet-18`, as it is downloaded.
fn resnet() -> Export {
    Export::classifier(json!({
        "crop_pct": 0.875, "do_normalize": true, "do_resize": true,
        "feature_extractor_type": "ConvNextFeatureExtractor",
        "image_mean": [0.485, 0.456, 0.406], "image_std": [0.229, 0.224, 0.225], "resample": 3, "size": 224,
    }))
}

#[test]
fn downloaded_resnet_gets_its_makers_settings() {
    let (settings, origins, _) = resnet().load("").unwrap();
    assert_eq!(
        (settings.resize, settings.resize_short, settings.size),
        (Some(Resize::Crop), Some(256), Some([224; 2]))
    );
    assert_eq!((settings.crop_rounding, settings.filter), (Some(CropRounding::Down), Some(Filter::Bicubic)));
    assert_eq!(
        (settings.activation, settings.std),
        (Some(Activation::Softmax), Some(vec![0.229, 0.224, 0.225]))
    );
    assert_eq!(settings.labels, ["good", "dent"]);
    assert_eq!(origins.of("predict.mean"), Some("preprocessor_config.json"));
    assert_eq!(origins.of("predict.labels"), Some("config.json"));
}

#[test]
fn written_settings_override_the_files() {
    let stretched = resnet().settings("resize = 'stretch'\nmean = [0.0]\nsoftmax = false");
    assert_eq!((stretched.resize_short, stretched.mean, stretched.activation), (None, Some(vec![0.0]), None));
    assert_eq!(resnet().settings("size = [320, 320]").resize_short, None);
    assert_eq!(
        resnet().settings("verdict = { ok = ['good'], min_score = 4.0 }").activation,
        None,
        "a limit for logits"
    );
    let ignored = resnet().settings("use_config = false\nsize = [8, 8]");
    assert_eq!(
        (ignored.resize, ignored.std, ignored.labels.len()),
        (Some(Resize::Stretch), Some(vec![1.0; 3]), 0)
    );
}

#[test]
fn each_processor_class_has_its_own_rule() {
    let of = |class: &str, mut file: Value| {
        file["image_processor_type"] = format!("{class}ImageProcessor").into();
        Export::classifier(file).settings("")
    };
    let vit = of("ViT", json!({"size": 384}));
    assert_eq!((vit.resize, vit.size, vit.mean), (Some(Resize::Stretch), Some([384; 2]), Some(vec![0.5; 3])));
    assert_eq!(of("ConvNext", json!({"size": {"shortest_edge": 384}})).resize, Some(Resize::Stretch));
    let bit = of("Bit", json!({"size": {"shortest_edge": 256}, "crop_size": {"height": 200, "width": 224}}));
    assert_eq!((bit.resize_short, bit.size), (Some(256), Some([224, 200])));
    assert_eq!(of("DeiT", json!({})).resize_to, Some([256; 2]));
    assert_eq!(of("Levit", json!({})).resize_short, Some(256));
    let mobile = of("MobileViT", json!({"size": 288, "crop_size": 256, "do_flip_channels": true}));
    assert_eq!((mobile.channels, mobile.mean), (Some(Channels::Bgr), Some(vec![0.0; 3])));
    let efficient = of("EfficientNet", json!({"rescale_offset": true}));
    assert_eq!(
        (efficient.size, efficient.mean, efficient.std),
        (Some([346; 2]), Some(vec![1.5; 3]), Some(vec![0.25; 3]))
    );
    assert_eq!(of("RTDetr", json!({"image_std": [0.2, 0.2, 0.2]})).std, Some(vec![1.0; 3]));
    assert_eq!(
        Export::classifier(json!({"size": 224})).settings("").resize_short,
        Some(256),
        "by the model_type"
    );
}

#[test]
fn unsupported_files_are_rejected_by_name() {
    let files = [
        (json!({"image_processor_type": "DonutImageProcessor"}), "DonutImageProcessor"),
        (json!({"do_thumbnail": true}), "do_thumbnail"),
        (json!({"pad_size": {"height": 8, "width": 8}}), "pad_size"),
        (json!({"resample": 5}), "resample = 5"),
        (json!({"do_resize": false}), "do_resize"),
        (json!({"size": {"max_height": 8, "max_width": 8}}), "form of size"),
    ];
    for (file, name) in files {
        let reason = Export::classifier(file).rejection();
        assert!(reason.contains(name) && reason.contains("use_config = false"), "{reason}");
    }
    let mut export = resnet();
    export.files.pop();
    assert!(export.rejection().contains("no preprocessor_config.json"));
    export.files[0].1["architectures"][0] = "SegformerForSemanticSegmentation".into();
    assert!(export.rejection().contains("SegformerForSemanticSegmentation"));
    assert!(
        Export::ultralytics(&[("output0", &[1, 64, 64])], &[("task", "semantic")])
            .rejection()
            .contains("semantic")
    );
}

#[test]
fn timm_is_read_nested_or_flat() {
    let of = |config: Value| {
        let export = Export::new(&[("x", &[-1; 4])], &[("y", &[-1, 2])]);
        Export { files: vec![("config.json", config)], ..export }.settings("")
    };
    let mut cfg =
        json!({"input_size": [3, 224, 224], "mean": [0.485, 0.456, 0.406], "std": [0.5], "crop_pct": 0.95});
    let nested = of(json!({"pretrained_cfg": cfg, "label_names": ["good", "dent"]}));
    assert_eq!((nested.resize_short, nested.crop_rounding), (Some(235), Some(CropRounding::Even)));
    assert_eq!((nested.activation, nested.labels.len()), (Some(Activation::Softmax), 2));
    cfg["crop_mode"] = "border".into();
    let flat = of(cfg);
    assert_eq!(
        (flat.resize, flat.resize_to, flat.pad),
        (Some(Resize::Fit), Some([235; 2]), Some([124, 116, 104]))
    );
}

#[test]
fn bare_model_gives_embeddings() {
    let of = |model_type: &str, outputs: &[(&str, &[i64])]| {
        let config = json!({"architectures": ["Dinov2Model"], "model_type": model_type});
        Export::transformers(outputs, config, json!({"image_processor_type": "BitImageProcessor"}))
    };
    let hidden: (&str, &[i64]) = ("last_hidden_state", &[-1, -1, 384]);
    assert_eq!(of("dinov2", &[hidden]).settings("").embedding, Some(Embedding::Cls));
    assert_eq!(
        of("dinov2", &[hidden, ("pooler_output", &[-1, 384])]).settings("").embedding,
        Some(Embedding::Pooled)
    );
    assert!(of("siglip", &[hidden]).rejection().contains("siglip"));
    assert_eq!(of("siglip", &[hidden]).settings("embedding = 'mean'").embedding, Some(Embedding::Mean));
}

#[test]
fn detr_gets_a_pixel_mask_and_unclipped_boxes() {
    let config =
        json!({"architectures": ["DetrForObjectDetection"], "model_type": "detr", "id2label": {"0": "dent"}});
    let preprocessor = json!({"feature_extractor_type": "DetrFeatureExtractor", "size": 8, "max_size": 12});
    let mut export =
        Export::transformers(&[("logits", &[1, 1, 2]), ("pred_boxes", &[1, 1, 4])], config, preprocessor);
    export.signature.inputs.extend(Export::new(&[("pixel_mask", &[-1; 3])], &[]).signature.inputs);
    let image = crate::predict::pixels::Image { width: 4, height: 2, channels: 1, bytes: vec![0; 8] };
    let (inputs, _) = export.load("").unwrap().2.input.tensors(&image.into(), 1).unwrap();
    assert_eq!((inputs[0].shape.dims(), inputs[1].shape.dims()), (&[1, 3, 6, 12][..], &[1, 6, 12][..]));
    let outputs = [Output::of(&[1, 1, 4], &[0.125, 0.5, 0.5, 0.5]), Output::of(&[1, 1, 2], &[99.0, 0.0])];
    let dent = json!({"label": "dent", "index": 0, "score": 1.0, "box": [-16.0, 16.0, 48.0, 48.0]});
    assert_eq!(parsed(export.respond("", &outputs).map_err(TaskError::Sent)), json!({"boxes": [dent]}));
    assert!(export.load("boxes = 'yolo'").unwrap_err().reason.contains("this is a DETR"));
}

#[test]
fn exports_without_metadata_are_recognised_by_their_tensors() {
    let image: (&str, &[i64]) = ("input", &[1, 3, 64, 32]);
    let rf_detr = Export::new(&[image], &[("dets", &[1, 300, 4]), ("labels", &[1, 300, 91])]).settings("");
    assert_eq!((rf_detr.boxes, rf_detr.activation), (Some(BoxForm::Detr), Some(Activation::Sigmoid)));

    let outputs: [(&str, &[i64]); 3] =
        [("labels", &[1, 300]), ("boxes", &[1, 300, 4]), ("scores", &[1, 300])];
    let rt_detr = Export::new(&[image, ("orig_target_sizes", &[-1, 2])], &outputs).load("").unwrap().2;
    let image = crate::predict::pixels::Image { width: 1, height: 1, channels: 1, bytes: vec![0] };
    let (inputs, _) = rt_detr.input.tensors(&image.into(), 1).unwrap();
    assert_eq!(crate::numbers::elements::<i64>(&inputs[1]), [32, 64]);

    let outputs: [(&str, &[i64]); 3] =
        [("pred_score", &[-1]), ("pred_label", &[-1]), ("anomaly_map", &[-1, 1, 96, 128])];
    let anomalib = Export::new(&[("input", &[-1, 3, -1, -1])], &outputs);
    let settings = anomalib.settings("");
    assert_eq!((settings.size, settings.threshold), (Some([128, 96]), Some(0.5)));
    assert_eq!(settings.classes_output.as_deref(), Some("pred_label"));
    assert_eq!(anomalib.settings("threshold = 0.3").classes_output, None);
    assert!(!anomalib.settings("output = 'pred_score'").is_anomaly(), "an explicit classifier stays one");
}

#[test]
fn ultralytics_export_gets_its_makers_defaults() {
    let mut export = Export::ultralytics(&[("output0", &[1, 5, -1])], &[("task", "detect")]);
    let settings = export.settings("boxes = 'yolo'");
    assert_eq!(
        (settings.boxes, settings.nms, settings.max_boxes),
        (Some(BoxForm::YoloV8), Some(0.7), Some(300))
    );
    assert_eq!(settings.stride, None);
    export.signature.inputs[0].shape = vec![-1, 3, -1, -1];
    assert_eq!(export.settings("").stride, Some(32));

    let two = [Output::of(&[1, 5, 2], &[10.0, 50.0, 10.0, 10.0, 4.0, 4.0, 4.0, 4.0, 0.5, 0.75])];
    assert_eq!(parsed(export.respond("max_boxes = 2", &two).map_err(TaskError::Sent)).get("truncated"), None);
    let cut = parsed(export.respond("max_boxes = 1\n[verdict]", &two).map_err(TaskError::Sent));
    let dent = json!({"label": "dent", "index": 0, "score": 0.75, "box": [96.0, 16.0, 104.0, 24.0]});
    assert_eq!(cut, json!({"boxes": [dent], "truncated": true, "verdict": "NOK"}));
}

#[test]
fn ultralytics_tasks_give_their_shapes_in_pixels_of_the_image() {
    // The image is halved, and has 16 pixels of padding above it.
    let first = |metadata: &[(&str, &str)], row: &[f32]| {
        let export = Export::ultralytics(&[("output0", &[1, -1, row.len() as i64])], metadata);
        let response = export.respond("", &[Output::of(&[1, 1, row.len() as u64], row)]);
        parsed(response.map_err(TaskError::Sent))["boxes"][0].clone()
    };
    let pose =
        first(&[("task", "pose"), ("kpt_shape", "[1, 3]")], &[20.0, 30.0, 8.0, 4.0, 0.5, 21.0, 31.0, 0.25]);
    assert_eq!(pose["keypoints"], json!([[42.0, 30.0, 0.25]]));
    let quarter = std::f32::consts::FRAC_PI_2;
    let obb = first(&[("task", "obb")], &[20.0, 30.0, 8.0, 4.0, 0.5, quarter]);
    assert_eq!(
        (&obb["box"], &obb["rotated"]["size"]),
        (&json!([36.0, 20.0, 44.0, 36.0]), &json!([16.0, 8.0]))
    );
    assert_eq!(obb["rotated"]["corners"], json!([[36.0, 36.0], [44.0, 36.0], [44.0, 20.0], [36.0, 20.0]]));
    assert_eq!(
        first(&[("task", "obb"), ("end2end", "True")], &[20.0, 30.0, 8.0, 4.0, 0.5, 0.0, quarter]),
        obb
    );
    let rt_detr = first(&[("task", "detect"), ("head", "RTDETRDecoder")], &[0.5, 0.5, 0.25, 0.5, 0.5, 0.0]);
    assert_eq!(rt_detr["box"], json!([48.0, 16.0, 80.0, 48.0]));

    let outputs: [(&str, &[i64]); 2] = [("output0", &[1, 2, 7]), ("output1", &[1, 1, 1, 1])];
    let segment = Export::ultralytics(&outputs, &[("task", "segment"), ("args", "{'nms': True}")]);
    let rows = [10.0, 20.0, 13.0, 22.0, 0.5, 0.0, 1.0, 30.0, 20.0, 33.0, 22.0, 0.5, 0.0, -1.0];
    let outputs = [Output::of(&[1, 2, 7], &rows), Output::of(&[1, 1, 1, 1], &[1.0])];
    let boxes = parsed(segment.respond("", &outputs).map_err(TaskError::Sent))["boxes"].clone();
    assert_eq!(boxes[0]["polygons"], json!([[[20.0, 8.0], [20.0, 10.0], [24.0, 10.0], [24.0, 8.0]]]));
    assert_eq!(boxes.get(1), None, "its mask is empty");
    assert_eq!(
        parsed(segment.respond("polygons = false", &outputs).map_err(TaskError::Sent))["boxes"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
}

#[test]
fn implausible_boxes_get_no_verdict() {
    let export = Export::ultralytics(&[("output0", &[1, 1, 6])], &[("task", "detect"), ("end2end", "True")]);
    let error = |row: [f32; 6]| export.respond("[verdict]", &[Output::of(&[1, 1, 6], &row)]).unwrap_err();
    assert!(error([30.0, 30.0, 8.0, 8.0, 0.9, 0.0]).contains("inverted box"));
    assert!(error([0.0, 0.0, 8.0, 8.0, 70.0, 0.0]).contains("score 70, outside 0 to 1"));
}

#[test]
fn whole_numbers_in_the_files_may_be_floats() {
    let settings =
        Export::classifier(json!({"size": {"shortest_edge": 224.0}, "resample": 3.0})).settings("");
    assert_eq!((settings.size, settings.filter), (Some([224; 2]), Some(Filter::Bicubic)));
    assert!(Export::classifier(json!({"size": 224.5})).rejection().contains("size"));
}

#[test]
fn sparse_files_work_where_they_are_unambiguous() {
    let stated = json!({"size": {"height": 8, "width": 6}, "image_mean": 0.25, "image_std": 0.5});
    let mut export = Export::new(&[("x", &[-1; 4])], &[("logits", &[-1, 2])]);
    export.files = vec![("preprocessor_config.json", stated.clone())];
    let settings = export.settings("");
    assert_eq!(
        (settings.size, settings.mean, settings.activation),
        (Some([6, 8]), Some(vec![0.25; 3]), Some(Activation::Softmax))
    );
    export.files[0].1["size"] = 8.into();
    assert!(export.rejection().contains("no image_processor_type"), "a square, or the short side");

    let of = |architecture: &str, outputs: &[(&str, &[i64])]| {
        Export::transformers(outputs, json!({"architectures": [architecture]}), stated.clone()).settings("")
    };
    let queries: [(&str, &[i64]); 2] = [("logits", &[1, 9, 3]), ("pred_boxes", &[1, 9, 4])];
    assert_eq!(of("DetrForObjectDetection", &queries).activation, Some(Activation::Softmax));
    assert_eq!(of("RTDetrForObjectDetection", &queries).activation, Some(Activation::Sigmoid));
    let config = json!({"architectures": ["Dinov2Model"]});
    let dino = Export::transformers(&[("last_hidden_state", &[1, 3, 4])], config, json!({}));
    assert_eq!(dino.settings("").embedding, Some(Embedding::Cls));
}

#[test]
fn sparse_ultralytics_metadata_is_not_misread() {
    let early = Export::ultralytics(&[("output0", &[1, 300, 6])], &[("task", "detect")]);
    assert_eq!(early.settings("").boxes, Some(BoxForm::End2End));
    let mut obb = Export::ultralytics(&[("output0", &[1, 7, 84])], &[("task", "obb")]);
    obb.graph.metadata.remove("names");
    assert_eq!(obb.settings("boxes = 'yolo'").rotated, Some(true));
}

#[test]
fn report_has_weak_boxes_but_not_the_duplicates_of_confident_ones() {
    use crate::report::ReportRequest;

    let export = Export::ultralytics(&[("output0", &[1, 3, 6])], &[("task", "detect"), ("end2end", "True")]);
    let predictor = export.load("[verdict]").unwrap().2;
    let report = |third: [f32; 6]| {
        let rows = [[0.0, 0.0, 20.0, 20.0, 0.9, 0.0], [0.0, 0.0, 20.0, 21.0, 0.2, 0.0], third];
        let outputs = [Output::of(&[1, 3, 6], rows.as_flattened())];
        assert_eq!(
            parsed(export.respond("[verdict]", &outputs).map_err(TaskError::Sent))["boxes"]
                .as_array()
                .unwrap()
                .len(),
            1
        );
        let wanted = ReportRequest { confidence: true, band: Some([0.1, 0.25]) };
        predictor.report(&outputs, &predictor.input.geometry.place([128, 64]), wanted).unwrap()
    };
    assert_eq!(report([40.0, 40.0, 50.0, 50.0, 0.15, 0.0]), ScoreReport::Scores(Some(vec![0.15])));
    assert_eq!(report([40.0, 40.0, 50.0, 50.0, 0.05, 0.0]), ScoreReport::Scores(Some(Vec::new())));
    assert_eq!(
        report([50.0, 50.0, 40.0, 40.0, 0.15, 0.0]),
        ScoreReport::Scores(Some(Vec::new())),
        "inverted"
    );
    assert_eq!(report([f32::NAN, 40.0, 50.0, 50.0, 0.15, 0.0]), ScoreReport::Scores(None));
}
