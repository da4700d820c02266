//! The text of an answer, made of its tokens one by one. Pure state.

use lineside_wire::ToolCall;

use crate::{
    FinishReason,
    reasoning::{ReasoningSplitter, Split},
    request::{GenerationResult, ResumePoint, Usage},
    stop::{StopScan, StopTexts},
    tokens::{Detokenizer, TextTokenizer},
    tools::{ParsedChunk, ToolCallParser},
};

#[derive(Default)]
pub(super) struct AnswerText {
    letters: Detokenizer,
    /// They end reasoning too, as in llama.cpp and Ollama.
    stops: StopTexts,
    /// Where the model may reason.
    splitter: Option<ReasoningSplitter>,
    /// These apply after the reasoning only.
    response_stops: StopTexts,
    /// Where tools may be called. It never sees reasoning: a call that the model only considers is none.
    tool_calls: Option<ToolCallParser>,
    /// The prompt continues a message after which an older release begins a new one.
    is_prefilled: bool,
    tokens: usize,
    reasoning_tokens: usize,
    /// Bytes that come once more, and that the caller has: the answer was begun elsewhere.
    known_bytes: usize,
    /// What that beginning says beyond them; it goes with the next token.
    ahead: String,
}

/// What a token adds to an answer.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Piece {
    pub(super) text: String,
    pub(super) reasoning: String,
    pub(super) tool_calls: Vec<ToolCall>,
    /// A stop text came behind it, or the only call that is allowed.
    pub(super) is_over: bool,
}

impl AnswerText {
    /// `has_fixed_form` keeps stop texts from ending the reasoning, after which the constrained response is still due.
    pub(super) fn new(
        letters: Detokenizer,
        stops: StopTexts,
        splitter: Option<ReasoningSplitter>,
        tool_calls: Option<ToolCallParser>,
        has_fixed_form: bool,
    ) -> Self {
        let text = Self { letters, splitter, tool_calls, ..Self::default() };
        if has_fixed_form { Self { response_stops: stops, ..text } } else { Self { stops, ..text } }
    }

    pub(super) fn prefilled(self, is_prefilled: bool) -> Self {
        Self { is_prefilled, ..self }
    }

    /// Replays the tokens of another node, and returns whether the answer ended with them. The caller has the reasoning and
    /// the calls that came with these tokens.
    pub(super) fn resume(&mut self, begun: &ResumePoint, tokenizer: &TextTokenizer) -> bool {
        self.known_bytes = begun.text_bytes;
        begun.tokens.iter().any(|token| {
            let Piece { text, is_over, .. } = self.push(*token, tokenizer);
            self.ahead = text;
            is_over
        })
    }

    /// Takes a token, and gives what the caller does not have yet.
    pub(super) fn push(&mut self, token: u32, tokenizer: &TextTokenizer) -> Piece {
        let mut piece = match self.tool_calls.as_ref().and_then(|calls| calls.mark(token)) {
            Some(mark) => self.letters.finish(tokenizer) + mark,
            None => self.letters.push(token, tokenizer),
        };
        piece.extend(self.splitter.as_ref().and_then(|splitter| splitter.mark(token)));
        self.tokens += 1;
        self.parse(&piece, false)
    }

    /// Whether the response has begun without the reasoning that would have been separated, so that every release
    /// reads it alike.
    pub(super) fn has_skipped_reasoning(&self) -> bool {
        let splitter = self.splitter.as_ref().filter(|splitter| splitter.separates() && !self.is_prefilled);
        splitter.is_some_and(|splitter| splitter.is_in_response() && !splitter.has_opened())
    }

