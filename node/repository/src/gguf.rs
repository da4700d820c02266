//! Language models in GGUF files, the form of llama.cpp: served as they are.
//!
//! ```text
//!   header ─> architecture ─> graph ────> weights ─┐
//!   entries,  which family,   an ONNX     blocks   ├─> cache: a folder as ONNX Runtime GenAI has it, by the file's hash
//!   tensors   which numbers   model       of it    │
//!      └────────────────────> tokenizer ───────────┘
//! ```
//!
//! The folder is loaded like any other. It lies in the node's cache of models, is made anew when it is gone or damaged, and
//! goes when its file does.
//!
//! Limits: 128 MiB before the weights, 131,072 tokens of context.

mod architecture;
mod blocks;
mod cache;
mod entries;
mod graph;
mod header;
mod rope;
#[cfg(test)]
mod tests;
mod tokenizer;
mod weights;

use std::{fmt, io, path::Path};

use serde::{Deserialize, Serialize};

pub use cache::{ConvertedModel, convert, discard_unused, forget};

use architecture::{Architecture, quantization};
use header::Header;

/// The file with the constants of the graph, beside it.
const WEIGHTS: &str = "model.onnx.data";

/// Why a GGUF file is not served; the words are for the person who put it there.
#[derive(Debug, thiserror::Error)]
pub enum GgufError {
    #[error("it cannot be read: {0}")]
    Io(#[from] io::Error),
    /// It says something that cannot be.
    #[error("the file is damaged: {0}; copy it again")]
    Damaged(String),
    /// Its end is missing.
    #[error(
        "the file ends early, with {bytes} of at least {needed} bytes: is it still being copied? It is loaded once it is \
         whole; else copy it again"
    )]
    CutOff { bytes: u64, needed: u64 },
    /// A kind of model whose answers were not compared with those of llama.cpp.
    #[error(
        "files of the family {0} are not supported: run it in llama.cpp or Ollama, and route to that \
         (docs/guides/upstreams.md)"
    )]
    Family(String),
    /// An embedding or reranking model, with the entry that says so.
    #[error(
        "it is an embedding or reranking model ({0}), and GGUF files are served only for text generation: use its ONNX \
         export (docs/guides/embeddings.md, docs/guides/reranking.md)"
    )]
    NotGenerating(String),
    /// Something else that is not served.
    #[error("{0}; llama.cpp or Ollama may serve it as an upstream: docs/guides/upstreams.md")]
    Unsupported(String),
    /// The graph has no room on the disk.
    #[error(
        "{place} has {} MiB left, and the model's graph takes {}: free some and run `lineside models load NAME`, or set \
         node.model_cache",
        free >> 20,
        needed.div_ceil(1 << 20)
    )]
    NoRoom { place: String, free: u64, needed: u64 },
}

/// What a GGUF file says of its model, before that is loaded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GgufFacts {
    /// The kind of model, as llama.cpp names it.
    pub family: String,
    /// The form that most of its weights are in.
    pub quantization: String,
    /// Most tokens of a text.
    pub context: u64,
    /// Memory that its weights take. The engine and the tokenizer come on top, and what texts take.
    pub memory_bytes: u64,
}

/// To end the sentence "the model is ...".
impl fmt::Display for GgufFacts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { family, quantization, context, memory_bytes } = self;
        let mebibytes = memory_bytes.div_ceil(1 << 20);
        write!(
            f,
            "of the family {family} in {quantization}, with a context of {context} tokens; its weights take \
             {mebibytes} MiB of memory"
        )
    }
}

/// Looks at the beginning of a file: what its model is.
///
/// # Errors
/// It cannot be served. That its tokenizer can be, only [`check`] sees.
pub fn look(file: &Path) -> Result<GgufFacts, GgufError> {
    Ok(facts(&Header::read(file)?)?.0)
}

/// Looks at the beginning of a file, and whether all of it can be served.
///
/// # Errors
/// It cannot.
pub(crate) fn check(file: &Path) -> Result<GgufFacts, GgufError> {
    check_header(&Header::read(file)?)
}

fn check_header(header: &Header) -> Result<GgufFacts, GgufError> {
    let (facts, vocabulary) = facts(header)?;
    tokenizer::files(&header.metadata, vocabulary)?;
    let [mirostat, xtc] = ["general.sampling.mirostat", "general.sampling.xtc_probability"];
    for (key, is_on) in [
        (mirostat, header.metadata.number(mirostat)?.is_some_and(|version| version > 0)),
        (xtc, header.metadata.float(xtc)?.is_some_and(|probability| probability > 0.0)),
    ] {
        if is_on {
            return Err(GgufError::Unsupported(format!(
                "its entry {key} turns on a sampler that is not supported"
            )));
        }
    }
    Ok(facts)
}

/// With the number of tokens that there are weights for.
fn facts(header: &Header) -> Result<(GgufFacts, u64), GgufError> {
    let architecture = Architecture::of(header)?;
    let plan = graph::plan(header, &architecture)?;
    let facts = GgufFacts {
        family: architecture.family.name().to_owned(),
        quantization: quantization(header).to_owned(),
        context: architecture.context,
        memory_bytes: plan.bytes,
    };
    Ok((facts, plan.vocabulary))
}

/// What is wrong with bytes that may be a GGUF file, for the fuzz target.
pub fn refusal(bytes: &[u8]) -> Option<String> {
    let header = Header::parse(bytes, bytes.len() as u64);
    header.and_then(|header| check_header(&header)).err().map(|error| error.to_string())
}
