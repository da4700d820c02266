//! Validates a model's file before ONNX Runtime opens it.
//!
//! ONNX Runtime follows a file's references to other files. So the protobuf is first parsed here, field by field and
//! without building the model, to learn which files it references, which operators it uses and how much memory it
//! needs. A model that breaks a rule is rejected before any other file is read.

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
    external::External,
    reader::{Reader, WalkError},
};
pub use crate::graph::{
    activation::FinalActivation,
    outputs::{Classes, OutputFacts},
};
use crate::{
    ModelFormat, RowDependence,
    digest::Sha256,
    foreign::{Foreign, HEAD_BYTES, is_gguf},
    gguf::{self, GgufFacts},
    graph::{Operation, categories, outputs, pixels, rows},
    layout::MODEL_BYTES_MAX,
    normalisation::PixelScale,
    settings::ModelLimits,
};

/// The name of the model's own file in a hash over several files.
const OWN_NAME: &str = "model.onnx";

/// The properties of a model's file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScannedModel {
    /// The SHA-256 of the model's file, in hexadecimal. With external weights, it is the hash of the sorted lines `NAME
    /// HASH` of all files, where the model's own is named `model.onnx`.
    pub sha256: String,
    /// The total size of all files.
    pub bytes: u64,
    /// The external weights files, relative to the model's directory.
    pub external: Vec<PathBuf>,
    /// Operator domains and their versions; ONNX's own is `ai.onnx`.
    pub domains: Vec<(String, i64)>,
    /// The ONNX IR version.
    pub ir_version: i64,
    /// The producer name that the file declares.
    pub producer: String,
    /// The size of the weights inside the file.
    pub weight_bytes: u64,
    /// The metadata that its exporter stored beside the graph.
    #[serde(default)]
    pub metadata: BTreeMap<String, String>,
    /// Whether the model computes quantisation scales over the whole batch, so that a row's result depends on the other
    /// rows.
    #[serde(default)]
    pub is_dynamically_quantized: bool,
    /// Whether the model is classical: of scikit-learn, or with an estimator of `ai.onnx.ml`.
    #[serde(default)]
    pub is_classical: bool,
    /// The classes of a classical model, in the order of its scores; empty where they are unknown.
    #[serde(default)]
    pub class_labels: Vec<String>,
    /// The inputs in which NaN means a missing value: it reaches only imputers, and trees with a rule for it.
    #[serde(default)]
    pub nullable_inputs: BTreeSet<String>,
    /// The properties of the language model, if this is a GGUF file.
    #[serde(default)]
    pub gguf: Option<GgufFacts>,
}

/// The results of analysing a graph's data flow. The default means that nothing is known.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct GraphAnalysis {
    /// Whether each row of the outputs is proven to depend only on the same row of the inputs, or why it is not.
    pub row_proof: Result<(), RowDependence>,
    /// The properties of each output, by name.
    pub outputs: BTreeMap<String, OutputFacts>,
    /// The categories that the encoders know, by the name of an input and the index of its column.
    pub categories: BTreeMap<(String, usize), BTreeSet<String>>,
    /// The scale of pixels, if the graph begins with its own normalisation.
    pub pixel_scale: Option<PixelScale>,
}

impl Default for GraphAnalysis {
    fn default() -> Self {
        Self {
            row_proof: Err(RowDependence::Graph("the graph was not analysed".to_owned())),
            outputs: BTreeMap::new(),
            categories: BTreeMap::new(),
            pixel_scale: None,
        }
    }
}

impl GraphAnalysis {
    fn of(file: &FileContents) -> Self {
        let opset = file.opsets.get("ai.onnx").copied().unwrap_or(0);
        let is_function = |it: &Operation| file.functions.contains_key(&operator(&it.domain, &it.operator));
        Self {
            row_proof: rows::prove(&file.graph, opset, is_function),
            outputs: outputs::facts(&file.graph),
            categories: categories::find(&file.graph),
            pixel_scale: pixels::scale(&file.graph).map(|factor| PixelScale { factor, origin: "the graph" }),
        }
    }
}

/// Why a model is rejected before it is opened. The messages address the user who supplied it.
#[derive(Debug, thiserror::Error)]
pub enum ScanError {
    /// The file is not an ONNX model.
    #[error("not an ONNX model: {0}")]
    NotAModel(String),
    /// A rule was broken.
    #[error("{0}")]
    Rule(String),
    /// A file cannot be read.
    #[error("{} cannot be read: {error}", path.display())]
    Unreadable { path: PathBuf, error: io::Error },
}

