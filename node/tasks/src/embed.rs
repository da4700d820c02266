//! Texts in, vectors out.
//!
//! The texts of a call run in groups of a bounded size, so that memory does not grow with the call, and between two
//! groups it is seen whether anybody still waits. A model that is not told which tokens are filling gets only texts of
//! one length together.

mod pooling;
mod sentence_transformers;
pub(crate) mod settings;
mod tokenizer;

use std::sync::Arc;

use bytes::Bytes;
use lineside_node_repository::settings::{SettingError, effective::Section};
use lineside_node_runtime::backend::RunError;
use lineside_wire::{
    Datatype, Fault, FaultCode, InferParams, Limits, ModelName, Parameter, Task, TaskInfo, Tensor,
    TensorSpec, bytes_elements,
};

pub(crate) use self::settings::Embed;
use self::{
    pooling::{groups, normalize, pool},
    sentence_transformers::{LENGTH_FILE, ModelFolder, POOLING_FILE, TOKENIZER_FILE},
    settings::Pooling,
    tokenizer::{Overflow, TOKENIZER_BYTES_MAX, TextTokenizer},
};
use crate::{
    ModelContext, TaskContext, TaskError,
    fitting::names,
    invalid,
    kind::{Handler, TaskKind, TaskRequest},
    numbers::floats,
    only_input, wanted, whole,
};

/// Two texts of different lengths, for a look at what becomes of one beside the other.
const TRIED: [&str; 2] =
    ["a", "two scratches beside the weld, and a dent of three millimetres at the edge of the part"];

/// How far the directions of two vectors of one text may lie apart, as 1 less their cosine: numbers of 16 bits make a tenth
/// of it, and a model whose numbers are scaled by all that runs at once more than ten times as much.
const APART_MAX: f64 = 1e-5;

/// A model that knows so many times the tokens of its tokenizer has another one's. Tables have some rows to spare, to be as
/// long as computes well, but never twice as many.
const TOKENS_ODD: u32 = 2;

/// Most texts of a call: OpenAI's own limit, by which its clients cut their lists.
pub(crate) const TEXTS_MAX: u64 = 2048;

/// Most texts of one run: more fill the machine's arithmetic no better and hold up other calls.
const RUN_TEXTS_MAX: usize = 32;

/// Most tokens of one run, filling included: with 1024 elements a token, its output has 32 MiB.
const RUN_TOKENS_MAX: usize = 8192;

/// Most tokens of a text that the settings can ask for.
const TOKENS_MAX: u32 = 32_768;

/// Longest vector that a request can ask for.
const DIMENSIONS_MAX: u32 = 1 << 16;

/// What a model of texts takes.
const INPUTS: [&str; 3] = ["input_ids", "attention_mask", "token_type_ids"];

/// The outputs that are taken when there are several.
const OUTPUTS: [&str; 2] = ["sentence_embedding", "last_hidden_state"];

/// How a model takes texts and gives vectors.
#[derive(Debug)]
struct Embedder {
    words: TextTokenizer,
    /// Which of [`INPUTS`] each of the model's inputs is.
    inputs: Vec<(usize, TensorSpec)>,
    output: usize,
    pooling: Pooling,
    normalize: bool,
    prefix: String,
    /// Where the model takes texts of one length only.
    length: Option<usize>,
    /// 1 where the model takes one text at a time.
    texts_max: usize,
    /// Elements of a vector, where the model says it.
    width: Option<u64>,
}

/// Texts, or their tokens, and what their sender wants to see of the answer.
#[derive(Debug)]
struct EmbedRequest {
    bytes: Bytes,
    count: u64,
    tokens: bool,
    overflow: Overflow,
    dimensions: Option<u32>,
    /// Which of both outputs, in order.
    wanted: Vec<usize>,
}

impl TaskKind for Embed {
    const TASK: Task = Task::Embed;
    const SECTION: &str = TaskInfo::EMBED;
    const INPUT: &str = "texts";
    const INPUTS: &str = "texts";

    fn files(&self) -> Vec<String> {
        [&self.tokenizer, LENGTH_FILE, TOKENIZER_FILE, POOLING_FILE].map(str::to_owned).into()
    }

    fn sections(settings: Option<&Self>) -> Vec<Section> {
        let rows = settings::rows(settings.unwrap_or(&Self::default()));
        vec![Section { name: "embed", is_there: settings.is_some(), about: "Texts in, vectors out.", rows }]
    }

