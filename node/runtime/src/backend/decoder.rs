//! Runs language models token by token, with a KV cache: prefill, then decode steps.
//!
//! ```text
//!   graph: inspect and rewrite ──┬─> shared: GroupQueryAttention appends to one buffer, for all slots in one run
//!                                └─> plain: each run returns the cache one token longer, slot by slot
//! ```
//!
//! A *slot* is the part of the KV cache that holds one sequence. Slots are numbered from 0, and a
//! [`step`](Decoder::step) runs the first `n` of them. The cache's [`Layout`] gives their number and length.

mod file_buffer;
mod graph;
mod kv_cache;
mod layout;
mod plain;
mod shared;

use std::{
    io,
    num::NonZeroU16,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use half::slice::HalfFloatSliceExt as _;
use lineside_node_repository::language_model::TensorNames;
use memmap2::MmapMut;
use ort::{
    session::{NoSelectedOutputs, RunOptions, SessionOutputs, builder::SessionBuilder},
    value::{TensorElementType, ValueType},
};
use tracing::{debug, warn};

use super::{OnnxRuntime, OpenError, RunError, Stopper, explain::explain, guarded};
use graph::Graph;
pub use layout::{CachedPrefix, Capacity, Layout, Resize};

/// A language model that is ready to run. It is owned by one thread.
pub trait Decoder: Send {
    /// Returns the model's capacity and diagnostics.
    fn info(&self) -> &DecoderInfo;

    /// Returns a handle that stops a run, for all of its slots, from another thread.
    fn stopper(&self) -> Arc<dyn Stopper>;

    /// Processes `tokens` in a slot after its first `past` tokens, and discards any later tokens that it held. Returns
    /// the logits of the last token.
    ///
    /// # Errors
    /// The model failed. The slot still holds its `past` tokens.
    fn prefill(&mut self, slot: usize, past: usize, tokens: &[u32]) -> Result<Logits, RunError>;

    /// Processes one token in each of the first `next.len()` slots, and returns the logits of each.
    ///
    /// # Errors
    /// Same as [`prefill`](Self::prefill), in all of these slots.
    fn step(&mut self, next: &[DecodeInput]) -> Result<Logits, RunError>;

    /// Swaps two slots, the longer of which holds `tokens` tokens.
    fn swap(&mut self, one: usize, other: usize, tokens: usize);

    /// Changes the KV cache's layout.
    fn resize(&mut self, resize: &Resize);

    /// Frees the memory of all slots, which leaves them empty.
    fn release(&mut self);
}

/// One slot's input to a decode step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DecodeInput {
    pub token: u32,
    /// The number of tokens that the slot already holds.
    pub past: usize,
}

/// The logits of the whole vocabulary, for one or more slots.
#[derive(Clone, Debug, PartialEq)]
pub struct Logits {
    pub values: Vec<f32>,
    pub vocabulary: usize,
}

impl Logits {
    /// Iterates over the logits of each slot.
    pub fn slots(&mut self) -> impl Iterator<Item = &mut [f32]> {
        self.values.chunks_mut(self.vocabulary.max(1))
    }
}

/// The options for opening a language model.
#[derive(Clone, Debug)]
pub struct DecoderSpec {
    pub graph: PathBuf,
    pub names: TensorNames,
    /// The size of an attention head, for graphs that leave it dynamic.
    pub head_size: Option<NonZeroU16>,
    /// The number of concurrent sequences.
    pub slots: usize,
    /// The maximum number of tokens in a slot.
    pub context: usize,
    /// The KV cache's size limit, in bytes. The context is shortened if one slot would exceed it.
    pub cache_bytes_max: usize,
    pub threads: usize,
    /// Whether the threads spin between two operators of a run.
    pub spinning: bool,
}

/// The properties of an opened language model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecoderInfo {
    pub capacity: Capacity,
    /// The KV cache's bytes per token.
    pub token_bytes: usize,
    /// Diagnostics for the user who deployed the model.
    pub diagnostics: Vec<String>,
}

/// Old exports hold two graphs, one for the first run and one for all others. This input selects between them.
const USE_CACHE: &str = "use_cache_branch";

/// A graph's inputs and outputs.
#[derive(Clone, Debug)]
struct Tensors {
    names: TensorNames,
    takes_positions: bool,
    takes_branch: bool,
    caches: Vec<CacheTensor>,
}

