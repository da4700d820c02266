//! Checks the proof of row independence against ONNX Runtime, on random graphs.

mod operators;
mod quantized;
mod random_graph;
mod step;
mod texts;

use std::{collections::BTreeSet, fs, path::PathBuf};

use lineside_node_repository::{RowDependence, scan::analyze, settings::ModelLimits};
use lineside_node_runtime::backend::{Backend as _, OnnxRuntime, Options, Session};
use lineside_wire::{Datatype, Tensor};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tempfile::TempDir;

use self::random_graph::RandomGraph;
use super::onnx::{library, models};
use crate::{
    fuzzing,
    tensor_batch::{join, split},
};

/// Attempts to extend one graph. Each that ONNX Runtime accepts gives a graph to judge.
const STEPS: usize = 10;

/// Powers of two, so that sums of products are exact in any order.
const SCALES: [f32; 4] = [1.0 / 1024.0, 1.0, 1024.0, 1.0 / 8.0];

/// Changes what the proof sees of a graph, as a wrong rule would.
type Misreading = fn(&mut RandomGraph);

struct Judge {
    runtime: OnnxRuntime,
    home: TempDir,
    misreading: Misreading,
    graphs: usize,
    proven: usize,
    proven_operators: BTreeSet<&'static str>,
}

impl Judge {
    fn new(misreading: Misreading) -> Self {
        let (runtime, home) = (OnnxRuntime::load(&library()).unwrap(), tempfile::tempdir().unwrap());
        Self { runtime, home, misreading, graphs: 0, proven: 0, proven_operators: BTreeSet::new() }
    }

    /// Returns the first of `graphs` random graphs that is proven, and whose rows depend on each other.
    fn counterexample(&mut self, seed: u64, graphs: usize) -> Option<String> {
        let rng = &mut StdRng::seed_from_u64(seed);
        while self.graphs < graphs {
            let mut graph = RandomGraph::new(rng);
            let inputs = inputs(&graph, rng);
            for _ in 0..STEPS {
                let mut next = operators::extend(&graph, rng);
                let Some((mut session, whole)) = self.run(&next, &inputs) else { continue };
                self.graphs += 1;
                let proof = self.prove(next.clone());
                if proof.is_ok() {
                    self.proven += 1;
                    self.proven_operators.extend(next.nodes.iter().map(|node| node.operator));
                    if let Err(difference) = compare(session.as_mut(), &inputs, &whole) {
                        return Some(format!("seed {seed}, graph {}: {difference}\n{next}", self.graphs));
                    }
                }
                // A later operator can move the rows back to the first axis, but never mends one that mixes them.
                let can_be_proven =
                    proof.err().is_none_or(|reason| reason.to_string().starts_with("the output"));
                if can_be_proven && (1..=2000).contains(&whole.shape.elements()) {
                    next.keep_output(whole.shape.dims());
                    graph = next;
                }
            }
        }
        None
    }

    fn save(&self, graph: &RandomGraph) -> PathBuf {
        let path = self.home.path().join("model.onnx");
        // Truncating a file makes ext4 write it to the disk.
        let _ = fs::remove_file(&path);
        fs::write(&path, graph.to_bytes()).unwrap();
        path
    }

    fn prove(&self, mut graph: RandomGraph) -> Result<(), RowDependence> {
        (self.misreading)(&mut graph);
        analyze(&self.save(&graph), &ModelLimits::default()).unwrap().1.row_proof
    }

    /// `None` for an invalid graph.
    fn run(&self, graph: &RandomGraph, inputs: &[Tensor]) -> Option<(Box<dyn Session>, Tensor)> {
        let mut session = self.runtime.open(&self.save(graph), &Options::default()).ok()?.sessions.pop()?;
        let output = session.run(inputs, &[0]).ok()?.pop()?;
        Some((session, output))
    }
}

fn inputs(graph: &RandomGraph, rng: &mut StdRng) -> Vec<Tensor> {
    let first_scale = rng.random_range(0..SCALES.len());
    let tensor = |(name, shape): &(String, Vec<i64>)| {
        let width = shape[1..].iter().product::<i64>() as usize;
        let scales = SCALES.into_iter().cycle().skip(first_scale).take(shape[0] as usize);
        let scales = scales.flat_map(|scale| std::iter::repeat_n(scale, width));
        let bytes = scales.flat_map(|scale| (f32::from(rng.random_range(-7..=7_i8)) * scale).to_le_bytes());
        let dims = shape.iter().map(|dim| dim.unsigned_abs()).collect();
        Tensor::new(name, Datatype::Fp32, dims, bytes.collect::<Vec<_>>().into()).unwrap()
    };
    graph.values.iter().map(tensor).collect()
}

