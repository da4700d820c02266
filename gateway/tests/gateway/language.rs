//! The fake language model.

use std::time::Duration;

use futures_util::stream;
use lineside_balancer::{CallError, TextCall, TextStream};
use lineside_wire::{
    EngineInfo, FinishReason, GeneratedEnd, GeneratedItem, ModelInfo, ModelState, TEXT_REVISION, TextModel,
    testing,
};

use crate::line::{PRESS, WELD};

/// A language model that counts up to the token limit: `1 2 3`.
pub(crate) fn talk() -> ModelInfo {
    let text = Some(TextModel {
        context: 100,
        rows: 8,
        token_bytes: 1 << 10,
        chats: true,
        keeps_schemas: true,
        calls_tools: true,
        reasons: false,
        revision: TEXT_REVISION,
    });
    let engine = EngineInfo { text, ..EngineInfo::default() };
    ModelInfo { engine: Some(Box::new(engine)), ..testing::model("talk", ModelState::Ready) }
}

/// Generates the model's output. A prompt with `lost` loses its node after two tokens, and one with `busy` is rejected.
pub(crate) fn written(call: &TextCall) -> Result<TextStream, CallError> {
    let prompt = String::from_utf8(call.prompt.to_vec()).unwrap();
    let model = call.params.model.clone();
    if prompt.contains("busy") {
        return Err(CallError::AllBusy {
            model,
            nodes: 2,
            retry_after: Duration::from_millis(1_200),
            reason: String::new(),
        });
    }
    let count = call.params.max_tokens.unwrap_or(3);
    // A conversation continues on the node that already has it.
    let node = call.known_at.map_or(PRESS, |(node, _)| node);
    let mut items: Vec<_> = (1..=count)
        .map(|number| {
            let item =
                GeneratedItem { text: format!("{number} "), token: Some(number), ..Default::default() };
            Ok((node, item))
        })
        .collect();
    if prompt.contains("lost") {
        items.truncate(2);
        items.push(Err(CallError::Lost { node: WELD, attempts: 1, reason: "reset".to_owned() }));
    } else {
        let reason = FinishReason::Length;
        let end = GeneratedEnd { reason, prompt_tokens: 5, cached_tokens: 2, completion_tokens: count };
        items.push(Ok((node, GeneratedItem { end: Some(end), ..Default::default() })));
    }
    Ok(TextStream::new(node, 2, stream::iter(items)))
}
