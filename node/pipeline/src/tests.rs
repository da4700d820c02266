//! Whole pipelines, with the imaginary models of `fuzzing` and scripted predictions.

mod geometry;
mod loading;
mod tensors;
mod verdicts;

use std::{collections::BTreeMap, time::Duration};

use lineside_wire::{Fault, InferParams};
use serde_json::{Value, json};

use crate::{
    Run, Work,
    fuzzing::{IMAGE, load, params, prediction_tensor},
};

const FIND: &str = "{ name = 'screws', model = 'finder' }";
const CLASSIFY: &str = "{ name = 'state', model = 'state', crop = 'screws' }";
const NONE_BENT: &str = "{ step = 'state', labels = ['bent'], count = 0 }";

/// A file with the steps from line 2 on, one a line.
fn file(steps: &[&str], rules: &[&str]) -> String {
    let verdict =
        if rules.is_empty() { String::new() } else { format!("[verdict]\nrequire = [{}]", rules.join(", ")) };
    format!("steps = [\n{}\n]\n{verdict}", steps.join(",\n"))
}

fn screw(corners: [f64; 4], score: f64) -> Value {
    json!({"label": "screw", "index": 0, "score": score, "box": corners})
}

fn screws(count: usize) -> Value {
    json!({"boxes": vec![screw([10.0, 10.0, 20.0, 20.0], 0.9); count]})
}

fn class(label: &str, score: f64) -> Value {
    json!({"labels": [{"label": label, "index": u8::from(label == "bent"), "score": score}]})
}

/// The response, and the regions that each step ran on.
struct Finished {
    response: Value,
    regions: BTreeMap<String, Vec<[u32; 4]>>,
}

/// Runs a pipeline for images. `script` has each step's predictions, which are repeated as needed.
fn try_run(file: &str, script: &Value, params: &InferParams) -> Result<Finished, Fault> {
    let plan = load(file).unwrap();
    let mut run = Run::new(plan.clone(), Some(IMAGE), Vec::new(), params)?;
    let mut all = BTreeMap::new();
    while !run.is_finished() {
        for call in run.ready()? {
            let Work::Regions(regions) = call.work else { panic!("{call:?}") };
            let step = &plan.pipeline.models[call.model].step;
            let predictions = script[step].as_array().unwrap().iter().cycle().take(regions.len());
            let predictions: Vec<_> = predictions.map(Value::to_string).collect();
            run.complete(call.model, vec![prediction_tensor(&predictions)], Duration::from_micros(1500))?;
            all.insert(step.clone(), regions);
        }
    }
    Ok(Finished { response: serde_json::from_slice(&run.finish()?[0].bytes[4..]).unwrap(), regions: all })
}

fn run(steps: &[&str], rules: &[&str], script: &Value) -> Finished {
    try_run(&file(steps, rules), script, &params()).unwrap()
}

impl Finished {
    #[track_caller]
    fn passes(&self) {
        assert_eq!(self.response["verdict"], "OK", "{}", self.response);
    }

    #[track_caller]
    fn fails_with(&self, reason: &str) {
        let reasons = self.response["reasons"].as_array().into_iter().flatten();
        assert!(reasons.filter_map(Value::as_str).any(|one| one.contains(reason)), "{}", self.response);
        assert_eq!(self.response["verdict"], "NOK");
    }
}
