//! A folder with a language model, as people have it: one of ONNX Runtime GenAI, or one of Hugging Face.
//!
//! | | ONNX Runtime GenAI | Hugging Face |
//! |---|---|---|
//! | known by | `genai_config.json` | `config.json` of a causal language model |
//! | graph | the file that it names | `onnx/model*.onnx`, or the same beside it |
//! | both | `tokenizer.json`, `tokenizer_config.json`, `chat_template.jinja` | |

mod genai;
mod hugging_face;

use std::{
    fs::File,
    io::{self, Read as _},
    num::NonZeroU16,
    path::{Path, PathBuf},
};

use lineside_disk::text;
use serde::{Deserialize, de::DeserializeOwned};

use super::{
    sampling::Sampling,
    template::{ChatTemplate, Marks},
    tokens::TextTokenizer,
};
use crate::{digest::Sha256, engine::TensorNames};

/// Largest file of settings, in bytes: those with thousands of added tokens have two million.
const CONFIG_BYTES_MAX: u64 = 16 << 20;

/// Largest tokenizer, in bytes: three times that of a vocabulary for a hundred languages.
const TOKENIZER_BYTES_MAX: u64 = 64 << 20;

const GENAI: &str = "genai_config.json";
const CONFIG: &str = "config.json";
const GENERATION: &str = "generation_config.json";
const TOKENIZER: &str = "tokenizer.json";
const TOKENIZER_CONFIG: &str = "tokenizer_config.json";
const TEMPLATE: &str = "chat_template.jinja";

/// Why a folder cannot generate text; the words are for the person who put it there.
#[derive(Debug, thiserror::Error)]
pub enum FolderError {
    /// It is none of a language model.
    #[error(
        "{} is no folder of a language model: it has neither a genai_config.json nor a config.json of one", .0.display()
    )]
    NotGenerating(PathBuf),
    /// A part is not there.
    #[error("{} is missing: copy the whole folder of the model again", .0.display())]
    Missing(PathBuf),
    /// It is as the model was trained, and has no graph.
    #[error(
        "{0} holds a language model without an ONNX file: take its GGUF file, or export it with `python -m \
         onnxruntime_genai.models.builder -i {0} -o NEW-FOLDER -p int4 -e cpu`"
    )]
    NotExported(PathBuf),
    /// A part cannot be read.
    #[error("{} cannot be read: {reason}", path.display())]
    Unreadable {
        /// Which.
        path: PathBuf,
        /// Why.
        reason: String,
    },
}

/// What its files say of a language model.
pub(crate) struct TextFolder {
    pub(crate) graph: PathBuf,
    pub(crate) names: TensorNames,
    /// Numbers in a head of the attention.
    pub(crate) head_size: Option<NonZeroU16>,
    /// Most tokens of a text.
    pub(crate) context: usize,
    /// Tokens that end an answer.
    pub(crate) end_tokens: Vec<u32>,
    pub(crate) sampling: Sampling,
    pub(crate) tokenizer: TextTokenizer,
    /// `None` where it only goes on with texts.
    pub(crate) template: Option<ChatTemplate>,
    /// The hash of all its files but the graph and its weights.
    pub(crate) files: String,
}

/// What the two kinds say each in their own way.
struct Described {
    graph: PathBuf,
    names: TensorNames,
    head_size: Option<NonZeroU16>,
    context: usize,
    end_tokens: Vec<u32>,
    sampling: Sampling,
}

/// The graph of a language model in a folder, within it; `None` where the folder is of something else. Reads no more than the
/// small files of settings.
pub(crate) fn graph_in(folder: &Path) -> Option<PathBuf> {
    let described = describe(folder).ok()?;
    described.graph.strip_prefix(folder).ok().map(Path::to_owned)
}

/// The folder of a language model whose graph this is; `None` where it is of something else.
pub(crate) fn folder_of(graph: &Path) -> Option<PathBuf> {
    let mut above = graph.ancestors().skip(1).take(2);
    above.find(|folder| graph_in(folder).is_some_and(|of| folder.join(of) == graph)).map(Path::to_owned)
}

/// What is wrong with a folder that is meant as one of a language model, and in which [`graph_in`] finds none.
pub(crate) fn defect_in(folder: &Path) -> Option<FolderError> {
    // Models of all kinds have a `config.json`, and what others write into theirs is no concern here.
    let is_meant = [GENAI, GENERATION].iter().any(|name| folder.join(name).is_file());
    describe(folder).err().filter(|error| match error {
        FolderError::NotGenerating(_) => false,
        FolderError::Unreadable { .. } => is_meant,
        FolderError::Missing(_) | FolderError::NotExported(_) => true,
    })
}

fn describe(folder: &Path) -> Result<Described, FolderError> {
    if folder.join(GENAI).is_file() {
        return genai::describe(folder);
    }
    hugging_face::describe(folder)
}

impl TextFolder {
    /// # Errors
    /// See [`FolderError`].
    pub(crate) fn read(folder: &Path) -> Result<Self, FolderError> {
        let Described { graph, names, head_size, context, mut end_tokens, sampling } = describe(folder)?;
        if !graph.is_file() {
            return Err(FolderError::Missing(graph));
        }
        let path = folder.join(TOKENIZER);
        let tokenizer = TextTokenizer::new(read_text(&path, TOKENIZER_BYTES_MAX)?.as_bytes())
            .map_err(|reason| FolderError::Unreadable { path, reason })?;
        let config: TokenizerConfig = optional(&folder.join(TOKENIZER_CONFIG))?.unwrap_or_default();
        let marks = config.marks();
        // Chat models end an answer with another token than the base model that their settings may be of.
        let end = marks.eos.as_deref().and_then(|mark| tokenizer.token(mark));
        end_tokens.extend(end.filter(|end| !end_tokens.contains(end)));
        let template = template(folder, config, marks)?;
        Ok(Self {
            graph,
            names,
            head_size,
            context,
            end_tokens,
            sampling,
            tokenizer,
            template,
            files: files_hash(folder),
        })
    }
}

