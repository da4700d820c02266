//! Rows of a table in, classes or values out: models of scikit-learn, XGBoost and LightGBM.
//!
//! ```text
//!   bytes ─> `document` ─┬─> `json` ────────────┬─> `rows` ─> `inputs` ─> session, once a chunk ─> `response`
//!                        └─> `layout` ─> `csv` ─┘
//! ```
//!
//! `columns` matches names and `cell` reads values, for both formats. Every row is read before the first one runs.
//! `categories` compares them with what the graph knows.

mod categories;
mod cell;
mod columns;
mod csv;
mod document;
mod inputs;
mod json;
mod layout;
mod number;
mod outputs;
mod records;
mod response;
mod rows;
mod settings;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use lineside_node_repository::settings::{SettingError, effective::Section};
use lineside_node_runtime::backend::RunError;
use lineside_wire::{
    Datatype, Fault, InferParams, ModelName, Task, TaskOutput, TaskSpec, Tensor, bytes_elements,
    bytes_tensor,
    chunks::{Progress, TableChunk},
    task_kind,
};
use tokio::time::Instant;

pub use self::document::rejection;
pub(crate) use self::settings::Table;
use self::{
    cell::quoted,
    inputs::Inputs,
    number::Decimal,
    outputs::Outputs,
    response::{Response, ScoreFilter},
    rows::{Chunk, Rows},
};
use crate::{
    ModelContext,
    context::TaskContext,
    error::{TaskError, invalid},
    kind::{Handler, TaskKind, TaskRequest},
    origins::Origins,
    parallel,
    parameters::{content_type, only_input, wanted, whole},
    report::report_tensor,
};

/// Largest `top_k`, as for images.
const TOP_K_MAX: u32 = 1000;

/// Each of a gateway's chunks reads the whole table. So the first runs this many times as long as that took, though not
/// longer than this many times the time that it was given.
const READING_TIMES: u32 = 4;

/// Chunks run side by side in rounds, between which a timeout or a caller who left is noticed. A round that is shorter
/// than this is followed by a larger one, since its threads take time to start.
const ROUND_TIME: Duration = Duration::from_millis(10);
const ROUND_GROWTH: usize = 4;

/// Fewest rows for a thread to write the response of: about 0.2 ms.
const THREAD_ROWS_MIN: usize = 512;

/// The origin of what the model's own file supplies.
const GRAPH: &str = "the ONNX graph";

#[derive(Debug)]
struct TableHandler {
    inputs: Inputs,
    outputs: Outputs,
    decimal: Option<Decimal>,
    /// Whether rows get probabilities, as far as the signature and a made-up row tell.
    has_scores: bool,
}

#[derive(Debug)]
struct TableRequest {
    document: Tensor,
    content_type: String,
    filter: ScoreFilter,
    part: TableChunk,
}

impl TaskKind for Table {
    const SPEC: &TaskSpec = TaskSpec::TABLE;

    fn files(&self) -> Vec<String> {
        Vec::new()
    }

    fn sections(settings: Option<&Self>) -> Vec<Section> {
        settings::sections(settings)
    }

    fn is_implied(model: ModelContext<'_>) -> bool {
        model.graph.is_classical && model.signature.inputs.iter().all(|input| input.shape.len() <= 2)
    }

    fn complete(&mut self, model: ModelContext<'_>, origins: &mut Origins) -> Result<(), SettingError> {
        origins.fill("table.columns", &mut self.columns, inputs::column_names(model), GRAPH);
        origins.fill("table.allow_missing", &mut self.allow_missing, inputs::allows_missing(model), GRAPH);
        let output = outputs::default_output(model).map(|at| model.signature.outputs[at].name.clone());
        origins.fill("table.output", &mut self.output, output, GRAPH);
        let classes = outputs::graph_classes(self, model)?.map(|classes| classes.names);
        origins.fill("table.labels", &mut self.labels, classes, GRAPH);
        Ok(())
    }

