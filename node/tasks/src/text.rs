//! What embeddings, reranking and text classification share: the tokenizer, the input tensors and batching.
//!
//! The texts of a request run in batches of a bounded size, so that memory does not grow with the request, and a
//! cancelled request stops between two batches. Where cores are idle, several batches run side by side.

mod batches;
pub(crate) mod document;
pub(crate) mod files;
pub(crate) mod implied;
mod inputs;
pub(crate) mod settings;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod tokenizer;

use lineside_node_repository::settings::SettingError;
use lineside_node_runtime::backend::RunError;
use lineside_wire::Tensor;

use self::{
    batches::{BatchLimits, batches, side_by_side},
    files::TextFiles,
    inputs::{Inputs, Padding},
    settings::{Keys, Side, TextSettings},
    tokenizer::{Sequence, TextTokenizer},
};
use crate::{ModelContext, context::TaskContext, error::TaskError, numbers::floats};

/// Most texts of a request: OpenAI's own limit, by which its clients split their lists.
pub(crate) const TEXTS_MAX: usize = 2048;

/// Most tokens of a text that the settings can ask for.
const TOKENS_MAX: u32 = 32_768;

/// Most texts of one batch: more use the machine no better and hold up other requests.
const BATCH_TEXTS_MAX: usize = 32;

/// Most tokens of one batch, padding included: with 1024 elements a token, its output has 32 MiB.
const BATCH_TOKENS_MAX: usize = 8192;

/// Most tokens of one batch on a CPU, where more cost the same per token. Small batches spread evenly over idle cores.
const CPU_BATCH_TOKENS_MAX: usize = 256;

/// The same while a line runs. A part shares the cores with the batches that have begun, so this bounds its delay.
const LINE_BATCH_TOKENS_MAX: usize = 96;

/// Most padding tokens of one batch on a CPU: about what one more run costs.
const CPU_PADDING_MAX: usize = 24;

/// Two texts of different lengths, which the probe runs alone and together.
const PROBE_TEXTS: [&str; 2] =
    ["a", "two scratches beside the weld, and a dent of three millimetres at the edge of the part"];

/// Largest [`distance`] between two outputs for one text. FP16 causes a tenth of it, and a model that scales its values
/// by the whole batch more than ten times as much.
const DISTANCE_MAX: f64 = 1e-5;

/// A model that knows so many times the tokens of its tokenizer has another model's. Embedding tables have spare rows
/// for alignment, but never twice as many.
const VOCABULARY_RATIO_MAX: u32 = 2;

/// A model of texts with its tokenizer, and the one output that a task reads.
#[derive(Debug)]
pub(crate) struct TextModel {
    pub(crate) tokenizer: TextTokenizer,
    pub(crate) output: usize,
    inputs: Inputs,
    padding: Padding,
    batch_texts_max: usize,
    keys: &'static Keys,
}

/// The model's output for one text. All values are finite.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row<'a> {
    /// `width` values for the text, or for each of its tokens.
    pub(crate) values: &'a [f32],
    /// At least 1.
    pub(crate) width: usize,
    pub(crate) is_per_token: bool,
}

impl TextModel {
    /// Sets a model up with completed settings.
    ///
    /// # Errors
    /// The model takes no texts, or the tokenizer cannot be used.
    pub(crate) fn new(
        settings: &TextSettings<'_>,
        model: ModelContext<'_>,
        output: usize,
    ) -> Result<Self, SettingError> {
        let keys = settings.keys;
        let inputs = Inputs::new(model.signature, keys.section)?;
        let files = TextFiles::read(model.folder, keys)?;
        let tokenizer =
            TextTokenizer::new(&settings.tokenizer_file(model.folder)?, settings, &files.tokenizer)
                .map_err(|reason| SettingError::new(keys.tokenizer, reason.to_string()))?;
        // Only a model that pools by itself can depend on the side. For others, padding on the right gives each token
        // the position that it has in a batch of one.
        let pools = model.signature.outputs[output].shape.len() == 2;
        let padding = Padding {
            id: tokenizer.pad_id.or(files.pad_id()).unwrap_or(0),
            side: files.tokenizer.padding_side.filter(|_| pools).unwrap_or(Side::Right),
            first_position: files.first_position(),
        };
        let batch_texts_max = if inputs.takes_one_text { 1 } else { BATCH_TEXTS_MAX };
        Ok(Self { tokenizer, output, inputs, padding, batch_texts_max, keys })
    }

