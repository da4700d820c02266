//! From images to a report, with a runner that knows each image's distances.

use std::{convert::Infallible, time::Duration};

use bytes::Bytes;
use lineside_wire::teaching::REPORT_BYTES_MAX;
use serde_json::{Value, json};

use super::*;
use crate::{
    backbone::VECTOR_BYTES,
    bank::{Bank, Patch},
    duplicates::Sketch,
};

/// Each image's label, distance of the surface, and size.
struct Images {
    all: Vec<(Label, f32, [u32; 2])>,
    layout: Layout,
    name: String,
    origin: Origin,
}

impl Runner for Images {
    type Error = Infallible;

    fn features(&self, _: usize) -> Result<Bytes, Infallible> {
        Ok(vec![0; graphs::feature_bytes(&self.layout)].into())
    }

    fn match_each(&mut self, images: &[usize], inputs: &MatcherInputs<'_>) -> Result<Vec<Bytes>, Infallible> {
        assert_eq!(inputs(0, &self.features(0)?).len(), 6);
        let output = |image: &usize| {
            let surface = vec![self.all[*image].1; self.layout.patches() + 1];
            Bytes::from_iter(surface.into_iter().chain([0.0; 4]).flat_map(f32::to_le_bytes))
        };
        Ok(images.iter().map(output).collect())
    }
}

impl Images {
    /// Twenty good ones from 0.10 to 0.29, and these.
    fn with(good: &[f32], bad: &[f32]) -> Self {
        let usual = (10..30).map(|hundredths| hundredths as f32 / 100.0);
        let good = usual.chain(good.iter().copied()).map(|surface| (Label::Good, surface, [640, 480]));
        let all = good.chain(bad.iter().map(|surface| (Label::Bad, *surface, [640, 480]))).collect();
        let layout = Layout::new([640, 480], None, 112).unwrap();
        Self { all, layout, name: "image ".to_owned(), origin: Origin::Folder }
    }

    /// The report as JSON and as text.
    fn teach(mut self, keep_odd: bool, earlier: Option<&Value>) -> (Value, String) {
        let mut examples = Examples::default();
        for (at, (label, ..)) in self.all.iter().enumerate() {
            let (name, sha256) = (format!("{}{at}", self.name), format!("{at:064}"));
            examples.add(Example { name, sha256, label: *label, origin: self.origin });
            examples.leave_out(self.name.clone(), "it is broken".to_owned());
        }
        examples.notes = vec![self.name.clone(); 8];
        let earlier = earlier.map(|report| serde_json::from_value(report.clone()).unwrap());
        let plan = Plan::new(Switches::default(), keep_odd, earlier).unwrap();
        let (layout, sizes) = (self.layout, Vec::from_iter(self.all.iter().map(|image| image.2)));
        let Ok(lesson) = plan.learn(&mut self, &layout, &mut examples, &sizes);
        let measured = Measurements { model_sha256: "0".repeat(64), part_time: Duration::ZERO };
        let report = Report::new(&plan, &lesson, &examples, measured);
        (serde_json::to_value(&report).unwrap(), report.to_string())
    }
}

fn count(report: &Value, key: &str) -> usize {
    report[key].as_array().unwrap().len()
}

#[test]
fn report_says_what_is_not_known() {
    let says = |origin, bad: &[f32]| {
        let (_, text) = Images { origin, ..Images::with(&[], bad) }.teach(false, None);
        assert!(
            text.contains("Checks: surface, colour.") && text.contains("needs parts in a fixed position")
        );
        ["can miss most of them", "only for the kinds of defect", "scores overlap", "model-labelled"]
            .map(|words| text.contains(words))
    };
    assert_eq!(says(Origin::Folder, &[]), [true, false, false, false]);
    assert_eq!(says(Origin::Correction, &[0.11]), [false, true, true, false]);
    assert_eq!(says(Origin::ModelLabelled, &[0.5]), [false, true, false, true]);
}