    fn load(&self, model: ModelContext<'_>) -> Result<Arc<dyn Handler>, SettingError> {
        let (inputs, outputs) = (Inputs::new(self, model)?, Outputs::new(self, model)?);
        let has_scores = outputs.numbers.is_some() && !outputs.labels.is_empty();
        Ok(Arc::new(TableHandler { inputs, outputs, decimal: self.decimal, has_scores }))
    }
}

impl Handler for TableHandler {
    fn kind(&self) -> &'static str {
        if self.outputs.is_classifier() {
            task_kind::TABLE_CLASSIFICATION
        } else {
            task_kind::TABLE_REGRESSION
        }
    }

    fn output(&self) -> TaskOutput {
        let Outputs { labels, verdict, .. } = &self.outputs;
        TaskOutput {
            verdicts: verdict
                .iter()
                .flat_map(|verdict| [verdict.pass.clone(), verdict.fail.clone()])
                .collect(),
            scores: if self.has_scores { TaskOutput::EXCLUSIVE } else { TaskOutput::NO_SCORES }.to_owned(),
            ..TaskOutput::with_labels(labels.iter().map(String::as_str))
        }
    }

    fn accept(
        self: Arc<Self>,
        model: &ModelName,
        params: &InferParams,
        given: Vec<Tensor>,
    ) -> Result<TaskRequest, Fault> {
        let (_, document) = only_input(model, Task::Predict, &[Task::DOCUMENT, Task::IMAGE], given)?;
        if document.shape.elements() != 1 {
            let shape = document.shape.dims();
            return Err(invalid(format!(
                "{model} takes one table per call, but the shape {shape:?} was sent"
            )));
        }
        wanted(model, Task::Predict, &[Task::PREDICTION], &params.outputs)?;
        let content_type = content_type(params)?;
        let top_k = whole(params, "top_k", TOP_K_MAX)?.map(|count| count as usize);
        let filter = ScoreFilter { top_k, threshold: crate::parameters::number(params, "threshold")? };
        let part = TableChunk::read(|name| whole(params, name, u32::MAX))?;
        let request = TableRequest { document, content_type, filter, part };
        Ok(TaskRequest(Box::new(move |turn| self.run(&request, turn))))
    }

    fn probe(&mut self, turn: &mut TaskContext<'_>) -> Result<Vec<String>, SettingError> {
        let row = self.inputs.sample_row();
        // A model may reject made-up values, such as an unknown category, and still serve real ones.
        if let Ok([outputs]) = self.infer(&[row.all()], turn).as_deref() {
            let response = Response::new(&self.inputs, &self.outputs, ScoreFilter::default());
            response.check_sample(outputs)?;
            self.has_scores &= !response.lacks_probabilities(outputs);
        }
        Ok(Vec::new())
    }
}