    /// Runs the model on all sequences, and calls `each` with the index and the output of each, in any order.
    ///
    /// # Errors
    /// The model fails, its output is implausible, nobody waits any more, or `each` fails.
    pub(crate) fn run(
        &self,
        sequences: &[Sequence],
        turn: &mut TaskContext<'_>,
        mut each: impl FnMut(usize, Row<'_>) -> Result<(), TaskError>,
    ) -> Result<(), TaskError> {
        // Models fail on no tokens at all, so an empty sequence runs as one padding token.
        let filler = Sequence::of(vec![self.padding.id]);
        let sequences: Vec<_> =
            sequences.iter().map(|own| if own.ids.is_empty() { &filler } else { own }).collect();
        let lengths: Vec<usize> = sequences.iter().map(|sequence| sequence.ids.len()).collect();
        let length_of = |batch: &Vec<usize>| {
            self.inputs.length.or_else(|| batch.iter().map(|at| lengths[*at]).max()).unwrap_or(1)
        };
        let batches = batches(&lengths, self.batch_limits(turn));
        let mut rest = &batches[..];
        while !rest.is_empty() {
            let tokens = rest.iter().map(|batch| batch.len() * length_of(batch));
            let count = if turn.threads() > 1 { side_by_side(tokens, BATCH_TOKENS_MAX) } else { 1 };
            let now;
            (now, rest) = rest.split_at(count);
            let tensors = |batch: &Vec<usize>| {
                let rows: Vec<&Sequence> = batch.iter().map(|at| sequences[*at]).collect();
                self.inputs.tensors(&rows, length_of(batch), self.padding)
            };
            let inputs = turn.prepare(|| now.iter().map(tensors).collect::<Result<Vec<_>, _>>())?;
            let rows: Vec<u64> = now.iter().map(|batch| batch.len() as u64).collect();
            for (batch, outputs) in now.iter().zip(turn.run_each(&inputs, &[self.output], &rows)?) {
                turn.finish(|| {
                    each_row(batch, &lengths, values(&outputs, batch.len(), length_of(batch))?, &mut each)
                })?;
            }
        }
        Ok(())
    }

    pub(crate) const fn takes_batches(&self) -> bool {
        self.batch_texts_max > 1
    }

    fn batch_limits(&self, turn: &TaskContext<'_>) -> BatchLimits {
        let is_on_cpu = turn.session.is_on_cpu();
        let padding = match self.inputs.length {
            // Every text is padded to the model's length, whatever its batch.
            Some(_) => usize::MAX,
            None if self.inputs.needs_equal_lengths() => 0,
            None if is_on_cpu => CPU_PADDING_MAX,
            None => usize::MAX,
        };
        let cpu_tokens =
            if turn.session.expects_part() { LINE_BATCH_TOKENS_MAX } else { CPU_BATCH_TOKENS_MAX };
        let tokens = if is_on_cpu { cpu_tokens } else { BATCH_TOKENS_MAX };
        let texts = if turn.has_independent_rows { self.batch_texts_max } else { 1 };
        BatchLimits { texts, tokens, padding }
    }

    /// Checks that the model knows the tokenizer's tokens, and that a text gives the same output alone and in a batch.
    /// If not, texts run one by one. Returns warnings.
    ///
    /// # Errors
    /// The tokenizer is another model's.
    pub(crate) fn probe(&mut self, turn: &mut TaskContext<'_>) -> Result<Vec<String>, SettingError> {
        let encode = |text: &&str| self.tokenizer.encode(text, None).map(|(sequence, _)| sequence);
        let Ok(texts) = PROBE_TEXTS.iter().map(encode).collect::<Result<Vec<_>, _>>() else {
            return Ok(Vec::new());
        };
        // A model that fails on plain texts tells its callers why.
        let (Ok(one), Ok(other)) = (self.outputs(&texts[..1], turn), self.outputs(&texts[1..], turn)) else {
            return Ok(Vec::new());
        };
        let mut warnings = Vec::from_iter(self.probe_vocabulary(turn)?);
        if self.takes_batches()
            && let Ok(together) = self.outputs(&texts, turn)
            && one.iter().chain(&other).zip(&together).any(|(a, b)| distance(a, b) > DISTANCE_MAX)
        {
            self.batch_texts_max = 1;
            warnings
                .push("texts run one by one: a text's result depends on the others of its batch".to_owned());
        }
        Ok(warnings)
    }

    fn probe_vocabulary(&self, turn: &mut TaskContext<'_>) -> Result<Option<String>, SettingError> {
        let mut run = |token: u32| self.outputs(&[Sequence::of(vec![token])], turn);
        let count = self.tokenizer.base_vocabulary();
        // A model may fail on any single token, and then says nothing about the last one.
        if let Err(TaskError::Run(RunError::Failed(reason))) = run(count.saturating_sub(1))
            && run(0).is_ok()
        {
            let text = format!(
                "has {count} tokens, and the model fails on the last: it is another model's ({reason})"
            );
            return Err(SettingError::new(self.keys.tokenizer, text));
        }
        // A tokenizer that was reduced to one language is right and looks the same. A model that takes any number has no
        // table.
        let knows_more =
            run(count.saturating_mul(VOCABULARY_RATIO_MAX)).is_ok() && run(i32::MAX.unsigned_abs()).is_err();
        let warning = format!(
            "the tokenizer has {count} tokens, and the model knows more than {VOCABULARY_RATIO_MAX} times as many: \
             check whether it is another model's"
        );
        if knows_more && turn.rejects_doubtful_tokenizer {
            let remedy = "A verdict needs the right one: if this is, name its file with this key";
            return Err(SettingError::new(self.keys.tokenizer, format!("{warning}. {remedy}")));
        }
        Ok(knows_more.then_some(warning))
    }

    fn outputs(
        &self,
        sequences: &[Sequence],
        turn: &mut TaskContext<'_>,
    ) -> Result<Vec<Vec<f32>>, TaskError> {
        let mut outputs = vec![Vec::new(); sequences.len()];
        self.run(sequences, turn, |at, row| {
            outputs[at] = row.values.to_vec();
            Ok(())
        })?;
        Ok(outputs)
    }
}

/// Prepares each text of a request, and stops between two when nobody waits any more.
///
/// # Errors
/// `prepare` fails: the message names the text by `noun` and index.
pub(crate) fn prepare_each<T, U>(
    texts: &[T],
    noun: &str,
    turn: &mut TaskContext<'_>,
    mut prepare: impl FnMut(&T) -> Result<U, TaskError>,
) -> Result<Vec<U>, TaskError> {
    let one = |(at, text)| {
        turn.still_wanted()?;
        turn.prepare(|| prepare(text)).map_err(|reason| TaskError::Sent(format!("{noun} {at}: {reason}")))
    };
    texts.iter().enumerate().map(one).collect()
}

/// Calls `each` for the texts of a batch, whose output has these [`values`].
fn each_row(
    batch: &[usize],
    lengths: &[usize],
    (values, width, is_per_token): (Vec<f32>, usize, bool),
    each: &mut impl FnMut(usize, Row<'_>) -> Result<(), TaskError>,
) -> Result<(), TaskError> {
    for (at, values) in batch.iter().zip(values.chunks_exact(values.len() / batch.len())) {
        let values = if is_per_token { &values[..lengths[*at] * width] } else { values };
        // Without an early exit, the loop is vectorised.
        if !values.iter().fold(true, |all, value| all & value.is_finite()) {
            return Err(TaskError::Outputs(format!("its output for text {at} holds NaN or infinity")));
        }
        each(*at, Row { values, width, is_per_token })?;
    }
    Ok(())
}

/// The values of a batch's output, their width, and whether each token has its own.
fn values(outputs: &[Tensor], texts: usize, length: usize) -> Result<(Vec<f32>, usize, bool), TaskError> {
    let output = outputs.first().ok_or_else(|| TaskError::Outputs("its output is missing".to_owned()))?;
    let (count, places) = (texts as u64, length as u64);
    match (output.shape.dims(), floats(output)) {
        (&[rows], Some(values)) if rows == count => Ok((values, 1, false)),
        (&[rows, width @ (1..)], Some(values)) if rows == count => Ok((values, width as usize, false)),
        (&[rows, tokens, width @ (1..)], Some(values)) if rows == count && tokens == places => {
            Ok((values, width as usize, true))
        }
        (shape, _) => Err(TaskError::Outputs(format!(
            "{texts} texts of {length} tokens gave the shape {shape:?}, which has no row for each"
        ))),
    }
}

/// Half the squared distance, relative to the squared length: for vectors of length 1, this is 1 less their cosine.
fn distance(one: &[f32], other: &[f32]) -> f64 {
    let apart: f64 = one.iter().zip(other).map(|(a, b)| f64::from(a - b).powi(2)).sum();
    let length: f64 = one.iter().map(|value| f64::from(*value).powi(2)).sum();
    // Rounding errors do not shrink with a logit that happens to be near 0.
    apart / (2.0 * length.max(1.0))
}