/// The keys or the values of one layer.
#[derive(Clone, Debug)]
struct CacheTensor {
    past: String,
    present: String,
    heads: usize,
    head_size: usize,
    element: TensorElementType,
}

impl CacheTensor {
    /// Returns the bytes per token.
    fn token_bytes(&self) -> usize {
        self.heads * self.head_size * self.element_bytes()
    }

    fn element_bytes(&self) -> usize {
        if self.element == TensorElementType::Float16 { 2 } else { 4 }
    }
}

impl OnnxRuntime {
    /// Opens a language model.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open_decoder(&self, spec: &DecoderSpec) -> Result<Box<dyn Decoder>, OpenError> {
        guarded(|| self.open_decoder_unguarded(spec))
            .unwrap_or_else(|panic| Err(OpenError::Panicked(panic.0)))
    }

    fn open_decoder_unguarded(&self, spec: &DecoderSpec) -> Result<Box<dyn Decoder>, OpenError> {
        let explain = |error: ort::Error| explain(&self.name, error.code(), error.message());
        let unreadable = |error: io::Error| {
            OpenError::Refused(format!("{} cannot be read: {error}", spec.graph.display()))
        };
        let file = file_buffer::read(&spec.graph).map_err(unreadable)?;
        let (graph, rewritten) = graph::inspect(&file, &spec.names.logits)
            .ok_or_else(|| OpenError::NotAModel("no graph in it".to_owned()))?;
        let slow_matmuls = rewritten.as_ref().map_or(0, |rewritten| rewritten.slow_matmuls);
        let rewritten = rewritten
            .map(|rewritten| file_buffer::join(&rewritten.pieces))
            .transpose()
            .map_err(unreadable)?;
        drop(file);
        let session = self.decoder_session(spec, &graph, rewritten, slow_matmuls).map_err(explain)?;
        let mut diagnostics = Vec::new();
        if slow_matmuls > 0 {
            diagnostics.push(format!(
                "{slow_matmuls} of its quantised products had no accuracy_level, which makes them several times slower: \
                 they run with 4"
            ));
        }
        let tensors = Tensors::of(&session, spec)?;
        if !graph.has_group_query {
            diagnostics.push(
                "its attention is plain: a build with GroupQueryAttention (the model builder of ONNX Runtime \
                 GenAI makes one) serves concurrent requests faster"
                    .to_owned(),
            );
        }
        let token_bytes: usize = tensors.caches.iter().map(CacheTensor::token_bytes).sum();
        let capacity = capacity(spec, token_bytes, &mut diagnostics)?;
        let info = DecoderInfo { capacity, token_bytes, diagnostics };
        let stopper = Arc::new(DecoderStopper::new().map_err(explain)?);
        if graph.has_group_query {
            let decoder = shared::SharedDecoder::new(session, tensors, info, stopper, graph.mixes_slots);
            Ok(Box::new(decoder.map_err(|error| {
                OpenError::Refused(format!(
                    "cannot reserve memory for its KV cache: {error}; lower generate.cache_bytes_max"
                ))
            })?))
        } else {
            Ok(Box::new(plain::PlainDecoder::new(session, tensors, info, stopper)))
        }
    }

    fn decoder_session(
        &self,
        spec: &DecoderSpec,
        graph: &Graph,
        rewritten: Option<MmapMut>,
        slow_matmuls: usize,
    ) -> ort::Result<ort::session::Session> {
        let mut builder = self.decoder_builder(spec)?;
        if graph.has_signed_matmuls && !has_vnni() {
            // Without VNNI, 8-bit matrix multiplications overflow in 16 bits, and the generated text is garbage.
            builder = builder.with_config_entry("session.x64quantprecision", "1")?;
        }
        let Some(bytes) = rewritten else { return builder.commit_from_file(&spec.graph) };
        let folder = spec.graph.parent().unwrap_or(Path::new("."));
        let mut builder = builder.with_config_entry(
            "session.model_external_initializers_file_folder_path",
            folder.to_string_lossy(),
        )?;
        match builder.commit_from_memory(&bytes) {
            // If the files are symlinks, as in the Hugging Face cache, external weights are found only when the graph
            // is loaded from its file.
            Err(error) if slow_matmuls == 0 => {
                debug!(
                    %error,
                    graph = %spec.graph.display(),
                    "cannot load the rewritten graph; computing logits for all prompt positions"
                );
                builder.commit_from_file(&spec.graph)
            }
            outcome => outcome,
        }
    }

    fn decoder_builder(&self, spec: &DecoderSpec) -> ort::Result<SessionBuilder> {
        Ok(self
            .session_builder()?
            .with_intra_threads(spec.threads.max(1))?
            .with_inter_threads(1)?
            .with_intra_op_spinning(spec.spinning && spec.threads > 1)?
            // The threads always sleep between two tokens, which leaves the cores to other models.
            .with_config_entry("session.force_spinning_stop", "1")?
            .with_inter_op_spinning(false)?
            // ONNX Runtime would keep a memory pattern for every sequence length, and no length occurs twice in a row.
            .with_memory_pattern(false)?)
    }
}