#[test]
fn odd_image_is_named_and_teaches_only_if_somebody_keeps_it() {
    let images = || Images::with(&[0.9], &[]);
    let (report, text) = images().teach(false, None);
    assert_eq!((count(&report, "good"), &report["odd"][0]["kept"]), (20, &json!(false)));
    assert!(text.contains("Left out:\n  image 20: its surface is odd"), "{text}");

    let (kept, text) = images().teach(true, None);
    assert!(text.contains("such parts pass:\n  image 20"), "{text}");
    let (again, _) = images().teach(false, Some(&kept));
    let (corrected, _) = Images { origin: Origin::Correction, ..images() }.teach(false, None);
    assert_eq!([&kept, &again, &corrected].map(|report| count(report, "good")), [21; 3]);
}

#[test]
fn bad_image_with_other_proportions_is_left_out() {
    let mut images = Images::with(&[], &[0.5, 0.5]);
    (images.all[20].2, images.all[21].2) = ([480, 640], [1280, 960]);
    let (report, text) = images.teach(false, None);
    assert_eq!((count(&report, "bad"), &report["bad"][0]["name"]), (1, &json!("image 21")));
    assert!(text.contains("image 20: the good images have other proportions"), "{text}");
}

#[test]
fn teaching_again_says_what_has_changed() {
    let (first, text) = Images::with(&[], &[0.5]).teach(false, None);
    assert!(!text.contains("Changes"));
    let (_, text) = Images::with(&[], &[0.5, 0.275]).teach(false, Some(&first));
    for line in ["Images added: 1. Removed: 0.", "surface is 3 % lower", "now rejected: 1. image 18 (good)"] {
        assert!(text.contains(line), "{text}");
    }
}

#[test]
fn change_of_the_surface_is_that_of_the_limit_which_changed_more() {
    let (mut earlier, _) = Images::with(&[], &[]).teach(false, None);
    let change = |earlier: &Value| {
        Images::with(&[], &[]).teach(false, Some(earlier)).0["changes"]["limits"]["surface"].clone()
    };
    earlier["area_limit"] = json!(2.0 * earlier["area_limit"].as_f64().unwrap());
    assert_eq!(change(&earlier), 0.5);
    // A report of 0.5.0 has no such limit.
    earlier.as_object_mut().unwrap().remove("area_limit");
    assert_eq!(change(&earlier), 1.0);
}

#[test]
fn model_of_0_4_0_keeps_its_one_check() {
    let image = json!({"name": "a", "sha256": "a", "label": "good", "origin": "folder", "score": 0.4});
    let released = json!({"model_sha256": "b", "overlap": false, "good": [image], "bad": []});
    let (report, text) = Images::with(&[], &[]).teach(false, Some(&released));
    assert_eq!((&report["checks"], &report["changes"]["images_removed"]), (&json!(["surface"]), &json!(1)));
    assert!(text.contains("A wrong colour: add --colour."), "{text}");
    let none = Switches { surface: Some(false), ..Switches::default() };
    assert!(Plan::new(none, false, serde_json::from_value(released).ok()).is_none());
}

#[test]
fn names_cannot_make_the_report_too_long_or_control_a_terminal() {
    let (earlier, _) = Images::with(&[0.3; 40], &[0.9; 20]).teach(false, None);
    let good = [&[0.3; 34][..], &[0.9; 6]].concat();
    let images = Images { name: "\u{1b}[2Jä".repeat(1000), ..Images::with(&good, &[0.01; 20]) };
    let (_, text) = images.teach(true, Some(&earlier));
    assert!(text.len() as u64 <= REPORT_BYTES_MAX && !text.contains('\u{1b}'), "{text}");
}

#[test]
fn bank_and_sketch_are_exported_as_in_0_4_0() {
    let (mut bank, patch) = (Bank::default(), Patch { image: 0, index: 0 });
    assert_eq!(Bank::sample(1, 1), [patch]);
    bank.push(patch, &[0; VECTOR_BYTES]);
    assert_eq!((bank.count(), bank.vectors().len()), (1, 384 * 4));
    assert_eq!(bank.farthest(&[vec![0.0, 0.5]]), [Patch { image: 0, index: 1 }]);
    assert_eq!(bank.penalties(1), 0.0_f32.to_le_bytes());
    let _sketch = Sketch::new(bank.vectors());
}