    fn load(&self, model: ModelContext<'_>) -> Result<Arc<dyn Handler>, SettingError> {
        Ok(Arc::new(Embedder::new(self, model)?))
    }
}

impl Handler for Embedder {
    fn kind(&self) -> &'static str {
        "text embeddings"
    }

    fn accept(
        self: Arc<Self>,
        model: &ModelName,
        params: &InferParams,
        given: Vec<Tensor>,
    ) -> Result<TaskRequest, Fault> {
        let (which, tensor) = only_input(model, Task::Embed, &[Task::TEXT, Task::TOKENS], given)?;
        let count = match tensor.shape.dims() {
            [count] if *count == 0 => return Err(invalid("there is no text: send at least one".to_owned())),
            [count] if *count <= TEXTS_MAX => *count,
            [count] => {
                let text = format!("{count} texts: at most {TEXTS_MAX} are allowed in one call");
                return Err(Fault::new(FaultCode::LimitExceeded, text));
            }
            shape => return Err(invalid(format!("texts are a list, but the shape {shape:?} was sent"))),
        };
        let wanted = wanted(model, Task::Embed, &[Task::EMBEDDING, Task::TOKEN_COUNT], &params.outputs)?;
        let dimensions = whole(params, "dimensions", DIMENSIONS_MAX)?;
        if let (Some(dimensions), Some(width)) = (dimensions, self.width)
            && width < u64::from(dimensions)
        {
            return Err(invalid(too_many(dimensions, width as usize)));
        }
        let overflow = match params.parameters.get("truncate") {
            None | Some(Parameter::Bool(true)) => Overflow::Truncate,
            Some(Parameter::Bool(false)) => Overflow::Refuse,
            Some(_) => return Err(invalid("the parameter truncate is true or false".to_owned())),
        };
        let sent =
            EmbedRequest { bytes: tensor.bytes, count, tokens: which == 1, overflow, dimensions, wanted };
        Ok(TaskRequest(Box::new(move |turn| self.run(&sent, turn))))
    }

    /// Looks whether the model knows the tokenizer's tokens, and whether a text has the same vector alone and beside another.
    /// A quantised model may scale its numbers by all that runs at once: its texts run one by one.
    ///
    /// # Errors
    /// The tokenizer is another model's.
    fn probe(&mut self, turn: &mut TaskContext<'_>) -> Result<Vec<String>, SettingError> {
        let mut noticed = Vec::new();
        let Ok(texts) = TRIED
            .iter()
            .map(|text| self.tokens(text.as_bytes(), false, Overflow::Truncate))
            .collect::<Result<Vec<_>, _>>()
        else {
            return Ok(noticed);
        };
        let mut of = |tokens: &[Vec<u32>]| self.embedded(tokens, None, turn).map(|(vectors, _)| vectors);
        // A model that fails on plain texts tells its callers why.
        let (Ok(one), Ok(other)) = (of(&texts[..1]), of(&texts[1..])) else { return Ok(noticed) };
        let last = self.words.last();
        if let Err(TaskError::Run(RunError::Failed(reason))) = of(&[vec![last]]) {
            let text = format!(
                "has {} tokens, and the model fails on the last: it is another model's ({reason})",
                last + 1
            );
            return Err(SettingError::new("embed.tokenizer", text));
        }
        // Only told: a tokenizer that was cut down to one language is right and looks the same. A model that takes any number
        // has no table.
        let mut knows = |token: u32| of(&[vec![token]]).is_ok();
        if knows((last + 1).saturating_mul(TOKENS_ODD)) && !knows(i32::MAX.unsigned_abs()) {
            noticed.push(format!(
                "the tokenizer has {} tokens, and the model knows more than {TOKENS_ODD} times as many: look whether it is \
                 another model's",
                last + 1
            ));
        }
        if self.texts_max == 1 {
            return Ok(noticed);
        }
        let Ok(both) = of(&texts) else { return Ok(noticed) };
        let apart = both.iter().zip([&one[0], &other[0]]).map(|(beside, alone)| apart(beside, alone));
        let apart = apart.fold(0.0, f64::max);
        if apart > APART_MAX {
            self.texts_max = 1;
            let text =
                "texts run one by one: a text's vector depends on its neighbours, as in quantised models";
            noticed.push(text.to_owned());
        }
        Ok(noticed)
    }
}

