//! Looks into a model's file before ONNX Runtime does.
//!
//! ONNX Runtime follows what a file says about other files. So the protobuf is read here first, field by field, without
//! building anything from it: which files it wants, which operators it uses, how much memory it asks for. What breaks a
//! rule is refused before a byte of another file is read.

mod contents;
mod external;
mod reader;
mod rules;
mod tabular;
mod tensor;
#[cfg(test)]
mod tests;
mod walk;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{File, OpenOptions},
    io::{self, Read},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

use self::{
    contents::{FileContents, operator},
    reader::{Reader, Stop},
};
pub use crate::graph::outputs::{Classes, OutputFacts};
use crate::{
    ModelFormat,
    digest::Sha256,
    foreign::{Foreign, HEAD_BYTES, is_gguf},
    gguf::{self, GgufFacts},
    graph::{Operation, outputs, rows},
    layout::MODEL_BYTES_MAX,
    settings::ModelLimits,
};

/// The name by which the model's own file counts in the hash of several.
const OWN_NAME: &str = "model.onnx";

/// What a model's file says.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScannedModel {
    /// SHA-256, in hexadecimal digits: of the model's file; with weights in other files, of the lines `NAME HASH` of
    /// all of them, sorted, the model's own as `model.onnx`.
    pub sha256: String,
    /// Bytes of all of them.
    pub bytes: u64,
    /// Files with weights, beside the model.
    pub external: Vec<PathBuf>,
    /// Operator domains and their versions; ONNX's own is `ai.onnx`.
    pub domains: Vec<(String, i64)>,
    /// ONNX's version of the file's form.
    pub ir_version: i64,
    /// Who made it, as it says itself.
    pub producer: String,
    /// Bytes of the weights in the file.
    pub weight_bytes: u64,
    /// What its exporter wrote into it beside the graph.
    #[serde(default)]
    pub metadata: BTreeMap<String, String>,
    /// Whether it scales numbers by everything that runs at once, so that a row's result depends on its batch.
    #[serde(default)]
    pub is_dynamically_quantized: bool,
    /// Whether it is a classical model: of scikit-learn, or with an estimator of `ai.onnx.ml`.
    #[serde(default)]
    pub is_classical: bool,
    /// The classes of a classical model, in the order of its scores; empty where they are unknown.
    #[serde(default)]
    pub class_labels: Vec<String>,
    /// The inputs in which NaN means a missing value: it reaches only imputers, and trees with a rule for it.
    #[serde(default)]
    pub nullable_inputs: BTreeSet<String>,
    /// Of a language model in a GGUF file.
    #[serde(default)]
    pub gguf: Option<GgufFacts>,
}

/// What follows from the data flow of a model's graph. The default knows nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GraphAnalysis {
    /// Whether each row of the outputs is proven to depend only on the same row of the inputs, or why it is not.
    pub row_proof: Result<(), String>,
    /// By name.
    pub outputs: BTreeMap<String, OutputFacts>,
}

impl Default for GraphAnalysis {
    fn default() -> Self {
        Self { row_proof: Err("the graph was not analysed".to_owned()), outputs: BTreeMap::new() }
    }
}

impl GraphAnalysis {
    fn of(file: &FileContents) -> Self {
        let opset = file.opsets.get("ai.onnx").copied().unwrap_or(0);
        let is_function = |it: &Operation| file.functions.contains_key(&operator(&it.domain, &it.operator));
        Self { row_proof: rows::prove(&file.graph, opset, is_function), outputs: outputs::facts(&file.graph) }
    }
}

/// Why a model is refused before it is opened; the text is for the person who put it there.
#[derive(Debug, thiserror::Error)]
pub enum ScanError {
    /// The bytes are no ONNX model.
    #[error("not an ONNX model: {0}")]
    NotAModel(String),
    /// A rule was broken.
    #[error("{0}")]
    Rule(String),
    /// A file cannot be read.
    #[error("{} cannot be read: {error}", path.display())]
    Unreadable { path: PathBuf, error: io::Error },
}

/// Reads the model at `model`, whose weights may lie in its own directory and nowhere else.
///
/// # Errors
/// See [`ScanError`]. No other file was opened when a rule about files is broken.
pub fn scan(model: &Path, limits: &ModelLimits) -> Result<ScannedModel, ScanError> {
    analyze(model, limits).map(|(scanned, _)| scanned)
}

