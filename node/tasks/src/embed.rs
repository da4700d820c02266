//! Texts in, vectors out: the steps of Sentence Transformers.
//!
//! ```text
//!   prompt + text ─> tokens ─> model ─> pooling ─> Dense layers ─> normalisation
//! ```

mod dense;
mod pooling;
mod prompts;
mod sentence_transformers;
pub(crate) mod settings;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use lineside_node_repository::settings::{SettingError, effective::Section};
use lineside_node_runtime::backend::RunError;
use lineside_wire::{
    Datatype, Fault, FaultCode, InferParams, ModelName, Parameter, Task, TaskOutput, TaskSpec, Tensor,
    bytes_elements, task_kind,
};

pub(crate) use self::settings::Embed;
use self::{
    dense::Step,
    pooling::{normalize, pool},
    prompts::{Prompt, Prompts},
    settings::{KEYS, Pooling},
};
use crate::{
    ModelContext,
    context::TaskContext,
    error::{TaskError, invalid},
    kind::{Handler, TaskKind, TaskRequest},
    origins::Origins,
    parameters::{flag, only_input, wanted, whole},
    text::{
        Row, TEXTS_MAX, TextModel, document::check_response, files::POOLING_FILE, implied, prepare_each,
        tokenizer::Sequence,
    },
};

/// Longest vector that a request can ask for.
const DIMENSIONS_MAX: u32 = 1 << 16;

#[derive(Debug)]
struct Embedder {
    model: TextModel,
    prompts: Prompts,
    check_token_ids: bool,
    truncate: Option<bool>,
    /// Their vectors are concatenated.
    pooling: Vec<Pooling>,
    steps: Vec<Step>,
    normalize: bool,
    truncate_dim: Option<usize>,
    /// Elements of a vector, where that is known before a run.
    width: Option<usize>,
}

#[derive(Debug)]
struct EmbedRequest {
    bytes: Bytes,
    count: u64,
    has_token_ids: bool,
    prompt: Prompt,
    truncate: bool,
    dimensions: Option<usize>,
    /// Which of both outputs, in order.
    wanted: Vec<usize>,
}

impl TaskKind for Embed {
    const SPEC: &TaskSpec = TaskSpec::EMBED;

    fn files(&self) -> Vec<String> {
        let of_steps = self.steps.iter().flatten().flat_map(|step| Step::files(step));
        self.text().files().into_iter().chain([POOLING_FILE.to_owned()]).chain(of_steps).collect()
    }

    fn sections(settings: Option<&Self>) -> Vec<Section> {
        let rows = settings.unwrap_or(&Self::default()).rows();
        vec![Section { name: "embed", is_there: settings.is_some(), about: "Texts in, vectors out.", rows }]
    }

    fn is_implied(model: ModelContext<'_>) -> bool {
        implied::section(model) == Some(Self::SPEC.section)
    }

    fn complete(&mut self, model: ModelContext<'_>, origins: &mut Origins) -> Result<(), SettingError> {
        sentence_transformers::complete(self, model, origins)
    }

    fn load(&self, model: ModelContext<'_>) -> Result<Arc<dyn Handler>, SettingError> {
        Ok(Arc::new(Embedder::new(self, model)?))
    }
}

impl Handler for Embedder {
    fn kind(&self) -> &'static str {
        task_kind::TEXT_EMBEDDING
    }

    fn output(&self) -> TaskOutput {
        let width = self.width.map_or(0, |width| width.min(self.truncate_dim.unwrap_or(usize::MAX)));
        TaskOutput { dimensions: u32::try_from(width).unwrap_or(0), ..TaskOutput::default() }
    }

    fn accept(
        self: Arc<Self>,
        model: &ModelName,
        params: &InferParams,
        given: Vec<Tensor>,
    ) -> Result<TaskRequest, Fault> {
        let (which, tensor) = only_input(model, Task::Embed, &[Task::TEXT, Task::TOKENS], given)?;
        let count = match tensor.shape.dims() {
            [0] => return Err(invalid("there is no text: send at least one".to_owned())),
            [count] if *count <= TEXTS_MAX as u64 => *count,
            [count] => {
                let text = format!("{count} texts: at most {TEXTS_MAX} are allowed in one call");
                return Err(Fault::new(FaultCode::LimitExceeded, text));
            }
            shape => {
                return Err(invalid(format!("expected a list of texts, but the shape {shape:?} was sent")));
            }
        };
        let wanted = wanted(model, Task::Embed, &[Task::EMBEDDING, Task::TOKEN_COUNT], &params.outputs)?;
        let dimensions = whole(params, "dimensions", DIMENSIONS_MAX)?.map(|count| count as usize);
        if let Some(width) = self.width {
            check_dimensions(dimensions, width).map_err(|error| invalid(error.to_string()))?;
        }
        let by_default = flag(params, Task::TRUNCATE_DEFAULT)?.unwrap_or(true);
        let truncate = flag(params, "truncate")?.or(self.truncate).unwrap_or(by_default);
        let name = match params.parameters.get("prompt") {
            None => None,
            Some(Parameter::Text(name)) => Some(name.as_str()),
            Some(_) => return Err(invalid("the parameter prompt must be the name of a prompt".to_owned())),
        };
        let has_token_ids = which == 1;
        let prompt = self.prompts.choose(name, has_token_ids).map_err(|error| invalid(error.to_string()))?;
        let sent =
            EmbedRequest { bytes: tensor.bytes, count, has_token_ids, prompt, truncate, dimensions, wanted };
        Ok(TaskRequest(Box::new(move |turn| self.run(&sent, turn))))
    }

    fn probe(&mut self, turn: &mut TaskContext<'_>) -> Result<Vec<String>, SettingError> {
        self.model.probe(turn)
    }

    fn batches_texts(&self) -> bool {
        self.model.takes_batches()
    }
}