impl Embedder {
    /// Settles how texts come into the model and vectors out of it.
    ///
    /// # Errors
    /// A key does not fit the model, or the tokenizer cannot be used.
    fn new(settings: &Embed, fit: ModelContext<'_>) -> Result<Self, SettingError> {
        let inputs = inputs(fit)?;
        let ids = inputs.iter().find(|(which, _)| *which == 0).map(|(_, spec)| &spec.shape[..]);
        let fixed = |at: usize| ids.and_then(|shape| usize::try_from(*shape.get(at)?).ok());
        let length = fixed(1);
        let texts_max = match fixed(0) {
            None => RUN_TEXTS_MAX,
            Some(1) => 1,
            Some(count) => {
                let reason =
                    format!("the model takes {count} texts at a time: export it with a free first dimension");
                return Err(SettingError::new("embed", reason));
            }
        };
        let output = output(settings, fit)?;
        let shape = &fit.signature.outputs[output].shape;
        let told = ModelFolder::read(fit.folder, settings.pooling.is_none() && shape.len() != 2)?;
        let tokens_max = match (settings.max_tokens, length) {
            (Some(max), Some(length)) if length < max as usize => {
                return Err(SettingError::new(
                    "embed.max_tokens",
                    format!("the model takes {length} tokens, not {max}"),
                ));
            }
            (Some(max), _) if !(1..=TOKENS_MAX).contains(&max) => {
                return Err(SettingError::new("embed.max_tokens", format!("{max} is not 1 to {TOKENS_MAX}")));
            }
            (Some(max), _) => Some(max as usize),
            (None, Some(length)) => Some(told.tokens_max.map_or(length, |told| length.min(told as usize))),
            (None, None) => told.tokens_max.map(|told| told as usize),
        };
        let file = fit.folder.read(&settings.tokenizer, TOKENIZER_BYTES_MAX);
        let words = file.and_then(|file| TextTokenizer::new(&file, tokens_max, told.tokenizer_max));
        let words = words.map_err(|reason| SettingError::new("embed.tokenizer", reason))?;
        Ok(Self {
            words,
            inputs,
            output,
            pooling: pooling(settings, shape)?.or(told.pooling).unwrap_or(Pooling::Mean),
            normalize: settings.normalize,
            prefix: settings.prefix.clone(),
            length,
            texts_max,
            width: shape.last().and_then(|width| u64::try_from(*width).ok()),
        })
    }

    fn run(&self, sent: &EmbedRequest, turn: &mut TaskContext<'_>) -> Result<Vec<Tensor>, TaskError> {
        let texts =
            bytes_elements(&sent.bytes, sent.count).map_err(|error| TaskError::Sent(error.to_string()))?;
        let mut tokens = Vec::with_capacity(texts.len());
        for (at, text) in texts.iter().enumerate() {
            turn.still_wanted()?;
            let of_text = turn.prepare(|| self.tokens(text, sent.tokens, sent.overflow));
            tokens.push(of_text.map_err(|reason| TaskError::Sent(format!("text {at}: {reason}")))?);
        }
        let (vectors, lengths) = self.embedded(&tokens, sent.dimensions, turn)?;
        turn.finish(|| answered(sent, &vectors, &lengths))
    }

    /// The vectors of texts, and the tokens of each.
    fn embedded(
        &self,
        tokens: &[Vec<u32>],
        dimensions: Option<u32>,
        turn: &mut TaskContext<'_>,
    ) -> Result<(Vec<Vec<f32>>, Vec<usize>), TaskError> {
        let lengths: Vec<usize> = tokens.iter().map(Vec::len).collect();
        let alike = self.length.is_none() && !self.inputs.iter().any(|(which, _)| *which == 1);
        let mut vectors: Vec<Vec<f32>> = vec![Vec::new(); tokens.len()];
        for group in groups(&lengths, self.texts_max, RUN_TOKENS_MAX, alike) {
            let length = self.length.or_else(|| group.iter().map(|at| lengths[*at]).max()).unwrap_or(1);
            let inputs = turn.prepare(|| self.tensors(&group, tokens, length))?;
            let outputs = turn.run(&inputs, &[self.output], group.len() as u64)?;
            turn.finish(|| {
                let pooled = self.vectors(&outputs, &group, &lengths, length, dimensions)?;
                group.iter().zip(pooled).for_each(|(at, vector)| vectors[*at] = vector);
                within_limit(&vectors, group[0])
            })?;
        }
        Ok((vectors, lengths))
    }