impl TableHandler {
    fn run(&self, request: &TableRequest, turn: &mut TaskContext<'_>) -> Result<Vec<Tensor>, TaskError> {
        let TableChunk { skip, rows: count, time } = request.part;
        let chunk_rows = self.inputs.chunk_rows(turn.has_independent_rows);
        if chunk_rows.is_none() && (skip > 0 || count.is_some()) {
            return Err(TaskError::Sent(format!(
                "the model's rows may depend on each other, so its tables run whole: leave out {}",
                TableChunk::SELECTORS.join(" and ")
            )));
        }
        let begun = time.map(|time| (Instant::now(), time));
        let threads = turn.threads();
        let table = turn.prepare(|| self.read(request, threads))?;
        let until = begun.map(|(begun, time)| {
            Instant::now() + (begun.elapsed() * READING_TIMES).clamp(time, time * READING_TIMES)
        });
        let mut rest = table.all();
        rest.take(skip);
        // No rows at all would pass.
        let mut rest = rest
            .take(count.unwrap_or(usize::MAX))
            .ok_or_else(|| TaskError::Sent(format!("the table has no rows after the first {skip}")))?;
        let total = rest.len();
        let mut response = Response::new(&self.inputs, &self.outputs, request.filter);
        let mut chunks_per_thread = 1;
        while rest.len() > 0 {
            let (begun, threads) = (Instant::now(), turn.threads());
            let count = if threads > 1 { threads * chunks_per_thread } else { 1 };
            let chunks = std::iter::from_fn(|| rest.take(chunk_rows.unwrap_or(total))).take(count);
            self.run_round(&Vec::from_iter(chunks), request.filter, &mut response, turn)?;
            if threads > 1 && begun.elapsed() < ROUND_TIME {
                chunks_per_thread *= ROUND_GROWTH;
            }
            if until.is_some_and(|until| until <= Instant::now()) {
                break;
            }
        }
        let bytes = bytes_tensor([&response.finish()[..]]).map_err(RunError::from)?;
        let tensor = Tensor::new(Task::PREDICTION, Datatype::Bytes, vec![1], bytes.into());
        let mut outputs = vec![tensor.map_err(RunError::from)?];
        if rest.len() > 0 {
            let progress = Progress { done: total - rest.len(), total }.to_parameter();
            outputs.push(report_tensor(Progress::PARAMETER, &progress).map_err(RunError::from)?);
        }
        Ok(outputs)
    }

    fn read(&self, request: &TableRequest, threads: usize) -> Result<Rows, TaskError> {
        let elements =
            bytes_elements(&request.document.bytes, 1).map_err(|error| TaskError::Sent(error.to_string()))?;
        let mut rows =
            document::read(elements[0], &request.content_type, &self.inputs.columns, self.decimal, threads)?;
        self.inputs.categories.respell(&mut rows);
        Ok(rows)
    }

    /// Runs some chunks side by side, and adds their results to `response`.
    fn run_round<'a>(
        &'a self,
        chunks: &[Chunk<'_>],
        filter: ScoreFilter,
        response: &mut Response<'a>,
        turn: &mut TaskContext<'_>,
    ) -> Result<(), TaskError> {
        let outputs = self.infer(chunks, turn).map_err(|error| self.explain(error, chunks))?;
        let threads = turn.threads().min(chunks.iter().map(Chunk::len).sum::<usize>() / THREAD_ROWS_MIN);
        turn.finish(|| {
            let pieces = parallel::map(chunks.iter().zip(&outputs), threads, |(chunk, outputs)| {
                let mut piece = Response::new(&self.inputs, &self.outputs, filter);
                piece.append(chunk, outputs).map(|()| piece)
            });
            pieces.into_iter().try_for_each(|piece| response.extend(&piece?))
        })
    }

    /// The outputs of each chunk.
    fn infer(&self, chunks: &[Chunk<'_>], turn: &mut TaskContext<'_>) -> Result<Vec<Vec<Tensor>>, TaskError> {
        let inputs: Result<Vec<_>, _> =
            turn.prepare(|| chunks.iter().map(|chunk| self.inputs.tensors(chunk)).collect());
        let rows = Vec::from_iter(chunks.iter().map(|chunk| chunk.len() as u64));
        turn.run_each(&inputs?, &self.outputs.wanted(), &rows)
    }

    /// A one-hot encoder that rejects unknown categories names neither row nor value.
    fn explain(&self, error: TaskError, chunks: &[Chunk<'_>]) -> TaskError {
        if !matches!(&error, TaskError::Run(RunError::Failed(reason)) if reason.contains("Unknown Category"))
        {
            return error;
        }
        let located = chunks.iter().flat_map(Chunk::rows).find_map(|row| {
            let (column, value) = self.inputs.categories.unknown(row).next()?;
            Some(self.inputs.columns.cell_error(row.position(), column, &quoted(&value)))
        });
        TaskError::Sent(format!(
            "{} is a category that the model was not trained on: check its spelling, or train the model with it",
            located.as_deref().unwrap_or("a cell")
        ))
    }
}