impl Embedder {
    fn new(settings: &Embed, model: ModelContext<'_>) -> Result<Self, SettingError> {
        let output = model.output(settings.output.as_deref(), KEYS.output)?;
        let shape = &model.signature.outputs[output].shape;
        let pooling = settings.pooling_for(shape.len())?;
        let mut width = shape.last().and_then(|width| usize::try_from(*width).ok());
        width = width.map(|width| width.saturating_mul(pooling.len()));
        let steps = Step::load_all(settings.steps.as_deref().unwrap_or_default(), model.folder, &mut width)?;
        if settings.truncate_dim == Some(0) {
            return Err(SettingError::new("embed.truncate_dim", "is 0: a vector needs at least one element"));
        }
        let model = TextModel::new(&settings.text(), model, output)?;
        Ok(Self {
            prompts: Prompts::new(settings, &model.tokenizer)?,
            model,
            check_token_ids: settings.check_token_ids,
            truncate: settings.truncate,
            pooling,
            steps,
            normalize: settings.normalize != Some(false),
            truncate_dim: settings.truncate_dim.map(|count| count as usize),
            width,
        })
    }

    fn run(&self, sent: &EmbedRequest, turn: &mut TaskContext<'_>) -> Result<Vec<Tensor>, TaskError> {
        let texts =
            bytes_elements(&sent.bytes, sent.count).map_err(|error| TaskError::Sent(error.to_string()))?;
        let sequences = prepare_each(&texts, "text", turn, |text| self.sequence(text, sent))?;
        let mut vectors = vec![Vec::new(); sequences.len()];
        self.model.run(&sequences, turn, |at, row| {
            vectors[at] = self.vector(row, sent)?;
            // Without tokens, special ones included, there is nothing to embed.
            if sequences[at].ids.is_empty() {
                vectors[at].fill(0.0);
            }
            // Each text also has its token count.
            check_response(vectors.len() * (vectors[at].len() + 1) * size_of::<f32>())
        })?;
        turn.finish(|| response(&sent.wanted, &vectors, &sequences))
    }

    fn sequence(&self, text: &[u8], sent: &EmbedRequest) -> Result<Sequence, TaskError> {
        let tokenizer = &self.model.tokenizer;
        let (sequence, is_truncated) = if sent.has_token_ids {
            let (ids, []) = text.as_chunks::<4>() else {
                return Err(TaskError::Sent("its tokens are not four bytes each".to_owned()));
            };
            let ids: Vec<u32> = ids.iter().copied().map(u32::from_le_bytes).collect();
            tokenizer.given(&ids, self.check_token_ids)?
        } else {
            let text =
                std::str::from_utf8(text).map_err(|_| TaskError::Sent("it is not UTF-8".to_owned()))?;
            tokenizer.encode(&format!("{}{text}", sent.prompt.text), None)?
        };
        if is_truncated && !sent.truncate { Err(TaskError::Sent(tokenizer.too_long())) } else { Ok(sequence) }
    }

    fn vector(&self, row: Row<'_>, sent: &EmbedRequest) -> Result<Vec<f32>, TaskError> {
        let mut vector: Vec<f32> = if row.is_per_token {
            let skipped = sent.prompt.skipped_tokens;
            self.pooling.iter().flat_map(|mode| pool(row.values, row.width, skipped, *mode)).collect()
        } else if row.width == 1 {
            return Err(TaskError::Outputs("it returns one number per text instead of a vector".to_owned()));
        } else {
            row.values.to_vec()
        };
        for step in &self.steps {
            step.apply(&mut vector)?;
        }
        check_dimensions(sent.dimensions, vector.len())?;
        // OpenAI's `dimensions` applies before normalisation, the library's `truncate_dim` after it.
        vector.truncate(sent.dimensions.unwrap_or(usize::MAX));
        if self.normalize {
            normalize(&mut vector);
        }
        vector.truncate(sent.dimensions.or(self.truncate_dim).unwrap_or(usize::MAX));
        if vector.iter().all(|value| value.is_finite()) {
            Ok(vector)
        } else {
            Err(TaskError::Outputs("a vector holds NaN or infinity".to_owned()))
        }
    }
}

fn check_dimensions(dimensions: Option<usize>, width: usize) -> Result<(), TaskError> {
    match dimensions {
        Some(count) if width < count => {
            Err(TaskError::Sent(format!("{count} dimensions were requested, but the model has {width}")))
        }
        _ => Ok(()),
    }
}

fn response(
    wanted: &[usize],
    vectors: &[Vec<f32>],
    sequences: &[Sequence],
) -> Result<Vec<Tensor>, TaskError> {
    let width = vectors.first().map_or(0, Vec::len);
    if vectors.iter().any(|vector| vector.len() != width) {
        return Err(TaskError::Outputs("its vectors differ in length".to_owned()));
    }
    let count = vectors.len() as u64;
    let one = |which: &usize| {
        if *which == 0 {
            let bytes: Vec<u8> = vectors.iter().flatten().flat_map(|value| value.to_le_bytes()).collect();
            Tensor::new(Task::EMBEDDING, Datatype::Fp32, vec![count, width as u64], bytes.into())
        } else {
            // A text has at most as many tokens as the settings allow.
            let bytes: Vec<u8> =
                sequences.iter().flat_map(|own| (own.ids.len() as u32).to_le_bytes()).collect();
            Tensor::new(Task::TOKEN_COUNT, Datatype::Uint32, vec![count], bytes.into())
        }
    };
    let tensors = wanted.iter().map(one).collect::<Result<_, _>>();
    tensors.map_err(|error| TaskError::Run(RunError::from(error)))
}