    fn tokens(&self, text: &[u8], given: bool, overflow: Overflow) -> Result<Vec<u32>, String> {
        let tokens = if given {
            let (numbers, rest) = text.as_chunks::<4>();
            if !rest.is_empty() {
                return Err("its tokens are not four bytes each".to_owned());
            }
            self.words.given(numbers.iter().map(|bytes| u32::from_le_bytes(*bytes)).collect(), overflow)?
        } else {
            let text = std::str::from_utf8(text).map_err(|_| "it is not UTF-8".to_owned())?;
            if self.prefix.is_empty() {
                self.words.tokens(text, overflow)?
            } else {
                self.words.tokens(&format!("{}{text}", self.prefix), overflow)?
            }
        };
        if tokens.is_empty() { Err("it has no tokens, and so no embedding".to_owned()) } else { Ok(tokens) }
    }

    /// The inputs for a group of texts, filled up to `length`.
    fn tensors(&self, group: &[usize], tokens: &[Vec<u32>], length: usize) -> Result<Vec<Tensor>, TaskError> {
        let one = |(which, spec): &(usize, TensorSpec)| {
            let mut bytes = Vec::new();
            for at in group {
                for place in 0..length {
                    let token = tokens[*at].get(place);
                    let value = match which {
                        0 => token.copied().unwrap_or(self.words.filling),
                        1 => u32::from(token.is_some()),
                        _ => 0,
                    };
                    match spec.datatype {
                        Datatype::Int32 => bytes.extend_from_slice(&value.to_le_bytes()),
                        _ => bytes.extend_from_slice(&i64::from(value).to_le_bytes()),
                    }
                }
            }
            let dims = vec![group.len() as u64, length as u64];
            Tensor::new(spec.name.clone(), spec.datatype, dims, bytes.into())
        };
        let tensors = self.inputs.iter().map(one).collect::<Result<_, _>>();
        tensors.map_err(|error| TaskError::Run(RunError::from(error)))
    }

    /// One vector for each text of a group.
    fn vectors(
        &self,
        outputs: &[Tensor],
        group: &[usize],
        lengths: &[usize],
        length: usize,
        dimensions: Option<u32>,
    ) -> Result<Vec<Vec<f32>>, TaskError> {
        let output =
            outputs.first().ok_or_else(|| TaskError::Outputs("its output did not come".to_owned()))?;
        let values = floats(output).unwrap_or_default();
        let count = group.len() as u64;
        let places = length as u64;
        let (width, each) = match *output.shape.dims() {
            [texts, width] if texts == count => (width as usize, false),
            [texts, tokens, width] if texts == count && tokens == places => (width as usize, true),
            ref shape => {
                let text =
                    format!("{count} texts of {places} tokens gave the shape {shape:?}: no vector for each");
                return Err(TaskError::Outputs(text));
            }
        };
        let cut = dimensions.map_or(width, |dimensions| dimensions as usize);
        if width < cut {
            return Err(TaskError::Sent(too_many(dimensions.unwrap_or_default(), width)));
        }
        let stride = if each { length * width } else { width };
        let one = |(at, values): (&usize, &[f32])| {
            let mut vector = if each {
                pool(&values[..lengths[*at] * width], width, self.pooling)
            } else {
                values.to_vec()
            };
            vector.truncate(cut);
            if self.normalize {
                normalize(&mut vector);
            }
            if vector.iter().all(|value| value.is_finite()) {
                Ok(vector)
            } else {
                Err(TaskError::Outputs(format!("the vector of text {at} holds NaN or infinity")))
            }
        };
        group.iter().zip(values.chunks_exact(stride.max(1))).map(one).collect()
    }
}

