//! The parameters with which nodes and gateways run a large request in chunks.
//!
//! A node allows chunks by keys in the map [`DeclaredInfo::parameters`](crate::DeclaredInfo::parameters).

use std::time::Duration;

use crate::{EngineInfo, Parameter, Parameters, duration::micros};

/// How long a chunk should run: about the longest that a small request waits behind one, or that the last one leaves
/// the other nodes idle.
pub const RUN_TIME: Duration = Duration::from_millis(100);

const TIME_US: &str = "chunk_time_us";
const SKIP_ROWS: &str = "chunk_skip_rows";
const ROWS: &str = "chunk_rows";

const TASK: &str = "lineside.chunk_task";
const TENSOR_BYTES: &str = "lineside.chunk_bytes";
const INDEPENDENT_ROWS: &str = "lineside.independent_rows";

/// The part of a table that a call asks for. The default is all of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableChunk {
    /// The node leaves out this many rows at the start.
    pub skip: usize,
    /// The node runs at most this many rows.
    pub rows: Option<usize>,
    /// After this time, the node responds with the rows that it has, and its [`Progress`].
    pub time: Option<Duration>,
}

/// How far a node has come in a table when [`TableChunk::time`] cut its response short.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The rows of the response.
    pub done: usize,
    /// The rows of the table.
    pub total: usize,
}

impl TableChunk {
    /// The parameters that select rows, for a message.
    pub const SELECTORS: [&str; 2] = [SKIP_ROWS, ROWS];

    /// Reads the chunk from a request, whose parameters `number` returns by name.
    ///
    /// # Errors
    /// Those of `number`.
    pub fn read<E>(number: impl Fn(&str) -> Result<Option<u32>, E>) -> Result<Self, E> {
        Ok(Self {
            skip: number(SKIP_ROWS)?.unwrap_or(0) as usize,
            rows: number(ROWS)?.map(|rows| rows as usize),
            time: number(TIME_US)?.map(|micros| Duration::from_micros(micros.into())),
        })
    }

    /// Adds the chunk to a request's parameters.
    pub fn write(self, parameters: &mut Parameters) {
        let skip = Some(self.skip as u64).filter(|skip| *skip > 0);
        for (name, value) in
            [(SKIP_ROWS, skip), (ROWS, self.rows.map(|rows| rows as u64)), (TIME_US, self.time.map(micros))]
        {
            parameters.extend(value.map(|value| (name.to_owned(), Parameter::Unsigned(value))));
        }
    }

    /// Whether a request asks for a chunk after the first.
    #[must_use]
    pub fn is_continued(parameters: &Parameters) -> bool {
        parameters.contains_key(SKIP_ROWS)
    }
}

impl Progress {
    /// Its name among a response's parameters.
    pub const PARAMETER: &str = "chunk_progress";

    /// Returns the value of [`Self::PARAMETER`], such as `1024/50000`.
    #[must_use]
    pub fn to_parameter(self) -> Parameter {
        Parameter::Text(format!("{}/{}", self.done, self.total))
    }

    /// Removes the progress from a response's parameters. A malformed one counts as no rows.
    pub fn take(parameters: &mut Parameters) -> Option<Self> {
        let parse = |parameter| {
            let Parameter::Text(text) = parameter else { return None };
            let (done, total) = text.split_once('/')?;
            Some(Self { done: done.parse().ok().filter(|done| *done > 0)?, total: total.parse().ok()? })
        };
        parameters.remove(Self::PARAMETER).map(|parameter| parse(parameter).unwrap_or_default())
    }
}

/// Sets the values of [`allows_task`] and [`tensor_bytes`], overriding any from the model's files.
pub fn allow(engine: &mut EngineInfo, has_task: bool, tensor_bytes: Option<u64>) {
    let parameters = &mut engine.declared.parameters;
    parameters.retain(|key, _| key != TASK && key != TENSOR_BYTES);
    parameters.extend(has_task.then(|| (TASK.to_owned(), "true".to_owned())));
    parameters.extend(tensor_bytes.map(|bytes| (TENSOR_BYTES.to_owned(), bytes.to_string())));
}

/// Publishes `none` unless [`allow`] has set a chunk size. Gateways of every release read that as no size.
pub fn default_tensor_bytes(engine: &mut EngineInfo) {
    engine.declared.parameters.entry(TENSOR_BYTES.to_owned()).or_insert_with(|| "none".to_owned());
}

/// Whether the texts, documents or records of the model's task may run in chunks.
#[must_use]
pub fn allows_task(engine: &EngineInfo) -> bool {
    engine.declared.parameters.get(TASK).is_some_and(|value| value == "true")
}

/// Returns the input bytes of the smallest useful chunk of raw tensors; `None` if they must not be split.
#[must_use]
pub fn tensor_bytes(engine: &EngineInfo) -> Option<u64> {
    engine.declared.parameters.get(TENSOR_BYTES)?.parse().ok()
}

/// States whether the model's rows are proven or declared to be independent, overriding any value from its files.
pub fn set_independent_rows(engine: &mut EngineInfo, are_independent: bool) {
    engine.declared.parameters.insert(INDEPENDENT_ROWS.to_owned(), are_independent.to_string());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_keeps_the_parameter_present_and_its_meaning_unchanged() {
        let mut engine = EngineInfo::default();
        for (bytes, text) in [(Some(4096), "4096"), (None, "none")] {
            allow(&mut engine, false, bytes);
            default_tensor_bytes(&mut engine);
            assert_eq!((tensor_bytes(&engine), &*engine.declared.parameters[TENSOR_BYTES]), (bytes, text));
        }
    }

    #[test]
    fn a_gateway_reads_what_a_node_allows_and_a_released_node_allows_nothing() {
        let mut engine = EngineInfo::default();
        for (has_task, bytes) in [(true, Some(1)), (true, None), (false, Some(4096)), (false, None)] {
            allow(&mut engine, has_task, bytes);
            assert_eq!((allows_task(&engine), tensor_bytes(&engine)), (has_task, bytes));
        }
        assert_eq!(engine, EngineInfo::default());
    }
}
