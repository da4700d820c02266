//! One object, encoded as each detector's maker does, comes back with its label and box, or the part is not OK.

use super::{Export, Output, json, parsed};
use crate::{error::TaskError, kind::Handler as _};

const LABELS: [&str; 3] = ["crack", "dent", "pore"];
const SCORE: f32 = 0.75;

/// The same box in an input of 64 x 64.
const CORNERS: [f32; 4] = [24.0, 16.0, 40.0, 48.0];
const CENTRE: [f32; 4] = [32.0, 32.0, 16.0, 32.0];
const FRACTIONS: [f32; 4] = [0.5, 0.5, 0.25, 0.5];

const XYXY: &str = "boxes = 'xyxy'\nboxes_output = 'b'\nscores_output = 's'";

fn one_hot(width: usize, at: usize, [low, high]: [f32; 2]) -> Vec<f32> {
    (0..width).map(|slot| if slot == at { high } else { low }).collect()
}

/// An output of 300 rows, of which all but the first are `fill`.
fn padded(row: &[&[f32]], fill: f32) -> Output {
    let mut values = row.concat();
    let width = values.len();
    values.resize(300 * width, fill);
    Output::of(&[1, 300, width as u64], &values)
}

/// An export without metadata.
fn export(names: &[&str], outputs: &[Output]) -> Export {
    let shape = |output: &Output| Vec::from_iter(output.dims.iter().map(|dim| dim.cast_signed()));
    let shapes = Vec::from_iter(outputs.iter().map(shape));
    let outputs = Vec::from_iter(names.iter().copied().zip(shapes.iter().map(Vec::as_slice)));
    Export::new(&[("input", &[1, 3, 64, 64])], &outputs)
}

/// Every label but that of `class` passes, so any other reading gives OK.
fn settings(keys: &str, count: usize, class: usize) -> String {
    let labels = &LABELS[..count];
    let ok = Vec::from_iter(labels.iter().filter(|label| **label != LABELS[class]));
    format!("{keys}\nresize = 'stretch'\nlabels = {labels:?}\nverdict.ok = {ok:?}")
}

#[track_caller]
fn assert_found(response: Result<lineside_wire::prediction::Prediction<f32>, String>, class: usize) {
    let mut response = parsed(response.map_err(TaskError::Sent));
    let score = response["boxes"][0]["score"].take().as_f64().unwrap();
    assert!((score - f64::from(SCORE)).abs() < 0.001, "{score}");
    let found =
        json!({"label": LABELS[class], "index": class, "score": null, "box": [48.0, 16.0, 80.0, 48.0]});
    assert_eq!(response, json!({"boxes": [found], "verdict": "NOK"}));
}

/// Each class of a model with 1, 2 and 3 of them, in each variant.
fn cases<T: Copy>(variants: &[T]) -> impl Iterator<Item = (usize, usize, T)> {
    let classes = (1..=LABELS.len()).flat_map(|count| (0..count).map(move |class| (count, class)));
    classes.flat_map(move |(count, class)| variants.iter().map(move |variant| (count, class, *variant)))
}

#[test]
fn spare_score_never_passes_a_defect() {
    let variants =
        [0, 1].map(|first_id| [(first_id, true, false), (first_id, true, true), (first_id, false, false)]);
    for (count, class, (first_id, is_detr, is_dynamic)) in cases(variants.as_flattened()) {
        let background = if first_id == 1 { "first" } else { "last" };
        let (keys, names, sides, levels) = if is_detr {
            ("", ["dets", "labels"], FRACTIONS, [-9.0, 3.0_f32.ln()])
        } else {
            (XYXY, ["b", "s"], CORNERS, [0.0, SCORE])
        };
        let outputs =
            |slot| [padded(&[&sides], 0.0), padded(&[&one_hot(count + 1, slot, levels)], levels[0])];
        let (defect, nothing) = (outputs(first_id + class), outputs(usize::MAX));
        let mut export = export(&names, &defect);
        if is_dynamic {
            export.signature.outputs[1].shape = vec![-1; 3];
        }
        let unstated = settings(keys, count, class);
        let response = export.respond(&unstated, &defect);
        if is_detr && first_id + class == count {
            assert!(response.unwrap_err().contains("background = \"first\""));
        } else {
            assert_eq!(parsed(response.map_err(TaskError::Sent))["verdict"], "NOK");
        }
        assert_eq!(parsed(export.respond(&unstated, &nothing).map_err(TaskError::Sent))["verdict"], "OK");
        assert!(is_dynamic || export.load(&unstated).unwrap().2.unknown_setting().is_some());

        let stated = format!("{unstated}\nbackground = '{background}'");
        assert_found(export.respond(&stated, &defect), class);
        for other in (0..=count).filter(|slot| *slot != first_id + class) {
            assert_eq!(
                parsed(export.respond(&stated, &outputs(other)).map_err(TaskError::Sent))["verdict"],
                "OK"
            );
        }
        assert_eq!(export.load(&stated).unwrap().2.unknown_setting(), None);
    }
}

