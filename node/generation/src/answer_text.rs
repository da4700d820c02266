//! The text of an answer, made of its tokens one by one. Pure state.

use lineside_wire::ToolCall;

use crate::{
    FinishReason,
    request::{GenerationResult, ResumePoint, Usage},
    stop::{StopScan, StopTexts},
    tokens::{Detokenizer, TextTokenizer},
    tools::{ParsedChunk, ToolCallParser},
};

pub(super) struct AnswerText {
    letters: Detokenizer,
    stops: StopTexts,
    /// Where tools may be called.
    tool_calls: Option<ToolCallParser>,
    /// Bytes that come once more, and that the caller has: the answer was begun elsewhere.
    known_bytes: usize,
    /// What that beginning says beyond them; it goes with the next token.
    ahead: String,
}

/// What a token adds to an answer.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Piece {
    pub(super) text: String,
    pub(super) tool_calls: Vec<ToolCall>,
    /// A stop text came behind it.
    pub(super) is_over: bool,
}

impl AnswerText {
    fn new(letters: Detokenizer, stops: StopTexts, tool_calls: Option<ToolCallParser>) -> Self {
        Self { letters, stops, tool_calls, known_bytes: 0, ahead: String::new() }
    }

    /// One that goes on behind the tokens of another node, if there are any; and whether a stop text was in them. The caller
    /// has the calls of tools that were whole with one of these tokens.
    pub(super) fn begun(
        letters: Detokenizer,
        stops: StopTexts,
        tool_calls: Option<ToolCallParser>,
        begun: &ResumePoint,
        tokenizer: &TextTokenizer,
    ) -> (Self, bool) {
        let mut text = Self { known_bytes: begun.text_bytes, ..Self::new(letters, stops, tool_calls) };
        for token in &begun.tokens {
            let Piece { text: ahead, is_over, .. } = text.push(*token, tokenizer);
            text.ahead = ahead;
            if is_over {
                return (text, true);
            }
        }
        (text, false)
    }

    /// Takes a token, and gives what the caller does not have yet.
    pub(super) fn push(&mut self, token: u32, tokenizer: &TextTokenizer) -> Piece {
        let piece = match self.tool_calls.as_ref().and_then(|calls| calls.mark(token)) {
            Some(mark) => self.letters.finish(tokenizer) + mark,
            None => self.letters.push(token, tokenizer),
        };
        let StopScan { text, is_over } = self.stops.push(&piece);
        let ParsedChunk { text, calls: tool_calls } = match &mut self.tool_calls {
            Some(calls) => calls.push(&text),
            None => ParsedChunk { text, calls: Vec::new() },
        };
        Piece { text: self.new_of(&text), tool_calls, is_over }
    }

    /// The end of the answer.
    pub(super) fn finish(
        &mut self,
        reason: FinishReason,
        usage: Usage,
        tokenizer: &TextTokenizer,
    ) -> GenerationResult {
        let rest = self.letters.finish(tokenizer);
        let StopScan { mut text, is_over } = self.stops.push(&rest);
        if !is_over {
            text += &self.stops.finish();
        }
        let reason = if is_over { FinishReason::Stop } else { reason };
        let Some(calls) = &mut self.tool_calls else {
            return GenerationResult { text: self.new_of(&text), tool_calls: Vec::new(), reason, usage };
        };
        let mut parsed = calls.push(&text);
        let ParsedChunk { text, calls: last } = calls.finish();
        parsed.text += &text;
        parsed.calls.extend(last);
        let reason = match reason {
            FinishReason::Stop if calls.has_calls() => FinishReason::ToolCalls,
            reason => reason,
        };
        GenerationResult { text: self.new_of(&parsed.text), tool_calls: parsed.calls, reason, usage }
    }

    /// A piece without what the caller has, behind what was left of the beginning.
    fn new_of(&mut self, piece: &str) -> String {
        let known = piece.floor_char_boundary(self.known_bytes);
        self.known_bytes -= known;
        std::mem::take(&mut self.ahead) + &piece[known..]
    }
}

#[cfg(test)]
mod tests {
    use super::{super::tokens::tests::bytes, *};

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
            let mut first = AnswerText::new(Detokenizer::default(), stops(), None);
            let sent = written(&mut first, &all[..at]);
            let tokens = all[..at].iter().map(|byte| u32::from(*byte)).collect();
            let (mut second, is_over) = AnswerText::begun(
                Detokenizer::default(),
                stops(),
                None,
                &ResumePoint { tokens, text_bytes: sent.len() },
                &tokenizer,
            );
            let rest = if is_over { String::new() } else { written(&mut second, &all[at..]) };
            assert_eq!(sent + &rest, "Gehäuse 壳体 <en in Ordnung ", "broken at {at}");
        }
    }

    #[test]
    fn what_the_first_node_held_back_comes_with_the_next_token_or_the_end() {
        let tokenizer = bytes();
        let begun = ResumePoint { tokens: b"weld".map(u32::from).to_vec(), text_bytes: 2 };
        let (mut text, _) =
            AnswerText::begun(Detokenizer::default(), StopTexts::new(Vec::new()), None, &begun, &tokenizer);
        assert_eq!(text.push(u32::from(b'!'), &tokenizer).text, "ld!");
        let (mut text, _) =
            AnswerText::begun(Detokenizer::default(), StopTexts::new(Vec::new()), None, &begun, &tokenizer);
        assert_eq!(text.finish(FinishReason::Length, Usage::default(), &tokenizer).text, "ld");
    }
}
