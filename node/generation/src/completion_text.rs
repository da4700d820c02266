//! Builds a completion's text, reasoning and tool calls from its tokens, one token at a time. Pure state.

use lineside_wire::ToolCall;

use crate::{
    FinishReason,
    reasoning::{ReasoningSplitter, Split},
    request::{GenerationResult, ResumePoint, Usage},
    stop::{StopScan, StopSequences},
    tokens::{Detokenizer, TextTokenizer},
    tools::{ParsedChunk, ToolCallParser},
};

#[derive(Default)]
pub(super) struct CompletionText {
    detokenizer: Detokenizer,
    /// The stop sequences. They end reasoning too, as in llama.cpp and Ollama.
    stops: StopSequences,
    /// Present if the model may reason.
    splitter: Option<ReasoningSplitter>,
    /// Stop sequences that apply only after the reasoning.
    response_stops: StopSequences,
    /// Present if tools may be called. It never sees reasoning, since a call that the model only considers must not
    /// count.
    tool_calls: Option<ToolCallParser>,
    /// Whether the prompt continues a final assistant message.
    is_prefilled: bool,
    tokens: usize,
    reasoning_tokens: usize,
    /// After a failover, the bytes of replayed text that the caller has already received.
    delivered_bytes: usize,
    /// The replayed text that the caller has not received. It is sent with the next token.
    unsent: String,
}

/// The output that one token adds to a completion.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Piece {
    pub(super) text: String,
    pub(super) reasoning: String,
    pub(super) tool_calls: Vec<ToolCall>,
    /// Whether the completion has ended, with a stop sequence or with the only allowed tool call.
    pub(super) is_finished: bool,
}

impl CompletionText {
    /// `has_fixed_format` keeps stop sequences from ending the reasoning, after which the constrained response is still
    /// due.
    pub(super) fn new(
        detokenizer: Detokenizer,
        stops: StopSequences,
        splitter: Option<ReasoningSplitter>,
        tool_calls: Option<ToolCallParser>,
        has_fixed_format: bool,
    ) -> Self {
        let text = Self { detokenizer, splitter, tool_calls, ..Self::default() };
        if has_fixed_format { Self { response_stops: stops, ..text } } else { Self { stops, ..text } }
    }

    pub(super) fn prefilled(self, is_prefilled: bool) -> Self {
        Self { is_prefilled, ..self }
    }

    /// Replays the tokens that another node generated, and returns whether they ended the completion. The caller has
    /// already received their reasoning and tool calls.
    pub(super) fn resume(&mut self, resume_point: &ResumePoint, tokenizer: &TextTokenizer) -> bool {
        self.delivered_bytes = resume_point.text_bytes;
        resume_point.tokens.iter().any(|token| {
            let Piece { text, is_finished, .. } = self.push(*token, tokenizer);
            self.unsent = text;
            is_finished
        })
    }

    /// Adds a token, and returns the output that the caller has not received yet.
    pub(super) fn push(&mut self, token: u32, tokenizer: &TextTokenizer) -> Piece {
        let mut piece = match self.tool_calls.as_ref().and_then(|calls| calls.marker(token)) {
            Some(marker) => self.detokenizer.finish(tokenizer) + marker,
            None => self.detokenizer.push(token, tokenizer),
        };
        piece.extend(self.splitter.as_ref().and_then(|splitter| splitter.marker(token)));
        self.tokens += 1;
        self.parse(&piece, false)
    }

    /// Returns whether the response has begun without any reasoning to separate, so that every release parses it in the
    /// same way.
    pub(super) fn has_skipped_reasoning(&self) -> bool {
        let splitter = self.splitter.as_ref().filter(|splitter| splitter.separates() && !self.is_prefilled);
        splitter.is_some_and(|splitter| splitter.is_in_response() && !splitter.has_opened())
    }

    /// Ends the completion, and returns the output that was held back.
    pub(super) fn finish(
        &mut self,
        reason: FinishReason,
        usage: Usage,
        tokenizer: &TextTokenizer,
    ) -> GenerationResult {
        let rest = self.detokenizer.finish(tokenizer);
        let Piece { text, reasoning, tool_calls, is_finished } = self.parse(&rest, true);
        let has_calls = self.tool_calls.as_ref().is_some_and(ToolCallParser::has_calls);
        let reason = match if is_finished { FinishReason::Stop } else { reason } {
            FinishReason::Stop if has_calls => FinishReason::ToolCalls,
            reason => reason,
        };
        GenerationResult {
            text,
            reasoning,
            reasoning_tokens: self.reasoning_tokens,
            tool_calls,
            reason,
            usage,
        }
    }