/// The hash of the small files that decide what a text becomes.
fn files_hash(folder: &Path) -> String {
    let mut hash = Sha256::new();
    for name in [GENAI, CONFIG, GENERATION, TOKENIZER, TOKENIZER_CONFIG, TEMPLATE] {
        // One that is not there, or too large to be read, decides nothing.
        let file = bytes(&folder.join(name), TOKENIZER_BYTES_MAX).unwrap_or_default();
        hash.update(&(file.len() as u64).to_le_bytes());
        hash.update(&file);
    }
    hash.finish()
}

fn template(
    folder: &Path,
    config: TokenizerConfig,
    marks: Marks,
) -> Result<Option<ChatTemplate>, FolderError> {
    let mut path = folder.join(TEMPLATE);
    let source = if path.is_file() {
        Some(read_text(&path, CONFIG_BYTES_MAX)?)
    } else {
        path = folder.join(TOKENIZER_CONFIG);
        config.chat_template.and_then(Templates::chosen)
    };
    let template = source.map(|source| ChatTemplate::new(&source, marks)).transpose();
    template
        .map_err(|reason| FolderError::Unreadable { path, reason: format!("its chat template: {reason}") })
}

/// The part of a `tokenizer_config.json` that matters here.
#[derive(Default, Deserialize)]
struct TokenizerConfig {
    bos_token: Option<Mark>,
    eos_token: Option<Mark>,
    pad_token: Option<Mark>,
    unk_token: Option<Mark>,
    chat_template: Option<Templates>,
}

impl TokenizerConfig {
    fn marks(&self) -> Marks {
        let text = |mark: &Option<Mark>| match mark {
            Some(Mark::Text(text) | Mark::Token { content: text }) => Some(text.clone()),
            None => None,
        };
        let Self { bos_token, eos_token, pad_token, unk_token, .. } = self;
        Marks { bos: text(bos_token), eos: text(eos_token), pad: text(pad_token), unk: text(unk_token) }
    }
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Mark {
    Text(String),
    Token { content: String },
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Templates {
    One(String),
    Several(Vec<NamedTemplate>),
}

#[derive(Deserialize)]
struct NamedTemplate {
    name: String,
    template: String,
}

impl Templates {
    fn chosen(self) -> Option<String> {
        match self {
            Self::One(template) => Some(template),
            Self::Several(mut all) => {
                let at = all.iter().position(|template| template.name == "default").unwrap_or_default();
                (at < all.len()).then(|| all.swap_remove(at).template)
            }
        }
    }
}

/// How a folder of either kind says which tokens are chosen.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
struct Search {
    do_sample: bool,
    temperature: Option<f32>,
    top_k: Option<u32>,
    top_p: Option<f32>,
    min_p: Option<f32>,
    repetition_penalty: Option<f32>,
}

impl Search {
    fn sampling(self) -> Sampling {
        let Self { do_sample, temperature, top_k, top_p, min_p, repetition_penalty } = self;
        Sampling {
            temperature: if do_sample { temperature.unwrap_or(1.0) } else { 0.0 },
            top_k: top_k.unwrap_or_default(),
            top_p: top_p.unwrap_or(1.0),
            min_p: min_p.unwrap_or_default(),
            repetition_penalty: repetition_penalty.unwrap_or(1.0),
        }
    }
}

/// A token, several or none.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(untagged)]
enum Tokens {
    One(u32),
    Several(Vec<u32>),
    #[default]
    None,
}

impl Tokens {
    fn into_vec(self) -> Vec<u32> {
        match self {
            Self::One(token) => vec![token],
            Self::Several(tokens) => tokens,
            Self::None => Vec::new(),
        }
    }
}

fn bytes(path: &Path, bytes_max: u64) -> Result<Vec<u8>, FolderError> {
    let unreadable = |reason: String| FolderError::Unreadable { path: path.to_owned(), reason };
    let file = File::open(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => FolderError::Missing(path.to_owned()),
        _ => unreadable(error.to_string()),
    })?;
    let mut bytes = Vec::new();
    file.take(bytes_max + 1).read_to_end(&mut bytes).map_err(|error| unreadable(error.to_string()))?;
    if bytes.len() as u64 > bytes_max {
        return Err(unreadable(format!("it has more than {bytes_max} bytes")));
    }
    Ok(bytes)
}

/// The same however it was saved: a mark or a `\r` in a chat template would be tokens of every prompt.
fn read_text(path: &Path, bytes_max: u64) -> Result<String, FolderError> {
    text::read(bytes(path, bytes_max)?)
        .map_err(|error| FolderError::Unreadable { path: path.to_owned(), reason: format!("it {error}") })
}

fn json<T: DeserializeOwned>(path: &Path) -> Result<T, FolderError> {
    serde_json::from_str(&read_text(path, CONFIG_BYTES_MAX)?)
        .map_err(|error| FolderError::Unreadable { path: path.to_owned(), reason: error.to_string() })
}

fn optional<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, FolderError> {
    match json(path) {
        Ok(value) => Ok(Some(value)),
        Err(FolderError::Missing(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests;