/// Returns the KV cache's capacity within its size limit.
///
/// # Errors
/// The cache cannot hold even one prompt token and one generated token.
fn capacity(
    spec: &DecoderSpec,
    token_bytes: usize,
    diagnostics: &mut Vec<String>,
) -> Result<Capacity, OpenError> {
    let tokens = spec.cache_bytes_max / token_bytes.max(1);
    let cache = format!("its KV cache of {} MiB (generate.cache_bytes_max)", spec.cache_bytes_max >> 20);
    if tokens < 2 {
        return Err(OpenError::Refused(format!(
            "{cache} is too small for one generation: a token takes {token_bytes} bytes"
        )));
    }
    let capacity = Capacity::new(spec.slots, spec.context, tokens);
    if capacity.context < spec.context {
        diagnostics.push(format!(
            "its context of {} tokens is cut to the {tokens} that {cache} holds",
            spec.context
        ));
    }
    let Layout { slots, slot_tokens } = capacity.usual();
    if slot_tokens < capacity.context {
        diagnostics.push(format!(
            "{cache} holds {slots} generations of {slot_tokens} tokens: fewer run concurrently with a longer \
             one"
        ));
    }
    Ok(capacity)
}

#[cfg(target_arch = "x86_64")]
fn has_vnni() -> bool {
    std::arch::is_x86_feature_detected!("avx512vnni") || std::arch::is_x86_feature_detected!("avxvnni")
}

/// Other architectures do not have the overflow that VNNI avoids.
#[cfg(not(target_arch = "x86_64"))]
fn has_vnni() -> bool {
    true
}

impl Tensors {
    /// # Errors
    /// The graph's inputs or outputs are not those of a language model.
    fn of(session: &ort::session::Session, spec: &DecoderSpec) -> Result<Self, OpenError> {
        let names = &spec.names;
        let has_input = |name: &str| session.inputs().iter().any(|input| input.name() == name);
        let has_output = |name: &str| session.outputs().iter().any(|output| output.name() == name);
        let mut caches = Vec::new();
        for layer in 0_u32.. {
            let in_layer = |pattern: &str| pattern.replace("%d", &layer.to_string());
            let key = (in_layer(&names.past_key), in_layer(&names.present_key));
            if !has_input(&key.0) {
                break;
            }
            for (past, present) in [key, (in_layer(&names.past_value), in_layer(&names.present_value))] {
                if !has_output(&present) {
                    return Err(not_a_decoder(&format!("it has no output {present:?}")));
                }
                caches.push(cache_tensor(session, past, present, spec.head_size)?);
            }
        }
        let known = [&names.input_ids, &names.attention_mask, &names.position_ids];
        let unsupported = session.inputs().iter().map(|input| input.name()).find(|name| {
            *name != USE_CACHE
                && !known.iter().any(|known| known == name)
                && !caches.iter().any(|cache| cache.past == *name)
        });
        let missing = [&names.input_ids, &names.attention_mask].into_iter().find(|name| !has_input(name));
        match (unsupported, missing) {
            _ if caches.is_empty() => Err(not_a_decoder(
                "it has no KV cache: export it with one (`--task text-generation-with-past`)",
            )),
            _ if !has_output(&names.logits) => {
                Err(not_a_decoder(&format!("it has no output {:?}", names.logits)))
            }
            (Some(unsupported), _) => {
                Err(not_a_decoder(&format!("it has an unsupported input {unsupported:?}")))
            }
            (None, Some(missing)) => Err(not_a_decoder(&format!("it has no input {missing:?}"))),
            (None, None) => Ok(Self {
                takes_positions: has_input(&names.position_ids),
                takes_branch: has_input(USE_CACHE),
                names: names.clone(),
                caches,
            }),
        }
    }
}