/// Runs the rows alone, split in two, and joined with others.
fn compare(session: &mut dyn Session, inputs: &[Tensor], whole: &Tensor) -> Result<(), RowDependence> {
    let count = inputs[0].shape.dims()[0] as usize;
    let rows = |tensors: &[Tensor], count| split(tensors, &vec![1; count]).map_err(|error| error.to_string());
    let (inputs, expected) = (
        rows(inputs, count).map_err(RowDependence::Sample)?,
        rows(std::slice::from_ref(whole), count).map_err(RowDependence::Sample)?,
    );
    let alone = (0..count).map(|row| row..row + 1);
    for batch in alone.chain([0..count / 2, count / 2..count, 1..2 * count]) {
        let picked: Vec<_> = batch.clone().map(|row| &inputs[row % count][..]).collect();
        let outputs = session
            .run(&join(&picked).unwrap(), &[0])
            .map_err(|error| RowDependence::Sample(error.to_string()))?;
        for (row, actual) in batch.clone().zip(rows(&outputs, batch.len()).map_err(RowDependence::Sample)?) {
            let pair = [&actual[0], &expected[row % count][0]];
            let [actual, expected] = pair.map(|it| bytemuck::pod_collect_to_vec::<u8, f32>(&it.bytes));
            if pair[0].shape != pair[1].shape || !is_close(&actual, &expected) {
                return Err(RowDependence::Sample(format!(
                    "row {row} of {batch:?} is {actual:?}, and was {expected:?}"
                )));
            }
        }
    }
    Ok(())
}

fn is_close(actual: &[f32], expected: &[f32]) -> bool {
    let largest = expected.iter().filter(|it| it.is_finite()).fold(0.01_f32, |max, it| max.max(it.abs()));
    let is_close =
        |(a, b): (&f32, &f32)| a == b || (a.is_nan() && b.is_nan()) || (a - b).abs() <= 1e-3 * largest;
    actual.iter().zip(expected).all(is_close)
}

fn assert_sound(seed: u64, graphs: usize) -> Judge {
    let mut judge = Judge::new(|_| {});
    if let Some(counterexample) = judge.counterexample(seed, graphs) {
        panic!("{counterexample}");
    }
    println!("seed {seed}: {} of {} graphs are proven", judge.proven, judge.graphs);
    assert!((judge.graphs / 4..judge.graphs * 9 / 10).contains(&judge.proven));
    judge
}

#[test]
fn proven_rows_are_the_same_joined_split_and_alone() {
    assert_sound(lineside_testing::seed(), 500);
}

#[test]
#[ignore = "many random graphs"]
fn proven_rows_are_the_same_for_every_listed_operator() {
    let judge = assert_sound(lineside_testing::seed(), 30_000);
    let (_, list) =
        include_str!("../../repository/src/graph/rows/operators.rs").split_once("fn rule").unwrap();
    let listed = list.split('"').skip(1).step_by(2);
    let untried: Vec<_> = listed.filter(|operator| !judge.proven_operators.contains(operator)).collect();
    // `ZipMap` outputs no tensor. `sample_models_and_exports_are_proven` covers it.
    assert_eq!(untried, ["ZipMap"]);
}

#[test]
#[ignore = "many random graphs"]
fn planted_wrong_rules_are_found() {
    let planted: [(&str, Misreading); 8] = [
        ("Softmax has one axis in every opset", |graph| graph.opset = 13),
        ("Gemm ignores transA", |graph| graph.remove_attribute("transA")),
        ("pooling ignores strides", |graph| graph.remove_attribute("strides")),
        ("Squeeze needs no axes", |graph| graph.replace_operator("Squeeze", "Identity")),
        ("stop words remove nothing", |graph| graph.remove_attribute("stopwords")),
        ("a tokenizer does not pad", |graph| graph.replace_operator("Tokenizer", "QLinearSigmoid")),
        ("marks do not matter", |graph| graph.remove_attribute("mark")),
        ("CumSum is elementwise", |graph| graph.replace_operator("CumSum", "Relu")),
    ];
    for (rule, misreading) in planted {
        let mut judge = Judge::new(misreading);
        assert!(judge.counterexample(1, 30_000).is_some(), "{rule}");
        println!("{rule}: found after {} graphs", judge.graphs);
    }
}

#[test]
fn invalid_and_damaged_graphs_never_panic() {
    let rng = &mut StdRng::seed_from_u64(lineside_testing::seed());
    for _ in 0..3000 {
        let mut graph = RandomGraph::new(rng);
        graph.has_extreme_numbers = true;
        let mut bytes = operators::extend(&graph, rng).to_bytes();
        fuzzing::model(&bytes);
        let at = rng.random_range(0..bytes.len());
        bytes[at] = rng.random();
        fuzzing::model(&bytes);
    }
}

#[test]
fn sample_models_and_exports_are_proven() {
    let proof = |folder: &str| {
        analyze(&models().join(folder).join("model.onnx"), &ModelLimits::default()).unwrap().1.row_proof
    };
    for sample in ["add", "color", "embed", "surface-defects", "vibration-anomaly"] {
        assert_eq!(proof(&format!("repository/{sample}/1")), Ok(()), "{sample}");
    }
    for folder in ["test/mlp/1", "test/table-classes", "test/reranker", "exported/image-labels"] {
        assert_eq!(proof(folder), Ok(()), "{folder}");
    }
    assert!(proof("repository/part-finder/1").unwrap_err().to_string().ends_with("is fixed at 1"));
    assert_eq!(proof("test/add-fails/1").unwrap_err().to_string(), "the operator \"ReduceMax\" may mix rows");
}
