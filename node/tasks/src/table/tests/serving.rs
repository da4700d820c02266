//! The task around a scripted session. Signatures and outputs are those of the converters' real exports.

use std::{cell::Cell, path::Path, sync::Arc, time::Duration};

use lineside_node_repository::{
    Signature,
    scan::{GraphAnalysis, ScannedModel},
    settings::Folder,
};
use lineside_node_runtime::backend::{RunError, Session, Stopper};
use lineside_wire::{
    Datatype, Fault, FaultCode, Parameter, Tensor, TensorSpec, bytes_elements, bytes_tensor,
    chunks::TableChunk,
};
use serde_json::{Value, json};

use crate::{
    ModelContext,
    context::TaskContext,
    error::TaskError,
    kind::{Handler as _, TaskKind as _},
    numbers::floats,
    origins::Origins,
    report::split_report,
    table::{Inputs, Outputs, ScoreFilter, Table, TableHandler, TableRequest},
};

/// A model of two columns. `predict` gives the label and the numbers of a row.
struct Model {
    signature: Signature,
    graph: ScannedModel,
    predict: fn(&[f32]) -> (i64, Vec<f32>),
}

fn spec(name: &str, datatype: Datatype, shape: &[i64]) -> TensorSpec {
    TensorSpec { name: name.to_owned(), datatype, shape: shape.to_vec() }
}

fn regressor(predict: fn(&[f32]) -> (i64, Vec<f32>)) -> Model {
    let inputs = vec![spec("X", Datatype::Fp32, &[-1, 2])];
    let signature = Signature { inputs, outputs: vec![spec("variable", Datatype::Fp32, &[-1, 1])] };
    Model { signature, graph: ScannedModel { is_classical: true, ..ScannedModel::default() }, predict }
}

/// With the classes 2 and 7, and LightGBM's shape of the label.
fn classifier(predict: fn(&[f32]) -> (i64, Vec<f32>)) -> Model {
    let mut model = regressor(predict);
    model.signature.outputs =
        vec![spec("label", Datatype::Int64, &[1]), spec("probabilities", Datatype::Fp32, &[-1, 2])];
    model.graph.class_labels = vec!["2".to_owned(), "7".to_owned()];
    model
}

/// The first column is the probability of class 7.
fn forest() -> Model {
    classifier(|row| (if row[0] > 0.5 { 7 } else { 2 }, vec![1.0 - row[0], row[0]]))
}

/// The second column has the categories 0 and 3.
fn with_categories(mut model: Model) -> Model {
    model.graph.metadata.insert("categories".to_owned(), "0 3".to_owned());
    model
}

impl Session for Model {
    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn stopper(&self) -> Arc<dyn Stopper> {
        unreachable!("tasks do not stop runs")
    }

    fn run(&mut self, inputs: &[Tensor], wanted: &[usize]) -> Result<Vec<Tensor>, RunError> {
        let values = floats(&inputs[0]).unwrap();
        if values.contains(&99.0) {
            return Err(RunError::Failed("OneHotEncoder: Unknown Category and zeros = 0.".to_owned()));
        }
        let (labels, numbers): (Vec<_>, Vec<_>) = values.chunks(2).map(self.predict).unzip();
        let output = |at: &usize| {
            let TensorSpec { name, datatype, .. } = &self.signature.outputs[*at];
            let (width, bytes) = match datatype {
                Datatype::Int64 => (1, bytemuck::cast_slice(&labels).to_vec()),
                _ => (numbers[0].len() as u64, bytemuck::cast_slice(&numbers.concat()).to_vec()),
            };
            Tensor::new(name, *datatype, vec![labels.len() as u64, width], bytes.into()).unwrap()
        };
        Ok(wanted.iter().map(output).collect())
    }
}

impl Model {
    fn load(&mut self, settings: &str) -> Result<TableHandler, String> {
        let home = tempfile::tempdir().unwrap();
        let folder = Folder::new(home.path(), &home.path().join("m.onnx"), Path::new("m.toml")).unwrap();
        let mut analysis = GraphAnalysis::default();
        if let Some(categories) = self.graph.metadata.get("categories") {
            analysis
                .categories
                .insert(("X".to_owned(), 1), categories.split(' ').map(str::to_owned).collect());
        }
        let model = ModelContext {
            signature: &self.signature,
            folder: &folder,
            graph: &self.graph,
            analysis: &analysis,
        };
        assert!(Table::is_implied(model));
        let mut table: Table = toml::from_str(settings).unwrap();
        table.complete(model, &mut Origins::default()).map_err(|wrong| wrong.reason)?;
        let parts = Inputs::new(&table, model).and_then(|inputs| Ok((inputs, Outputs::new(&table, model)?)));
        let (inputs, outputs) = parts.map_err(|wrong| wrong.reason)?;
        let mut handler = TableHandler { has_scores: true, inputs, outputs, decimal: table.decimal };
        handler.probe(&mut TaskContext::new(self, &|| Ok(()))).map_err(|wrong| wrong.reason)?;
        Ok(handler)
    }

