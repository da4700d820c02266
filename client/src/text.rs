//! A text that a language model writes: what is asked for, and how it comes.

use std::{fmt, time::Duration};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream::BoxStream};
use lineside_wire::{CallContext, GenerateParams, GeneratedItem, NodeId};

use crate::CallError;

/// What a small machine may take to read a byte of a prompt while it writes other texts: some 25 tokens a second.
const READING_A_BYTE: Duration = Duration::from_millis(10);

/// Longest time for reading a prompt.
const READING_MAX: Duration = Duration::from_mins(10);

/// One text, to be tried on as many nodes as it takes.
#[derive(Clone, Debug)]
pub struct TextCall {
    /// The model, and how it is to write.
    pub params: GenerateParams,
    /// The prompt, as `generate_text` has it: a JSON object.
    pub prompt: Bytes,
    /// Longest wait for the first token, and then from each to the next. Nobody knows how long a text becomes.
    pub patience: Duration,
    /// Whether the first token may take longer, the longer the prompt is: no token comes while that is read.
    pub waits_for_reading: bool,
    /// Trace and priority.
    pub context: CallContext,
    /// The node that knows the beginning of the prompt, and how many texts it may have for that to count: beyond, its
    /// queue costs more than reading the prompt anew.
    pub known_at: Option<(NodeId, u32)>,
    /// Whether the prompt has a `response_format` or a `tool_choice` that the text must keep to. Only nodes that do are asked.
    pub has_schema: bool,
}

impl TextCall {
    /// Longest wait for the first token of a node, which has to read the prompt and what others have written before it.
    pub(crate) fn first_patience(&self) -> Duration {
        self.patience + self.prefill_time()
    }

    /// How much longer than `patience` the first token may take, on a node or at an upstream.
    #[must_use]
    pub fn prefill_time(&self) -> Duration {
        if !self.waits_for_reading {
            return Duration::ZERO;
        }
        let written = self.params.begun.as_ref().map_or(0, |begun| begun.text_bytes);
        let bytes = u32::try_from(written.saturating_add(self.prompt.len() as u64)).unwrap_or(u32::MAX);
        READING_A_BYTE.saturating_mul(bytes).min(READING_MAX)
    }
}

/// A text that is being written. Dropping it ends the text at its node.
///
/// When its node is lost, another one goes on with it: the caller sees a pause, and the rest. Where no other has the same
/// model, an error ends the text.
pub struct TextStream {
    /// Who writes it: first who began it, then who goes on with it.
    pub node: NodeId,
    /// Tries until the first token.
    pub attempts: u8,
    items: BoxStream<'static, Result<(NodeId, GeneratedItem), CallError>>,
}

impl TextStream {
    /// A text of which these items come, each with the node that wrote it.
    pub fn new(
        node: NodeId,
        attempts: u8,
        items: impl Stream<Item = Result<(NodeId, GeneratedItem), CallError>> + Send + 'static,
    ) -> Self {
        Self { node, attempts, items: items.boxed() }
    }

    /// The next token, or the end; `None` behind that. Cancel safe.
    ///
    /// # Errors
    /// The text does not come to its end. Nothing comes after an error.
    pub async fn next(&mut self) -> Result<Option<GeneratedItem>, CallError> {
        let Some((node, item)) = self.items.next().await.transpose()? else { return Ok(None) };
        self.node = node;
        Ok(Some(item))
    }
}

impl fmt::Debug for TextStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TextStream").field("node", &self.node).field("attempts", &self.attempts).finish()
    }
}