    /// Passes a piece of text through all stages. With the last piece, each stage flushes what it has held back.
    fn parse(&mut self, piece: &str, is_last: bool) -> Piece {
        let output = scan(&mut self.stops, piece, is_last);
        let Split { mut reasoning, response } = self.split(output.text, is_last);
        let response = scan(&mut self.response_stops, &response, is_last);
        let mut is_finished = output.is_finished || response.is_finished;
        let mut parsed = ParsedChunk { text: response.text, calls: Vec::new() };
        if let Some(parser) = &mut self.tool_calls {
            parsed = parser.push(&parsed.text);
            is_finished |= parser.is_finished();
            if is_last {
                let ParsedChunk { text, calls } = parser.finish();
                parsed.text += &text;
                parsed.calls.extend(calls);
            }
        }
        if !self.splitter.as_ref().is_some_and(ReasoningSplitter::separates) {
            parsed.text.insert_str(0, &std::mem::take(&mut reasoning));
        }
        Piece { text: self.undelivered(&parsed.text), reasoning, tool_calls: parsed.calls, is_finished }
    }

    fn split(&mut self, output: String, is_last: bool) -> Split {
        let Some(splitter) = &mut self.splitter else {
            return Split { response: output, ..Split::default() };
        };
        let was_in_response = splitter.is_in_response();
        let split = if is_last { splitter.finish(&output) } else { splitter.push(&output) };
        if splitter.has_opened() && !was_in_response {
            self.reasoning_tokens = self.tokens;
        }
        split
    }

    /// Returns the unsent replayed text, followed by `piece` without the bytes that the caller already has.
    fn undelivered(&mut self, piece: &str) -> String {
        let delivered = piece.floor_char_boundary(self.delivered_bytes);
        self.delivered_bytes -= delivered;
        std::mem::take(&mut self.unsent) + &piece[delivered..]
    }
}

fn scan(stops: &mut StopSequences, piece: &str, is_last: bool) -> StopScan {
    let mut scan = stops.push(piece);
    if is_last {
        scan.text += &stops.finish();
    }
    scan
}

#[cfg(test)]
mod tests {
    use super::{super::tokens::tests::bytes, *};

    fn plain(stops: StopSequences) -> CompletionText {
        CompletionText::new(Detokenizer::default(), stops, None, None, false)
    }

    /// Pushes bytes as tokens until the completion ends, and returns the emitted text.
    fn emitted(text: &mut CompletionText, tokens: &[u8]) -> String {
        let tokenizer = bytes();
        let mut sent = String::new();
        for token in tokens {
            let Piece { text: more, is_finished, .. } = text.push(u32::from(*token), &tokenizer);
            sent += &more;
            if is_finished {
                break;
            }
        }
        sent
    }

    #[test]
    fn a_completion_resumes_at_any_token_without_a_gap_or_a_repeat() {
        let tokenizer = bytes();
        let all = "Gehäuse 壳体 <en in Ordnung <END> and more".as_bytes();
        let stops = || StopSequences::new(vec!["<END>".to_owned(), "en in Not".to_owned()]);
        for at in 0..=all.len() {
            let mut first = plain(stops());
            let sent = emitted(&mut first, &all[..at]);
            let tokens = all[..at].iter().map(|byte| u32::from(*byte)).collect();
            let mut second = plain(stops());
            let resume_point = ResumePoint { tokens, text_bytes: sent.len(), is_revised: false };
            let is_finished = second.resume(&resume_point, &tokenizer);
            let rest = if is_finished { String::new() } else { emitted(&mut second, &all[at..]) };
            assert_eq!(sent + &rest, "Gehäuse 壳体 <en in Ordnung ", "broken at {at}");
        }
    }

    #[test]
    fn what_the_first_node_held_back_comes_with_the_next_token_or_the_end() {
        let tokenizer = bytes();
        let resume_point =
            ResumePoint { tokens: b"weld".map(u32::from).to_vec(), text_bytes: 2, is_revised: false };
        let mut text = plain(StopSequences::default());
        text.resume(&resume_point, &tokenizer);
        assert_eq!(text.push(u32::from(b'!'), &tokenizer).text, "ld!");
        let mut text = plain(StopSequences::default());
        text.resume(&resume_point, &tokenizer);
        assert_eq!(text.finish(FinishReason::Length, Usage::default(), &tokenizer).text, "ld");
    }
}