    /// The response, or the error as a string.
    fn predict(&mut self, settings: &str, table: &str) -> Value {
        let handler = self.load(settings).unwrap();
        match handler.run(&request(table), &mut TaskContext::new(self, &|| Ok(()))) {
            Ok(outputs) => serde_json::from_slice(bytes_elements(&outputs[0].bytes, 1).unwrap()[0]).unwrap(),
            Err(TaskError::Sent(reason) | TaskError::Outputs(reason)) => reason.into(),
            Err(other) => panic!("{other:?}"),
        }
    }
}

fn request(table: &str) -> TableRequest {
    let bytes = bytes_tensor([table.as_bytes()]).unwrap();
    let document = Tensor::new("document", Datatype::Bytes, vec![1], bytes.into()).unwrap();
    TableRequest {
        document,
        content_type: String::new(),
        filter: ScoreFilter::default(),
        part: TableChunk::default(),
    }
}

#[track_caller]
fn assert_begins(error: &Value, expected: &str) {
    assert!(error.as_str().is_some_and(|error| error.starts_with(expected)), "{error}");
}

#[test]
fn a_classifier_gives_its_classes_and_probabilities() {
    let row = json!({"label": "7", "index": 1, "score": 0.75, "scores": {"7": 0.75, "2": 0.25}});
    assert_eq!(forest().predict("", "0.75,0"), json!({"rows": [row]}));
}

#[test]
fn a_gateway_gets_the_rows_of_its_chunk_and_learns_how_many_are_left() {
    let mut model = regressor(|row| (0, vec![row[0]]));
    let handler = model.load("").unwrap();
    let table = (0..2500).map(|row| format!("{row}.5,0")).collect::<Vec<_>>().join("\n");
    let mut run = |part: TableChunk| {
        let request = TableRequest { part, ..request(&table) };
        let outputs = handler.run(&request, &mut TaskContext::new(&mut model, &|| Ok(()))).ok()?;
        let (outputs, mut parameters) = split_report(&outputs);
        let json: Value = serde_json::from_slice(bytes_elements(&outputs[0].bytes, 1).unwrap()[0]).unwrap();
        let rows = json["rows"].as_array().unwrap();
        Some((rows.len(), rows[0]["value"].as_f64().unwrap(), parameters.remove("chunk_progress")))
    };
    let within = |time| TableChunk { time: Some(time), ..TableChunk::default() };
    assert_eq!(run(within(Duration::ZERO)), Some((1024, 0.5, Some(Parameter::Text("1024/2500".to_owned())))));
    assert_eq!(run(within(Duration::from_secs(3600))), Some((2500, 0.5, None)));
    assert_eq!(run(TableChunk { skip: 1024, rows: Some(1024), time: None }), Some((1024, 1024.5, None)));
    assert_eq!(run(TableChunk { skip: 2048, rows: Some(1024), time: None }), Some((452, 2048.5, None)));
    assert_eq!(run(TableChunk { skip: 2500, ..TableChunk::default() }), None);
}

