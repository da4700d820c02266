use std::time::Duration;

use lineside_wire::{Datatype, FaultCode, Tensor};
use serde_json::{Value, json};

use super::{CLASSIFY, FIND, class, file, screws};
use crate::{
    Run, Work,
    fuzzing::{IMAGE, load, params, prediction_tensor},
};

fn floats(name: &str, dims: &[u64], values: &[f32]) -> Tensor {
    let bytes: Vec<u8> = values.iter().flat_map(|value| value.to_le_bytes()).collect();
    Tensor::new(name, Datatype::Fp32, dims.to_vec(), bytes.into()).unwrap()
}

/// Completes the one call that is ready, and returns its work.
fn step(run: &mut Run, outputs: Vec<Tensor>) -> Work {
    let [call] = <[_; 1]>::try_from(run.ready().unwrap()).unwrap();
    run.complete(call.model, outputs, Duration::ZERO).unwrap();
    call.work
}

const CASCADE: &str = "
steps = [
  { name = 'small', model = 'scale', inputs = { x = 'input.readings' } },
  { name = 'large', model = 'scale', inputs = { x = 'small.y' }, when = { step = 'small', output = 'y', max_value = 0.1 } },
]
outputs = { wear = ['large.y', 'small.y'] }";

#[test]
fn tensors_pass_by_name_and_an_output_falls_back() {
    let plan = load(CASCADE).unwrap();
    assert_eq!((&*plan.signature().inputs[0].name, &*plan.signature().outputs[0].name), ("readings", "wear"));
    assert!(plan.task_info().is_none());
    let row = |name: &str, value: f32| floats(name, &[1, 2], &[value; 2]);
    let begin = || Run::new(plan.clone(), None, vec![row("readings", 7.0)], &params()).unwrap();

    let mut run = begin();
    let work = |value| Work::Tensors { inputs: vec![row("x", value)], outputs: vec!["y".to_owned()] };
    assert_eq!(step(&mut run, vec![row("y", 0.1)]), work(7.0));
    assert_eq!(step(&mut run, vec![row("y", 5.0)]), work(0.1));
    assert_eq!(run.finish().unwrap(), [row("wear", 5.0)]);

    let mut run = begin();
    step(&mut run, vec![row("y", 0.2)]);
    assert!(run.ready().unwrap().is_empty());
    assert_eq!(run.finish().unwrap(), [row("wear", 0.2)]);

    for inputs in [vec![], vec![row("reading", 1.0)], vec![floats("readings", &[2], &[1.0; 2])]] {
        assert_eq!(
            Run::new(plan.clone(), None, inputs, &params()).unwrap_err().code,
            FaultCode::InvalidParams
        );
    }
}

#[test]
fn a_rule_model_reads_boxes_and_labels_and_decides() {
    let rule =
        "{ name = 'rule', model = 'rule', inputs = { boxes = 'state.boxes', labels = 'state.labels' } }";
    let rules = ["{ step = 'rule', output = 'ok' }", "{ step = 'rule', output = 'gap', min_value = 2 }"];
    let plan = load(&file(&[FIND, CLASSIFY, rule], &rules)).unwrap();
    let respond = |is_ok: bool, gaps: &[f32]| {
        let mut run = Run::new(plan.clone(), Some(IMAGE), Vec::new(), &params()).unwrap();
        step(&mut run, vec![prediction_tensor(&[screws(1).to_string()])]);
        step(&mut run, vec![prediction_tensor(&[class("bent", 0.9).to_string()])]);
        let ok = Tensor::new("ok", Datatype::Bool, vec![1], vec![u8::from(is_ok)].into()).unwrap();
        let Work::Tensors { inputs, .. } =
            step(&mut run, vec![ok, floats("gap", &[gaps.len() as u64], gaps)])
        else {
            panic!("the step has inputs")
        };
        assert_eq!(inputs[0], floats("boxes", &[1, 4], &[10.0, 10.0, 20.0, 20.0]));
        assert_eq!(inputs[1].bytes[..], 1_i32.to_le_bytes());
        serde_json::from_slice::<Value>(&run.finish().unwrap()[0].bytes[4..]).unwrap()
    };
    let passed = respond(true, &[2.1]);
    assert_eq!(passed["verdict"], "OK");
    assert_eq!(
        passed["steps"][2]["outputs"][1],
        json!({"name": "gap", "datatype": "FP32", "shape": [1], "data": [2.1]})
    );
    assert_eq!(respond(false, &[2.1])["reasons"], json!(["step \"rule\": ok is false, expected 1"]));
    for gaps in [&[3.0, 1.9][..], &[f32::NAN], &[f32::INFINITY], &[]] {
        assert_eq!(respond(true, gaps)["verdict"], "NOK", "{gaps:?}");
    }
}

#[test]
fn independent_steps_start_together() {
    let plan = load(&file(&[FIND, "{ name = 'kind', model = 'state' }", CLASSIFY], &[])).unwrap();
    let mut run = Run::new(plan, Some(IMAGE), Vec::new(), &params()).unwrap();
    assert_eq!(run.ready().unwrap().iter().map(|call| call.model).collect::<Vec<_>>(), [0, 1]);
    assert!(run.ready().unwrap().is_empty() && !run.is_finished());
}