/// Like [`scan`], and also analyses the graph of the bytes that it hashes.
///
/// # Errors
/// As [`scan`].
pub fn analyze(model: &Path, limits: &ModelLimits) -> Result<(ScannedModel, GraphAnalysis), ScanError> {
    let unreadable = |error| ScanError::Unreadable { path: model.to_owned(), error };
    if is_gguf(model) {
        return Ok((scan_gguf(model)?, GraphAnalysis::default()));
    }
    let (mut file, bytes) = open(model).map_err(unreadable)?;
    if bytes > MODEL_BYTES_MAX {
        return Err(ScanError::Rule(format!(
            "the file has {bytes} bytes: at most {MODEL_BYTES_MAX} are allowed"
        )));
    }
    // Their own crates check them, and neither can name another file.
    if ModelFormat::of(model) != ModelFormat::Onnx {
        let sha256 = Sha256::of_file(file).map_err(unreadable)?;
        return Ok((ScannedModel { sha256, bytes, ..ScannedModel::default() }, GraphAnalysis::default()));
    }
    let (found, own) = read(&mut file, bytes, &limits.domains).map_err(|stop| match stop {
        Stop::Read(error) => unreadable(error),
        Stop::Rule(text) => ScanError::Rule(text),
        Stop::Form(text) => ScanError::NotAModel(what_it_is(model, &text)),
    })?;
    let directory = model.parent().unwrap_or(Path::new("."));
    let weights = external::look(directory, found.external.values())?;
    // Every file keeps every rule: only now is one of them opened.
    let mut lines = vec![format!("{OWN_NAME} {own}\n")];
    for weights in &weights {
        lines.push(format!("{} {}\n", weights.path.display(), weights.hash(directory)?));
    }
    lines.sort();
    let sha256 = if weights.is_empty() { own } else { Sha256::of(lines.concat().as_bytes()) };
    let analysis = GraphAnalysis::of(&found);
    let scanned = ScannedModel {
        sha256,
        bytes: weights.iter().map(external::Weights::bytes).fold(bytes, u64::saturating_add),
        external: weights.into_iter().map(|weights| weights.path).collect(),
        domains: found.opsets.into_iter().collect(),
        ir_version: found.ir_version,
        is_classical: found.tabular.is_classical(&found.producer),
        producer: found.producer,
        weight_bytes: found.weight_bytes,
        metadata: found.metadata,
        is_dynamically_quantized: found.is_dynamically_quantized,
        class_labels: found.tabular.class_labels(),
        nullable_inputs: found.tabular.into_nullable_inputs(),
        gguf: None,
    };
    Ok((scanned, analysis))
}

/// Reads a language model of llama.cpp. Its beginning first: what cannot be served is not read to its end.
pub(crate) fn scan_gguf(model: &Path) -> Result<ScannedModel, ScanError> {
    let unreadable = |error| ScanError::Unreadable { path: model.to_owned(), error };
    let facts = gguf::check(model).map_err(|error| match Foreign::by_bytes(&head(model)) {
        // A page, or a pointer, that was downloaded in its place.
        Some(kind) if kind != Foreign::Gguf => ScanError::Rule(format!("it is {kind}")),
        _ => ScanError::Rule(error.to_string()),
    })?;
    let (file, bytes) = open(model).map_err(unreadable)?;
    let sha256 = Sha256::of_file(file).map_err(unreadable)?;
    Ok(ScannedModel { sha256, bytes, gguf: Some(facts), ..ScannedModel::default() })
}

/// Reads a model of so many bytes, and judges everything about it but other files. Also gives its hash.
fn read(from: impl Read, bytes: u64, domains: &[String]) -> Result<(FileContents, String), Stop> {
    let mut reader = Reader::new(from);
    let found = walk::walk(&mut reader, bytes)?;
    rules::judge(&found, domains)?;
    Ok((found, reader.hash()))
}

/// The same for bytes that are no file, for the fuzz target: what a rule or the form says against them.
pub fn refusal(bytes: &[u8]) -> Option<String> {
    match read(bytes, bytes.len() as u64, &[]).map(|(found, _)| GraphAnalysis::of(&found)) {
        Ok(_) => None,
        Err(Stop::Form(text) | Stop::Rule(text)) => Some(text),
        Err(Stop::Read(error)) => Some(error.to_string()),
    }
}

/// Opens a file, and tells how many bytes it has. A pipe that took its place is not waited for.
fn open(path: &Path) -> io::Result<(File, u64)> {
    let flags = OFlags::NONBLOCK.bits().cast_signed();
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    let metadata = file.metadata()?;
    if metadata.is_file() { Ok((file, metadata.len())) } else { Err(io::Error::other("it is not a file")) }
}

/// The first bytes of a file; none where it cannot be read.
pub(crate) fn head(model: &Path) -> Vec<u8> {
    let mut head = Vec::new();
    let read = open(model).and_then(|(file, _)| file.take(HEAD_BYTES as u64).read_to_end(&mut head));
    if read.is_ok() { head } else { Vec::new() }
}

/// What a file is that cannot be read as a model, in words for who put it there.
fn what_it_is(model: &Path, form: &str) -> String {
    let head = head(model);
    if let Some(kind) = Foreign::by_bytes(&head) {
        return format!("it is {kind}");
    }
    match head[..] {
        // A model begins with the version of its form, which is a small number.
        [8, 1..=64, ..] => format!(
            "it begins as one and is damaged or ends early: is it still being copied? It is loaded once it is whole; else copy it again ({form})"
        ),
        _ => format!("{form}; export the network to ONNX, or copy the file again if it is one"),
    }
}
