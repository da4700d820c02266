//! Splits a request into chunks, sized by the run times of the earlier ones. Pure.

use std::{num::NonZeroUsize, ops::Range, time::Duration};

use bytes::Bytes;
use lineside_balancer::{InferCall, InferReply};
use lineside_wire::{
    ModelInfo, ModelVersion, Parameter, PayloadBuilder, Task, TaskInfo, TaskSpec, TensorHeader,
    bytes_elements, chunks,
    chunks::{Progress, TableChunk},
    split_pieces,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::Instant;

use crate::json::bounded::{List, Named};

/// Up to this many texts in up to [`WHOLE_BYTES_MAX`] run whole: a node spreads them over its own cores.
const WHOLE_TEXTS_MAX: usize = 64;
const WHOLE_BYTES_MAX: usize = 16 << 10;

/// Raw tensors run whole up to this many chunks, since joining their outputs copies them.
const WHOLE_CHUNKS_MAX: usize = 8;

/// Fewer rows of raw tensors run whole, on the idle cores of one node.
const SPLIT_ROWS_MIN: usize = 16;

/// A node's limits on a request of texts. One beyond them is sent whole, so that the node rejects it.
const TEXTS_MAX: usize = 2048;
const DOCUMENT_BYTES_MAX: usize = 16 << 20;

/// The first and smallest chunk of texts, which even a slow model finishes within the default timeout.
const FIRST_TEXTS: Size = Size { rows: 4, bytes: 4 << 10 };

/// A chunk is at most this many times as large as the one that it was estimated from.
const GROWTH_MAX: u64 = 8;

/// How long a table's first chunk runs, in microseconds. It is longer than others, since each reads the whole table.
const TABLE_TIME: Duration = Duration::from_millis(500);

/// The length prefix of an element of a BYTES tensor.
const LENGTH_BYTES: usize = size_of::<u32>();

pub(super) fn has_many_rows(call: &InferCall) -> bool {
    call.params
        .inputs
        .iter()
        .all(|input| input.shape.first().is_some_and(|rows| *rows >= SPLIT_ROWS_MIN as u64))
}

/// The kind of rows in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Tensors,
    Embed,
    Classify,
    Rerank,
    Table,
}

impl Kind {
    /// `None` unless the node that describes `model` allows chunks for this task.
    pub(super) fn of(model: &ModelInfo, task: Option<Task>) -> Option<Self> {
        let engine = model.engine.as_deref()?;
        let Some(task) = task else {
            return chunks::tensor_bytes(engine).map(|_| Self::Tensors);
        };
        match TaskSpec::of(model, task).filter(|_| chunks::allows_task(engine))?.section {
            TaskInfo::EMBED => Some(Self::Embed),
            TaskInfo::CLASSIFY => Some(Self::Classify),
            TaskInfo::RERANK => Some(Self::Rerank),
            TaskInfo::TABLE => Some(Self::Table),
            _ => None,
        }
    }
}

/// A request's ranking options. Chunks return logits, by which a node would sort.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RankingOptions {
    pub(super) count: Option<usize>,
    pub(super) threshold: Option<f32>,
    pub(super) raw_scores: bool,
}

/// Some consecutive rows of a request.
pub(super) struct Chunk {
    pub(super) call: InferCall,
    pub(super) rows: Range<usize>,
    /// The input bytes of these rows.
    bytes: usize,
}

/// The maximum size of a chunk. Both limits matter: short texts cost by their number, and long ones by their length.
#[derive(Clone, Copy, Debug)]
struct Size {
    rows: usize,
    bytes: usize,
}