#[test]
fn a_table_passes_if_every_row_has_a_good_label_with_enough_score() {
    let settings =
        "columns = ['p', 'q']\nlabels = ['good', 'worn']\n[verdict]\nok = ['good']\nmin_score = 0.8";
    let response = forest().predict(settings, "id,q,p\na,0,1\nb,0,0.25\nc,0,0");
    let column =
        |key: &str| Value::from_iter(response["rows"].as_array().unwrap().iter().map(|row| row[key].clone()));
    assert_eq!(
        (column("label"), column("verdict")),
        (json!(["worn", "good", "good"]), json!(["NOK", "NOK", "OK"]))
    );
    assert_eq!(response["verdict"], "NOK");
    assert_eq!(forest().predict(settings, r#"{"q":1,"p":0}"#)["verdict"], "OK");
}

#[test]
fn decision_values_are_not_shown_and_give_no_verdict_by_score() {
    let mut svc = classifier(|row| (7, vec![row[0], -row[0]]));
    let row = json!({"label": "7", "index": 1, "verdict": "OK"});
    assert_eq!(svc.predict("verdict.ok = ['7']", "0.6,0"), json!({"rows": [row], "verdict": "OK"}));
    assert!(
        svc.load("verdict = { ok = ['7'], min_score = 0.5 }").unwrap_err().starts_with("needs probabilities")
    );
}

#[test]
fn a_regressor_gives_one_value_or_several() {
    assert_eq!(regressor(|row| (0, vec![row[0]])).predict("", "0.1,2"), json!({"rows": [{"value": 0.1}]}));
    assert_eq!(
        regressor(|row| (0, row.to_vec())).predict("", "1,2"),
        json!({"rows": [{"values": [1.0, 2.0]}]})
    );
}

#[test]
fn missing_values_reach_only_a_model_that_handles_them() {
    let mut model = forest();
    assert_begins(&model.predict("", "[[0,0],[0,null]]"), "row 2, column 2: the value is missing");
    assert_begins(
        &model.predict("allow_missing = true", "[null,0]"),
        "row 1: the model's result is not a finite",
    );
    model.graph.nullable_inputs.insert("X".to_owned());
    assert_eq!(model.predict("", "[0,null]")["rows"][0]["label"], "2");
    assert_begins(&model.predict("allow_missing = false", "[0,null]"), "row 1, column 2");
}

#[test]
fn an_unknown_category_is_traced_to_its_line() {
    let error = with_categories(forest()).predict("", "0,0\n0,0\n0,0\n0,99\n0,0");
    assert_begins(&error, "line 4, column 2: \"99\" is a category that the model was not trained on");
}

#[test]
fn a_row_with_an_ignored_category_reports_it_and_does_not_pass() {
    let response =
        with_categories(forest()).predict("columns = ['p', 'q']\nverdict.ok = ['2']", "0,3.0\n0,4");
    let [known, unknown] = [0, 1].map(|at| &response["rows"][at]);
    assert_eq!((known.get("unknown_categories"), &known["verdict"]), (None, &json!("OK")));
    assert_eq!((&unknown["unknown_categories"], &unknown["label"]), (&json!({"q": "4"}), &json!("2")));
    assert_eq!([&unknown["verdict"], &response["verdict"]], ["NOK"; 2]);
    assert_eq!(
        with_categories(regressor(|_| (0, vec![1.0]))).predict("", "0,3.5"),
        json!({"rows": [{"value": 1.0, "unknown_categories": {"2": "3.5"}}]})
    );
}

#[test]
fn a_large_table_runs_in_chunks_until_nobody_waits() {
    let table: String = (0..2500).map(|row| format!("{row}.5,0\n")).collect();
    let mut model = regressor(|row| (0, vec![row[0]]));
    assert_eq!(model.predict("", &table)["rows"][2499]["value"], 2499.5);

    let handler = model.load("").unwrap();
    let asked = Cell::new(false);
    let wanted =
        || if asked.replace(true) { Err(Fault::new(FaultCode::InvalidParams, "gone")) } else { Ok(()) };
    let mut turn = TaskContext::new(&mut model, &wanted);
    assert!(matches!(handler.run(&request(&table), &mut turn), Err(TaskError::Stopped(_))));
    assert_eq!(turn.into_runs().len(), 1);
}

#[test]
fn settings_that_do_not_fit_are_rejected_at_load() {
    for (settings, reason) in [
        ("columns = ['a']", "has 1 names, but the model takes 2 columns"),
        ("columns = ['a', 'a']", "has \"a\" twice"),
        ("labels = ['a', 'b', 'c']", "has 3 labels, but the model has 2 classes"),
        (
            "labels = ['good', 'worn']\nverdict.ok = ['god']",
            "there is no label \"god\"; did you mean \"good\"?",
        ),
        ("verdict = { ok = ['2'], min_score = 80 }", "is not a probability from 0 to 1"),
    ] {
        assert_eq!(forest().load(settings).unwrap_err(), reason);
    }
    assert!(
        regressor(|_| (0, vec![0.0])).load("verdict.ok = ['1']").unwrap_err().starts_with("needs classes")
    );
    let mut targets = forest();
    targets.signature.outputs[0].shape = vec![-1, 2];
    assert!(targets.load("").unwrap_err().contains("several targets"));
}