fn not_a_decoder(why: &str) -> OpenError {
    OpenError::Unsupported(format!("the graph cannot generate text: {why}"))
}

fn cache_tensor(
    session: &ort::session::Session,
    past: String,
    present: String,
    configured_size: Option<NonZeroU16>,
) -> Result<CacheTensor, OpenError> {
    let input = session.inputs().iter().find(|input| input.name() == past);
    let Some(ValueType::Tensor { ty, shape, .. }) = input.map(|input| input.dtype()) else {
        return Err(not_a_decoder(&format!("it has no input {past:?}")));
    };
    let fixed = |dim: i64| usize::try_from(dim).ok().filter(|dim| *dim > 0);
    let is_supported = matches!(ty, TensorElementType::Float32 | TensorElementType::Float16);
    // The model builder of ONNX Runtime GenAI makes this dimension symbolic, and writes its value to the model's
    // configuration file.
    let size = |dim: i64| fixed(dim).or(configured_size.map(|size| size.get().into()));
    match shape[..] {
        [_, heads, _, head_size] if is_supported => match (fixed(heads), size(head_size)) {
            (Some(heads), Some(head_size)) => {
                Ok(CacheTensor { past, present, heads, head_size, element: *ty })
            }
            (None, _) => Err(not_a_decoder(&format!("{past:?} does not say how many heads it has"))),
            (Some(_), None) => Err(not_a_decoder(&format!(
                "{past:?} does not say how large its heads are: write it as model.decoder.head_size into genai_config.json, \
                 or as head_dim into config.json"
            ))),
        },
        _ => Err(not_a_decoder(&format!("{past:?} is of {ty} with {} dimensions", shape.len()))),
    }
}

/// Returns the logits of each slot's last position.
fn logits(outputs: &SessionOutputs<'_>, name: &str) -> Result<Logits, RunError> {
    let value = outputs.get(name).ok_or_else(|| RunError::Failed(format!("the output {name} is missing")))?;
    if let Ok((shape, values)) = value.try_extract_tensor::<f32>() {
        return last_positions(shape, values, <[f32]>::to_vec);
    }
    let (shape, values) = value.try_extract_tensor::<half::f16>()?;
    last_positions(shape, values, |slot| slot.to_f32_vec())
}

fn last_positions<T>(shape: &[i64], values: &[T], to_f32: fn(&[T]) -> Vec<f32>) -> Result<Logits, RunError> {
    let dims: Vec<usize> = shape.iter().filter_map(|dim| usize::try_from(*dim).ok()).collect();
    let [_, positions, vocabulary] = dims[..] else {
        return Err(RunError::Failed(format!("the logits have the shape {shape:?}")));
    };
    if positions == 1 {
        return Ok(Logits { values: to_f32(values), vocabulary });
    }
    let slots = values.chunks_exact((positions * vocabulary).max(1));
    let last = slots.flat_map(|slot| to_f32(&slot[slot.len() - vocabulary..]));
    Ok(Logits { values: last.collect(), vocabulary })
}

/// Stops a decoder's runs, which all check the same ONNX Runtime flag between two operators.
struct DecoderStopper {
    options: RunOptions<NoSelectedOutputs>,
    stopped: AtomicBool,
}

impl DecoderStopper {
    fn new() -> ort::Result<Self> {
        Ok(Self { options: RunOptions::new()?, stopped: AtomicBool::new(false) })
    }

    /// Converts a failed run's error, which is `Stopped` after a stop.
    fn explain(&self, error: ort::Error) -> RunError {
        if self.stopped.load(Ordering::Acquire) { RunError::Stopped } else { RunError::from(error) }
    }
}

impl Stopper for DecoderStopper {
    fn stop(&self) {
        self.stopped.store(true, Ordering::Release);
        if let Err(error) = self.options.terminate() {
            warn!(%error, "a run cannot be stopped");
        }
    }

    fn reset(&self) {
        if let Err(error) = self.options.unterminate() {
            warn!(%error, "cannot resume a stopped language model");
        }
        self.stopped.store(false, Ordering::Release);
    }
}
