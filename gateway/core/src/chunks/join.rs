//! Joins the replies to a request's chunks into the reply that one node would have given. Pure.

use std::ops::Range;

use lineside_balancer::InferReply;
use lineside_wire::{
    AlignedBuffer, Datatype, Parameters, Task, Tensor, bytes_elements, bytes_tensor, into_payload,
    score_report::ScoreReport, split_tensors,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;

use super::split::{Kind, RankingOptions};

/// The reply to a chunk, and the rows that it is for.
pub(super) type ChunkReply = (Range<usize>, InferReply);

type Outputs = (Range<usize>, Vec<Tensor>);

#[derive(Default, Deserialize, Serialize)]
struct Classified {
    results: Vec<Box<RawValue>>,
}

#[derive(Default, Deserialize, Serialize)]
struct Table {
    rows: Vec<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    verdict: Option<String>,
}

#[derive(Default, Deserialize, Serialize)]
struct Ranking {
    results: Vec<Rank>,
    tokens: u64,
}

#[derive(Deserialize, Serialize)]
struct Rank {
    index: usize,
    score: f32,
}

/// Joins the replies. Returns `None` unless they have one result for each row, all of one form. `fail` is the model's
/// verdict for a table that does not pass.
pub(super) fn join(
    kind: Kind,
    ranking: RankingOptions,
    fail: Option<&str>,
    mut chunks: Vec<ChunkReply>,
) -> Option<InferReply> {
    chunks.sort_unstable_by_key(|(rows, _)| rows.start);
    let mut joined = chunks.first()?.1.clone();
    let mut outputs = Vec::with_capacity(chunks.len());
    for (rows, InferReply { result, payload, report }) in chunks {
        if rows.start > 0 {
            add_scores(&mut joined.result.parameters, &result.parameters);
        }
        joined.report.attempts = joined.report.attempts.max(report.attempts);
        outputs.push((rows, split_tensors(result.outputs, &payload).ok()?));
    }
    let tensors = match kind {
        Kind::Tensors | Kind::Embed => {
            (0..joined.result.outputs.len()).map(|at| stack(&outputs, at)).collect::<Option<Vec<_>>>()?
        }
        Kind::Classify => prediction(&classified(&outputs)?)?,
        Kind::Rerank => prediction(&ranked(&outputs, ranking)?)?,
        Kind::Table => prediction(&table(&outputs, fail)?)?,
    };
    let (headers, payload) = into_payload(tensors);
    let mut buffer = AlignedBuffer::with_length(payload.length());
    for piece in payload.into_chunks() {
        buffer.fill(&piece);
    }
    (joined.result.outputs, joined.payload) = (headers, buffer.freeze());
    Some(joined)
}

/// Rewrites a text's index in a node's message, from its position in the chunk to its position in the request.
pub(super) fn renumbered(message: &str, first_row: usize) -> Option<String> {
    ["document ", "text "].into_iter().find_map(|noun| {
        let (before, rest) = message.split_once(noun)?;
        let (index, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit())?);
        let index = index.parse::<usize>().ok()?.checked_add(first_row)?;
        Some(format!("{before}{noun}{index}{after}"))
    })
}

/// Concatenates one output of all chunks along its first dimension.
fn stack(chunks: &[Outputs], at: usize) -> Option<Tensor> {
    let first = chunks.first()?.1.get(at)?;
    let (mut dims, mut bytes) = (first.shape.dims().to_vec(), Vec::new());
    for (rows, outputs) in chunks {
        let output = outputs.get(at)?;
        *dims.first_mut()? = rows.len() as u64;
        if output.shape.dims() != dims.as_slice() || output.datatype != first.datatype {
            return None;
        }
        bytes.extend_from_slice(&output.bytes);
        dims[0] = rows.end as u64;
    }
    Tensor::new(first.name.clone(), first.datatype, dims, bytes.into()).ok()
}

fn classified(chunks: &[Outputs]) -> Option<Classified> {
    let mut all = Classified::default();
    for (rows, outputs) in chunks {
        all.results.extend(document::<Classified>(outputs)?.results);
        if all.results.len() != rows.end {
            return None;
        }
    }
    Some(all)
}

fn table(chunks: &[Outputs], fail: Option<&str>) -> Option<Table> {
    let mut all = Table::default();
    for (rows, outputs) in chunks {
        let chunk: Table = document(outputs)?;
        all.rows.extend(chunk.rows);
        if all.rows.len() != rows.end {
            return None;
        }
        // A table passes only if all its chunks do.
        let agrees = rows.start == 0 || chunk.verdict == all.verdict;
        all.verdict = if agrees { chunk.verdict } else { Some(fail?.to_owned()) };
    }
    Some(all)
}

fn ranked(chunks: &[Outputs], options: RankingOptions) -> Option<Ranking> {
    let mut all = Ranking::default();
    for (rows, outputs) in chunks {
        let Ranking { results, tokens } = document::<Ranking>(outputs)?;
        let is_complete = results.len() == rows.len().min(options.count.unwrap_or(usize::MAX));
        if !is_complete || results.iter().any(|rank| rank.index >= rows.len()) {
            return None;
        }
        all.results.extend(results.into_iter().map(|rank| Rank { index: rows.start + rank.index, ..rank }));
        all.tokens = all.tokens.saturating_add(tokens);
    }
    // By logit, since the sigmoids of large ones are all 1.
    all.results.sort_unstable_by(|a, b| b.score.total_cmp(&a.score).then(a.index.cmp(&b.index)));
    all.results.truncate(options.count.unwrap_or(usize::MAX));
    if !options.raw_scores {
        for rank in &mut all.results {
            rank.score = 1.0 / (1.0 + (-rank.score).exp());
        }
    }
    all.results.retain(|rank| options.threshold.is_none_or(|min| min <= rank.score));
    Some(all)
}

/// Merges a further chunk's scores, which a route's escalation rules use.
fn add_scores(all: &mut Parameters, chunk: &Parameters) {
    if let Some((earlier, own)) = ScoreReport::of(all).zip(ScoreReport::of(chunk)) {
        let (name, value) = earlier.and(own).into_parameter();
        all.insert(name.to_owned(), value);
    }
}

fn document<T: DeserializeOwned>(outputs: &[Tensor]) -> Option<T> {
    let [output] = outputs else { return None };
    let json = *bytes_elements(&output.bytes, 1).ok()?.first()?;
    serde_json::from_slice(json).ok()
}

fn prediction(document: &impl Serialize) -> Option<Vec<Tensor>> {
    let json = serde_json::to_vec(document).ok()?;
    let bytes = bytes_tensor([json.as_slice()]).ok()?;
    Some(vec![Tensor::new(Task::PREDICTION, Datatype::Bytes, vec![1], bytes.into()).ok()?])
}
