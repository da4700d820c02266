//! The request and the response stream of a text generation.

use std::{fmt, time::Duration};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream::BoxStream};
use lineside_wire::{CallContext, GenerateParams, GeneratedItem, NodeId};

use crate::CallError;

/// The prefill time allowed per byte of prompt: about 25 tokens a second, as on a small machine under load.
const PREFILL_PER_BYTE: Duration = Duration::from_millis(10);

/// The longest time allowed for prefill.
const PREFILL_MAX: Duration = Duration::from_mins(10);

/// A text generation request, with everything needed to retry or resume it on another node.
#[derive(Clone, Debug)]
pub struct TextCall {
    /// The model and its sampling parameters.
    pub params: GenerateParams,
    /// The prompt, as the JSON object that `generate_text` takes.
    pub prompt: Bytes,
    /// The timeout for each token, including the first. There is no overall deadline, since the length is unknown.
    pub patience: Duration,
    /// Whether the first token's timeout is extended by [`Self::prefill_time`], which grows with the prompt.
    pub waits_for_reading: bool,
    /// Trace and priority.
    pub context: CallContext,
    /// The node that has the prompt's prefix cached, and the load below which it is preferred. At a higher load,
    /// queueing costs more than a new prefill.
    pub known_at: Option<(NodeId, u32)>,
}

impl TextCall {
    /// Returns the timeout for a node's first token, including the prefill of the prompt and of any resumed text.
    pub(crate) fn first_token_timeout(&self) -> Duration {
        self.patience + self.prefill_time()
    }

    /// Returns how much longer than the token timeout, `patience`, the first token may take, on a node or at an
    /// upstream.
    #[must_use]
    pub fn prefill_time(&self) -> Duration {
        if !self.waits_for_reading {
            return Duration::ZERO;
        }
        let generated = self.params.begun.as_ref().map_or(0, |begun| begun.text_bytes);
        let bytes = u32::try_from(generated.saturating_add(self.prompt.len() as u64)).unwrap_or(u32::MAX);
        PREFILL_PER_BYTE.saturating_mul(bytes).min(PREFILL_MAX)
    }
}

/// A stream of generated tokens. Dropping it cancels the generation.
///
/// If the node is lost, another node with the same model files resumes after the last token, and the caller notices
/// only a pause. If no node can resume, the stream ends with an error.
pub struct TextStream {
    /// The member that is sending the tokens. It changes after a failover.
    pub node: NodeId,
    /// The number of attempts that it took to get the first token.
    pub attempts: u8,
    /// Those of them that failed.
    pub failures: Vec<crate::attempt_record::FailedAttempt>,
    /// The predicted times per token, by which the first token's member was chosen.
    pub predictions: Option<crate::Predictions>,
    items: BoxStream<'static, Result<(NodeId, GeneratedItem), CallError>>,
}

impl TextStream {
    /// Wraps a stream of items, each paired with the member that sent it.
    pub fn new(
        node: NodeId,
        attempts: u8,
        items: impl Stream<Item = Result<(NodeId, GeneratedItem), CallError>> + Send + 'static,
    ) -> Self {
        Self { node, attempts, failures: Vec::new(), predictions: None, items: items.boxed() }
    }

    /// Returns the next item, or `None` after the last. The last item has [`GeneratedItem::end`] set.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// The generation timed out, or failed and could not be resumed. No items follow an error.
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