/// The rows that no chunk has yet, in the form in which they are sent.
#[derive(Clone)]
enum Source {
    /// Each input, with the bytes of these rows.
    Tensors(Vec<(TensorHeader, Bytes)>),
    /// All texts, and the JSON object into which those of a chunk go under `key`.
    Texts { object: Value, key: &'static str, texts: Vec<String> },
    /// Only a node can read a table, so each chunk is the whole one with a range of rows.
    Table,
}

/// Hands out the chunks of one request, in order.
#[derive(Clone)]
pub(super) struct Splitter {
    pub(super) kind: Kind,
    pub(super) ranking: RankingOptions,
    /// The template for each chunk's call.
    call: InferCall,
    source: Source,
    rest: Range<usize>,
    size: Size,
    size_min: Size,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClassifyDocument {
    texts: List<String, TEXTS_MAX>,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct RerankDocument {
    query: String,
    #[serde(skip_serializing)]
    documents: List<String, TEXTS_MAX>,
    top_n: Option<NonZeroUsize>,
    max_tokens_per_doc: Option<NonZeroUsize>,
    raw_scores: Option<bool>,
    truncate: Option<bool>,
    truncation_direction: Option<String>,
}

impl Splitter {
    /// Returns `None` if the request is small, or invalid, which a node then reports. `tensor_bytes` is the size of the
    /// smallest chunk of raw tensors.
    pub(super) fn new(mut call: InferCall, kind: Kind, tensor_bytes: usize) -> Option<Self> {
        let bytes = call.payload.length();
        // The key would mark all chunks as the same call.
        call.context.idempotency_key = None;
        let mut ranking = RankingOptions::default();
        let (source, rows) = match kind {
            Kind::Tensors if bytes <= tensor_bytes.saturating_mul(WHOLE_CHUNKS_MAX) => return None,
            Kind::Tensors | Kind::Embed => tensors(&call)?,
            Kind::Classify | Kind::Rerank => texts(&mut call, kind, &mut ranking)?,
            // The request is itself for a chunk.
            Kind::Table if call.params.parameters.keys().any(|name| name.starts_with("chunk_")) => {
                return None;
            }
            // The reply to the first chunk reports the number of rows.
            Kind::Table => (Source::Table, 1),
        };
        let is_large = match kind {
            Kind::Tensors => rows >= SPLIT_ROWS_MIN,
            Kind::Table => bytes > WHOLE_BYTES_MAX,
            Kind::Embed | Kind::Classify | Kind::Rerank => {
                (2..=TEXTS_MAX).contains(&rows) && (rows > WHOLE_TEXTS_MAX || bytes > WHOLE_BYTES_MAX)
            }
        };
        let size = if kind == Kind::Tensors {
            Size { rows: rows.saturating_mul(tensor_bytes) / bytes, bytes: tensor_bytes }
        } else {
            FIRST_TEXTS
        };
        is_large.then_some(Self { kind, ranking, call, source, rest: 0..rows, size, size_min: size })
    }

    /// Sends all further chunks to this version.
    pub(super) const fn pin(&mut self, version: ModelVersion) {
        self.call.params.version = Some(version);
    }

    /// Cuts the next chunk, small enough that each of `sessions` gets one.
    pub(super) fn next_chunk(&mut self, sessions: usize, deadline: Instant) -> Option<Chunk> {
        if self.rest.is_empty() {
            return None;
        }
        let start = self.rest.start;
        // A table's chunks end where a node's own runs would, which keeps its results the same.
        let share = if self.kind == Kind::Table { usize::MAX } else { self.rest.end.div_ceil(sessions) };
        let mut rows = self.size.rows.min(share).clamp(1, self.rest.len());
        while rows > 1 && self.bytes(rows) > self.size.bytes {
            rows -= rows.div_ceil(4);
        }
        let bytes = self.bytes(rows);
        let mut call = InferCall { deadline, ..self.call.clone() };
        match &mut self.source {
            Source::Tensors(inputs) => {
                call.payload = PayloadBuilder::new();
                for ((whole, rest), header) in inputs.iter_mut().zip(&mut call.params.inputs) {
                    let length = row_bytes(whole, rest, rows);
                    (header.shape[0], header.byte_length) = (rows as u64, length as u64);
                    call.payload.push(rest.split_to(length));
                }
            }
            Source::Texts { object, key, texts } => {
                object[*key] = Value::from(texts[start..start + rows].to_vec());
                let document = object.to_string();
                // A document has at most six times `DOCUMENT_BYTES_MAX`, if all of it is escaped.
                let length = Bytes::copy_from_slice(&(document.len() as u32).to_le_bytes());
                call.payload = PayloadBuilder::new();
                call.payload.push_pieces([length, Bytes::from(document)]);
                call.params.inputs[0].byte_length = call.payload.length() as u64;
            }
            Source::Table => {
                let chunk = match start {
                    0 => TableChunk { time: Some(TABLE_TIME), ..TableChunk::default() },
                    skip => TableChunk { skip, rows: Some(rows), time: None },
                };
                chunk.write(&mut call.params.parameters);
            }
        }
        self.rest.start += rows;
        Some(Chunk { call, rows: start..start + rows, bytes })
    }

    /// Sizes further chunks by a finished one, and returns the rows of its reply. `None` if that is a whole table.
    pub(super) fn finished(&mut self, chunk: &Chunk, reply: &mut InferReply) -> Option<Range<usize>> {
        if self.kind == Kind::Table && chunk.rows.start == 0 {
            // Malformed progress counts as no rows, which fails the join: a partial table never passes as complete.
            let Progress { done, total } = Progress::take(&mut reply.result.parameters)?;
            self.rest = done..total;
            self.size.rows = self.rest.start;
            return Some(0..self.rest.start);
        }
        let run_us = reply.report.run_us;
        // A response from a node's cache took no time, so it predicts nothing for other rows.
        if self.kind != Kind::Table && run_us > 0 {
            let target_us = (chunks::RUN_TIME.as_micros() as u64).min(run_us.saturating_mul(GROWTH_MAX));
            let scaled = |count: usize| (count as u64 * target_us / run_us) as usize;
            self.size.rows = scaled(chunk.rows.len()).max(self.size_min.rows);
            self.size.bytes = scaled(chunk.bytes).max(self.size_min.bytes);
        }
        Some(chunk.rows.clone())
    }

    /// The input bytes of the next `rows` rows.
    fn bytes(&self, rows: usize) -> usize {
        match &self.source {
            Source::Tensors(inputs) => inputs.iter().map(|(whole, rest)| row_bytes(whole, rest, rows)).sum(),
            Source::Texts { texts, .. } => texts[self.rest.start..][..rows].iter().map(String::len).sum(),
            Source::Table => 0,
        }
    }
}

/// Returns the inputs and their number of rows, if that is the same for all.
fn tensors(call: &InferCall) -> Option<(Source, usize)> {
    // Top-k classes of an output with one dimension are those of all rows together.
    if !call.params.classification.is_empty() {
        return None;
    }
    let tensors = split_pieces(call.params.inputs.clone(), call.payload.clone()).ok()?;
    let rows = *tensors.first()?.shape.dims().first()?;
    if tensors.iter().any(|tensor| tensor.shape.dims().first() != Some(&rows)) {
        return None;
    }
    let inputs = tensors.into_iter().map(|tensor| (tensor.header(), tensor.bytes)).collect();
    Some((Source::Tensors(inputs), usize::try_from(rows).ok()?))
}

/// Reads the texts of a JSON document. For a ranking, moves what needs all scores from `call` to `ranking`.
fn texts(call: &mut InferCall, kind: Kind, ranking: &mut RankingOptions) -> Option<(Source, usize)> {
    let parameters = &mut call.params.parameters;
    // Plain text is one text, whatever it looks like.
    let is_plain = matches!(parameters.get(Task::CONTENT_TYPE),
        Some(Parameter::Text(media)) if media.to_ascii_lowercase().contains("text/"));
    if is_plain || call.payload.length() > DOCUMENT_BYTES_MAX {
        return None;
    }
    let tensors = split_pieces(call.params.inputs.clone(), call.payload.clone()).ok()?;
    let [tensor] = &tensors[..] else { return None };
    let json = *bytes_elements(&tensor.bytes, 1).ok()?.first()?;
    let (object, key, List(texts)) = if kind == Kind::Classify {
        let Named(document) = serde_json::from_slice::<Named<ClassifyDocument>>(json).ok()?;
        (serde_json::json!({}), "texts", document.texts)
    } else {
        let Named(mut document) = serde_json::from_slice::<Named<RerankDocument>>(json).ok()?;
        let top_k = parameters.get("top_k").and_then(number).map(|count| count as usize);
        ranking.count = document.top_n.map(NonZeroUsize::get).or(top_k);
        ranking.raw_scores = document.raw_scores.replace(true) == Some(true);
        if let Some(threshold) = parameters.remove("threshold") {
            ranking.threshold = Some(number(&threshold).filter(|threshold| threshold.is_finite())?);
        }
        (serde_json::to_value(&document).ok()?, "documents", document.documents)
    };
    let rows = texts.len();
    Some((Source::Texts { object, key, texts }, rows))
}

fn number(parameter: &Parameter) -> Option<f32> {
    match parameter {
        Parameter::Integer(number) => Some(*number as f32),
        Parameter::Unsigned(number) => Some(*number as f32),
        Parameter::Number(number) => Some(*number as f32),
        Parameter::Bool(_) | Parameter::Text(_) => None,
    }
}

/// Returns the length of the first `rows` rows in `bytes`, the end of a tensor that was checked against `whole`.
fn row_bytes(whole: &TensorHeader, bytes: &[u8], rows: usize) -> usize {
    let elements = rows * whole.shape[1..].iter().product::<u64>() as usize;
    let skip_element = |at: usize, _| {
        let length = bytes[at..].first_chunk().map_or(0, |length| u32::from_le_bytes(*length));
        at + LENGTH_BYTES + length as usize
    };
    match whole.datatype.width() {
        Some(width) => elements * width,
        None => (0..elements).fold(0, skip_element),
    }
}