/// The model's inputs, which must be those of a model of texts.
fn inputs(fit: ModelContext<'_>) -> Result<Vec<(usize, TensorSpec)>, SettingError> {
    let wrong = |reason: String| Err(SettingError::new("embed", reason));
    let mut inputs = Vec::new();
    for spec in &fit.signature.inputs {
        let TensorSpec { name, datatype, shape } = spec;
        let Some(which) = INPUTS.iter().position(|known| known == name) else {
            return wrong(format!("the model has an input {name:?}: texts fill {}", INPUTS.join(", ")));
        };
        if !matches!(datatype, Datatype::Int64 | Datatype::Int32) || !matches!(shape.len(), 0 | 2) {
            return wrong(format!(
                "the input {name} is {datatype} {shape:?}: texts fill INT64 or INT32 [-1, -1]"
            ));
        }
        inputs.push((which, spec.clone()));
    }
    if inputs.iter().any(|(which, _)| *which == 0) {
        Ok(inputs)
    } else {
        wrong(format!("the model has no input {}: it is not a text embedding model", INPUTS[0]))
    }
}

fn output(settings: &Embed, fit: ModelContext<'_>) -> Result<usize, SettingError> {
    const KEY: &str = "embed.output";
    let outputs = &fit.signature.outputs;
    let known = OUTPUTS.iter().find(|known| outputs.iter().any(|spec| spec.name == **known));
    let name = match settings.output.as_deref() {
        None if outputs.len() > 1 => known.copied(),
        name => name,
    };
    let index = fit.output(name, KEY)?;
    let TensorSpec { name, shape, .. } = &outputs[index];
    match shape.len() {
        0 | 2 | 3 => Ok(index),
        _ => Err(SettingError::new(
            KEY,
            format!(
                "{name} has the shape {shape:?}: vectors are [texts, n] or [texts, tokens, n]; the model has {}",
                names(outputs)
            ),
        )),
    }
}

/// What the settings say, if it fits the output.
fn pooling(settings: &Embed, shape: &[i64]) -> Result<Option<Pooling>, SettingError> {
    const KEY: &str = "embed.pooling";
    match (settings.pooling, shape.len()) {
        (Some(Pooling::None), 3) => {
            Err(SettingError::new(KEY, "the output has a vector for each token: say how they become one"))
        }
        (Some(Pooling::Mean | Pooling::Cls | Pooling::Max | Pooling::LastToken), 2) => {
            Err(SettingError::new(KEY, "the output has one vector for each text already: leave it out"))
        }
        (given, _) => Ok(given),
    }
}

/// How far the directions of two vectors lie apart: 0 where they are the same.
fn apart(one: &[f32], other: &[f32]) -> f64 {
    let product =
        |a: &[f32], b: &[f32]| -> f64 { a.iter().zip(b).map(|(a, b)| f64::from(*a) * f64::from(*b)).sum() };
    let lengths = (product(one, one) * product(other, other)).sqrt();
    if lengths > 0.0 { 1.0 - product(one, other) / lengths } else { 0.0 }
}

fn too_many(dimensions: u32, width: usize) -> String {
    format!("{dimensions} dimensions are asked for, of {width} that the model gives")
}

/// Whether the answer can be sent: all vectors have the length of this one.
fn within_limit(vectors: &[Vec<f32>], known: usize) -> Result<(), TaskError> {
    // The count of tokens too.
    let bytes = (vectors.len() * (vectors[known].len() + 1) * 4) as u64;
    let max = Limits::default().payload_bytes_max;
    if bytes <= u64::from(max) { Ok(()) } else { Err(TaskError::Run(RunError::TooLarge { bytes, max })) }
}

fn answered(sent: &EmbedRequest, vectors: &[Vec<f32>], lengths: &[usize]) -> Result<Vec<Tensor>, TaskError> {
    let width = vectors.first().map_or(0, Vec::len);
    if vectors.iter().any(|vector| vector.len() != width) {
        return Err(TaskError::Outputs("its vectors are not of one length".to_owned()));
    }
    let count = vectors.len() as u64;
    let one = |which: &usize| {
        if *which == 0 {
            let bytes: Vec<u8> = vectors.iter().flatten().flat_map(|value| value.to_le_bytes()).collect();
            Tensor::new(Task::EMBEDDING, Datatype::Fp32, vec![count, width as u64], bytes.into())
        } else {
            // A text has at most as many tokens as the settings allow.
            let bytes: Vec<u8> = lengths.iter().flat_map(|length| (*length as u32).to_le_bytes()).collect();
            Tensor::new(Task::TOKEN_COUNT, Datatype::Uint32, vec![count], bytes.into())
        }
    };
    let tensors = sent.wanted.iter().map(one).collect::<Result<_, _>>();
    tensors.map_err(|error| TaskError::Run(RunError::from(error)))
}