#[test]
fn tensorflows_order_gives_the_same_box() {
    let [left, top, right, bottom] = CORNERS;
    let outputs = [padded(&[&[top, left, bottom, right]], 0.0), padded(&[&one_hot(2, 1, [0.0, SCORE])], 0.0)];
    let keys = settings(&XYXY.replace("xyxy", "yxyx"), 2, 1);
    assert_found(export(&["b", "s"], &outputs).respond(&keys, &outputs), 1);
}

#[test]
fn stated_layout_ignores_padding() {
    for (count, class, fill) in cases(&[0.0, -1.0]) {
        let (scores, index) = (|high| one_hot(count, class, [0.0, high]), class as f32);
        let untrained = if count == 1 { 0.5 } else { 1.0 };
        for (form, output) in [
            ("yolov8", padded(&[&CENTRE, &scores(SCORE)], fill)),
            ("yolov5", padded(&[&CENTRE, &[1.0], &scores(SCORE)], fill)),
            ("yolov7", padded(&[&CENTRE, &[SCORE], &scores(untrained)], fill)),
            ("end2end", padded(&[&CORNERS, &[SCORE, index]], fill)),
            ("rtdetr", padded(&[&FRACTIONS, &[SCORE, index]], fill)),
        ] {
            let (outputs, written) = ([output], settings(&format!("boxes = '{form}'"), count, class));
            assert_found(export(&["y"], &outputs).respond(&written, &outputs), class);
        }
        let outputs = [padded(&[&CORNERS], fill), padded(&[&[SCORE]], fill), padded(&[&[index]], -1.0)];
        let written = settings(&format!("{XYXY}\nclasses_output = 'c'"), count, class);
        assert_found(export(&["b", "s", "c"], &outputs).respond(&written, &outputs), class);
    }
}

#[test]
fn ultralytics_metadata_decides_or_else_the_user() {
    for (count, class, is_dynamic) in cases(&[false, true]) {
        let (all, best) = (one_hot(count, class, [0.0, SCORE]), [SCORE, class as f32]);
        for (name, version, form, output) in [
            ("rt-detr-l", "8.0.140", "yolov8", padded(&[&FRACTIONS, &all], 0.0)),
            ("rtdetr-l", "8.4.46", "yolov8", padded(&[&FRACTIONS, &all], 0.0)),
            ("rtdetr-l", "8.4.47", "rtdetr", padded(&[&FRACTIONS, &best], 0.0)),
            ("YOLOv10n", "8.3.0", "end2end", padded(&[&CORNERS, &best], 0.0)),
        ] {
            let shape = [1, 300, if is_dynamic { -1 } else { output.dims[2].cast_signed() }];
            let respond = |name: &str, version: &str, keys: &str| {
                let (names, about) = (format!("{:?}", &LABELS[..count]), format!("Ultralytics {name} model"));
                let metadata =
                    [("task", "detect"), ("names", &names), ("description", &about), ("version", version)];
                let (export, written) =
                    (Export::ultralytics(&[("y", &shape)], &metadata), settings(keys, count, class));
                export.load(&written).map_err(|error| error.reason)?;
                export.respond(&written, std::slice::from_ref(&output))
            };
            assert_found(respond(name, version, ""), class);
            assert_found(respond(name, "", &format!("boxes = '{form}'")), class);
            for sparse in
                [respond(name, "", ""), respond(name, "", "boxes = 'yolo'"), respond("best", version, "")]
            {
                if sparse.is_ok() {
                    assert_found(sparse, class);
                }
            }
        }
    }
}

#[test]
fn background_needs_a_spare_score() {
    let export = export(&["dets", "labels"], &[padded(&[&FRACTIONS], 0.0), padded(&[&[0.0; 2]], 0.0)]);
    assert_eq!(export.load(&settings("", 2, 0)).unwrap().2.unknown_setting(), None);
    let error = export.load(&settings("background = 'first'", 2, 0)).unwrap_err();
    assert!(error.reason.contains("without the background"), "{}", error.reason);
}

#[test]
fn lookalike_warns_until_the_settings_choose() {
    let image: (&str, &[i64]) = ("images", &[1, 3, 64, 64]);
    let outputs: [(&str, &[i64]); 3] = [("labels", &[1, 9]), ("boxes", &[1, 9, 4]), ("scores", &[1, 9])];
    let deim = Export::new(&[image, ("orig_target_sizes", &[1, 2])], &outputs);
    let yolo = Export::new(&[image], &[("output", &[1, 252, 6])]);
    for (export, open, family, chosen) in
        [(deim, "", "DEIMv2", "mean = [0]"), (yolo, "boxes = 'yolo'", "YOLOv7", "boxes = 'yolov5'")]
    {
        assert!(export.load(open).unwrap().2.warnings[0].contains(family));
        assert!(export.load(chosen).unwrap().2.warnings.is_empty());
    }
}