/// Validates and hashes the model at `model`, and analyses the graph of the same bytes. External weights must be in the
/// model's own directory.
///
/// # Errors
/// See [`ScanError`]. If a rule about files is broken, no other file has been opened.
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
    // Pipelines and WebAssembly modules are validated by their own crates, and neither can name another file.
    if ModelFormat::of(model) != ModelFormat::Onnx {
        let sha256 = Sha256::of_file(file).map_err(unreadable)?;
        return Ok((ScannedModel { sha256, bytes, ..ScannedModel::default() }, GraphAnalysis::default()));
    }
    let (mut contents, own_hash) = read(&mut file, bytes, &limits.domains).map_err(|error| match error {
        WalkError::Read(error) => unreadable(error),
        WalkError::Rule(text) => ScanError::Rule(text),
        WalkError::Malformed(text) => ScanError::NotAModel(describe_invalid_file(model, &text)),
    })?;
    let directory = model.parent().unwrap_or(Path::new("."));
    let weights = external::validate(directory, contents.external.values())?;
    // Open the weights only now that every file has passed every rule.
    let mut lines = vec![format!("{OWN_NAME} {own_hash}\n")];
    for weights in &weights {
        lines.push(format!("{} {}\n", weights.path.display(), weights.hash(directory)?));
    }
    lines.sort();
    let sha256 = if weights.is_empty() { own_hash } else { Sha256::of(lines.concat().as_bytes()) };
    for (position, tensor) in std::mem::take(&mut contents.external_literals) {
        let read = |it: &External| {
            weights.iter().find(|file| file.path == Path::new(&it.location))?.read(directory, it).ok()
        };
        if let Some(literal) = tensor.external_literal(read) {
            contents.graph.initializers[position].1 = literal;
        }
    }
    let analysis = GraphAnalysis::of(&contents);
    let scanned = ScannedModel {
        sha256,
        bytes: weights.iter().map(external::Weights::bytes).fold(bytes, u64::saturating_add),
        external: weights.into_iter().map(|weights| weights.path).collect(),
        domains: contents.opsets.into_iter().collect(),
        ir_version: contents.ir_version,
        is_classical: contents.tabular.is_classical(&contents.producer),
        producer: contents.producer,
        weight_bytes: contents.weight_bytes,
        metadata: contents.metadata,
        is_dynamically_quantized: contents.is_dynamically_quantized,
        class_labels: contents.tabular.class_labels(),
        nullable_inputs: contents.tabular.into_nullable_inputs(),
        gguf: None,
    };
    Ok((scanned, analysis))
}

/// Validates and hashes a GGUF file. The header is checked first, so that an unsupported file is not read to its end.
pub(crate) fn scan_gguf(model: &Path) -> Result<ScannedModel, ScanError> {
    let unreadable = |error| ScanError::Unreadable { path: model.to_owned(), error };
    let facts = gguf::check(model).map_err(|error| match Foreign::by_bytes(&head(model)) {
        // A web page or a Git LFS pointer may have been downloaded instead.
        Some(kind) if kind != Foreign::Gguf => ScanError::Rule(format!("it is {kind}")),
        _ => ScanError::Rule(error.to_string()),
    })?;
    let (file, bytes) = open(model).map_err(unreadable)?;
    let sha256 = Sha256::of_file(file).map_err(unreadable)?;
    Ok(ScannedModel { sha256, bytes, gguf: Some(facts), ..ScannedModel::default() })
}

/// Parses a model with a length of `bytes`, and checks every rule that needs no other file. Also returns its hash.
fn read(from: impl Read, bytes: u64, domains: &[String]) -> Result<(FileContents, String), WalkError> {
    let mut reader = Reader::new(from);
    let contents = walk::walk(&mut reader, bytes)?;
    rules::check_rules(&contents, domains)?;
    Ok((contents, reader.hash()))
}

/// Returns the reason why `bytes` would be rejected as an ONNX model. For the fuzz target.
pub fn refusal(bytes: &[u8]) -> Option<String> {
    match read(bytes, bytes.len() as u64, &[]).map(|(contents, _)| GraphAnalysis::of(&contents)) {
        Ok(_) => None,
        Err(WalkError::Malformed(text) | WalkError::Rule(text)) => Some(text),
        Err(WalkError::Read(error)) => Some(error.to_string()),
    }
}

/// Opens a regular file, and returns its size too. Does not block if the path has been replaced by a pipe.
fn open(path: &Path) -> io::Result<(File, u64)> {
    let flags = OFlags::NONBLOCK.bits().cast_signed();
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    let metadata = file.metadata()?;
    if metadata.is_file() { Ok((file, metadata.len())) } else { Err(io::Error::other("it is not a file")) }
}

/// Returns the first bytes of a file, or none if it cannot be read.
pub(crate) fn head(model: &Path) -> Vec<u8> {
    let mut head = Vec::new();
    let read = open(model).and_then(|(file, _)| file.take(HEAD_BYTES as u64).read_to_end(&mut head));
    if read.is_ok() { head } else { Vec::new() }
}

/// Explains to the user what a file that cannot be parsed as a model probably is.
fn describe_invalid_file(model: &Path, parse_error: &str) -> String {
    let head = head(model);
    if let Some(kind) = Foreign::by_bytes(&head) {
        return format!("it is {kind}");
    }
    match head[..] {
        // An ONNX file begins with its IR version, which is a small number.
        [8, 1..=64, ..] => format!(
            "it begins as one and is damaged or ends early: is it still being copied? It is loaded once it is whole; else copy it again ({parse_error})"
        ),
        _ => format!("{parse_error}; export the network to ONNX, or copy the file again if it is one"),
    }
}