    /// The end of the answer.
    pub(super) fn finish(
        &mut self,
        reason: FinishReason,
        usage: Usage,
        tokenizer: &TextTokenizer,
    ) -> GenerationResult {
        let rest = self.letters.finish(tokenizer);
        let Piece { text, reasoning, tool_calls, is_over } = self.parse(&rest, true);
        let has_calls = self.tool_calls.as_ref().is_some_and(ToolCallParser::has_calls);
        let reason = match if is_over { FinishReason::Stop } else { reason } {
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

    /// Passes a piece through all stages. With the last one, each gives up what it has held back.
    fn parse(&mut self, piece: &str, is_last: bool) -> Piece {
        let output = scan(&mut self.stops, piece, is_last);
        let Split { mut reasoning, response } = self.split(output.text, is_last);
        let response = scan(&mut self.response_stops, &response, is_last);
        let mut is_over = output.is_over || response.is_over;
        let mut parsed = ParsedChunk { text: response.text, calls: Vec::new() };
        if let Some(parser) = &mut self.tool_calls {
            parsed = parser.push(&parsed.text);
            is_over |= parser.is_finished();
            if is_last {
                let ParsedChunk { text, calls } = parser.finish();
                parsed.text += &text;
                parsed.calls.extend(calls);
            }
        }
        if !self.splitter.as_ref().is_some_and(ReasoningSplitter::separates) {
            parsed.text.insert_str(0, &std::mem::take(&mut reasoning));
        }
        Piece { text: self.new_of(&parsed.text), reasoning, tool_calls: parsed.calls, is_over }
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

    /// A piece without what the caller has, behind what was left of the beginning.
    fn new_of(&mut self, piece: &str) -> String {
        let known = piece.floor_char_boundary(self.known_bytes);
        self.known_bytes -= known;
        std::mem::take(&mut self.ahead) + &piece[known..]
    }
}

fn scan(stops: &mut StopTexts, piece: &str, is_last: bool) -> StopScan {
    let mut scan = stops.push(piece);
    if is_last {
        scan.text += &stops.finish();
    }
    scan
}

#[cfg(test)]
mod tests {
    use super::{super::tokens::tests::bytes, *};

    fn plain(stops: StopTexts) -> AnswerText {
        AnswerText::new(Detokenizer::default(), stops, None, None, false)
    }

    /// Tokens are bytes here. Gives what came, and the text of the end.
    fn written(text: &mut AnswerText, tokens: &[u8]) -> String {
        let tokenizer = bytes();
        let mut sent = String::new();
        for token in tokens {
            let Piece { text: more, is_over, .. } = text.push(u32::from(*token), &tokenizer);
            sent += &more;
            if is_over {
                break;
            }
        }
        sent
    }

    #[test]
    fn an_answer_goes_on_elsewhere_without_a_gap_or_a_repeat_wherever_it_broke_off() {
        let tokenizer = bytes();
        let all = "Gehäuse 壳体 <en in Ordnung <END> and more".as_bytes();
        let stops = || StopTexts::new(vec!["<END>".to_owned(), "en in Not".to_owned()]);
        for at in 0..=all.len() {
            let mut first = plain(stops());
            let sent = written(&mut first, &all[..at]);
            let tokens = all[..at].iter().map(|byte| u32::from(*byte)).collect();
            let mut second = plain(stops());
            let begun = ResumePoint { tokens, text_bytes: sent.len(), is_revised: false };
            let is_over = second.resume(&begun, &tokenizer);
            let rest = if is_over { String::new() } else { written(&mut second, &all[at..]) };
            assert_eq!(sent + &rest, "Gehäuse 壳体 <en in Ordnung ", "broken at {at}");
        }
    }

    #[test]
    fn what_the_first_node_held_back_comes_with_the_next_token_or_the_end() {
        let tokenizer = bytes();
        let begun = ResumePoint { tokens: b"weld".map(u32::from).to_vec(), text_bytes: 2, is_revised: false };
        let mut text = plain(StopTexts::default());
        text.resume(&begun, &tokenizer);
        assert_eq!(text.push(u32::from(b'!'), &tokenizer).text, "ld!");
        let mut text = plain(StopTexts::default());
        text.resume(&begun, &tokenizer);
        assert_eq!(text.finish(FinishReason::Length, Usage::default(), &tokenizer).text, "ld");
    }
}
