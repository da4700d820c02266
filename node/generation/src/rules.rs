//! The rules for a request's output: its grammar, its tool calls and its reasoning.

use lineside_wire::Fault;
use serde_json::json;

use crate::{
    constraint::{Calls, Grammar, ResponseFormat, grammar},
    document::Document,
    reasoning::{Position, ReasoningSplitter, ReasoningSyntax, special_token},
    request::{Prompt, invalid},
    template::ChatTemplate,
    tokens::TextTokenizer,
    tools::{ToolCallParser, ToolChoice, offered},
};

/// Why a model whose template takes tools cannot be asked to call one.
pub(super) const UNKNOWN_CALL_FORMAT: &str = "its chat template writes calls in a format that is not supported. \
    Send no tools, or route the model to an upstream server that parses the format";

pub(super) struct Rules {
    /// `None` allows any output.
    pub(super) grammar: Option<Grammar>,
    /// Present if tools may be called, and the caller wants the calls parsed.
    pub(super) tool_calls: Option<ToolCallParser>,
    /// The template has no place for the tools, and the caller allowed leaving them out.
    pub(super) has_dropped_tools: bool,
    /// The grammar constrains only calls, and leaves the text before them free.
    allows_text: bool,
}

impl Rules {
    /// Derives the rules from a document, and removes from it the tools that the model must not see.
    ///
    /// # Errors
    /// The model cannot do what the document asks for.
    pub(super) fn new(
        document: &mut Document,
        tells_tool_calls: bool,
        template: Option<&ChatTemplate>,
        tokenizer: &TextTokenizer,
    ) -> Result<Self, Fault> {
        let has_dropped_tools = remove_unused_tools(document, template);
        let Document { prompt, response_format, tool_choice, options } = &*document;
        let mut tools = match prompt {
            Prompt::Chat { tools: Some(tools), .. } => offered(tools),
            _ => Vec::new(),
        };
        let syntax = template.and_then(ChatTemplate::tool_syntax);
        let is_forced = matches!(tool_choice, ToolChoice::Required | ToolChoice::Named(_));
        if let Some(template) = template.filter(|_| syntax.is_none() && !tools.is_empty()) {
            if !template.takes_tools() {
                return Err(invalid("this model calls no tools: its chat template has no place for them"));
            }
            // A caller that takes calls as text parses them itself.
            if tells_tool_calls || is_forced {
                return Err(invalid(format!("this model calls no tools: {UNKNOWN_CALL_FORMAT}")));
            }
        }
        let is_optional = !is_forced && matches!(response_format, ResponseFormat::Text);
        for tool in &mut tools {
            tool.is_strict |= !is_optional;
        }
        let wanted: Vec<_> = match tool_choice {
            ToolChoice::Named(name) => tools.iter().filter(|tool| tool.name == *name).collect(),
            ToolChoice::Auto if is_optional && !tools.iter().any(|tool| tool.is_strict) => Vec::new(),
            // With a format, `auto` allows a response in that format, or calls.
            ToolChoice::Required | ToolChoice::Auto | ToolChoice::None => tools.iter().collect(),
        };
        if is_forced && wanted.is_empty() {
            return Err(invalid("tool_choice asks for a tool that is not among the request's tools"));
        }
        let markers = syntax.map(|syntax| syntax.marker_tokens(tokenizer)).unwrap_or_default();
        let calls = syntax.filter(|_| !wanted.is_empty()).map(|syntax| Calls {
            syntax,
            markers: &markers,
            tools: &wanted,
            is_one: options.is_one_call || matches!(tool_choice, ToolChoice::Named(_)),
            is_optional,
        });
        let format = if is_forced { &ResponseFormat::Text } else { response_format };
        let grammar = grammar(format, calls)?;
        let tool_calls = syntax.filter(|_| tells_tool_calls && !tools.is_empty()).map(|syntax| {
            let parser = ToolCallParser::new(syntax, markers.clone(), &tools);
            if options.is_one_call { parser.at_most_one() } else { parser }
        });
        Ok(Self { grammar, tool_calls, has_dropped_tools, allows_text: is_optional })
    }

    /// Returns whether the grammar describes the whole response.
    pub(super) const fn has_fixed_format(&self) -> bool {
        self.grammar.is_some() && !self.allows_text
    }

    /// Lets the model reason before the grammar applies, and returns the splitter for its output.
    pub(super) fn allow_reasoning(
        &mut self,
        document: &Document,
        (syntax, position): (ReasoningSyntax, Position),
        tokenizer: &TextTokenizer,
    ) -> Option<ReasoningSplitter> {
        let separates = document.options.separates_reasoning && position != Position::After;
        if let Some(grammar) = &mut self.grammar {
            // Inline reasoning would become part of a text that has to match the grammar as a whole.
            let may_reason = separates && !(position == Position::Before && document.is_reasoning_off());
            // Free text can always hold a block, and a call in it must not count.
            if !may_reason && !self.allows_text {
                return None;
            }
            grammar.text = after_reasoning(&grammar.text, syntax, position, tokenizer);
        }
        Some(ReasoningSplitter::new(syntax, position, separates, |marker| special_token(marker, tokenizer)))
    }
}

/// Returns whether tools were removed that the caller wanted the model to see.
fn remove_unused_tools(document: &mut Document, template: Option<&ChatTemplate>) -> bool {
    let Prompt::Chat { tools, .. } = &mut document.prompt else { return false };
    let is_dropped = tools.is_some()
        && document.tool_choice == ToolChoice::Auto
        && document.options.may_drop_tools
        && template.is_some_and(|template| !template.takes_tools());
    if is_dropped || document.tool_choice == ToolChoice::None {
        *tools = None;
    }
    is_dropped
}

/// Prefixes a grammar with a block of reasoning. The model cannot end its output inside the block.
fn after_reasoning(
    grammar: &str,
    ReasoningSyntax { open, close }: ReasoningSyntax,
    position: Position,
    tokenizer: &TextTokenizer,
) -> String {
    let block = match (position, tokenizer.token(open)) {
        // Only as a whole token: a model that does not reason must not be led into the block by a `<`.
        (Position::Before | Position::After, Some(token)) => format!("(<[{token}]> reasoning)?"),
        (Position::Before | Position::After, None) => format!("({} reasoning)?", json!(open)),
        _ => "reasoning".to_owned(),
    };
    let special = special_token(close, tokenizer).map(|token| format!(" | REASONING <[{token}]>"));
    let (special, close) = (special.unwrap_or_default(), json!(close));
    let response = grammar.replacen("start:", "after-reasoning:", 1);
    // The lexer takes the longest match, so free text before calls would swallow a marker that is spelled out.
    let response = response.replacen("\nTEXT: ", &format!("\nTEXT: ~({} /(?s:.*)/) & ", json!(open)), 1);
    format!(
        "start: {block} after-reasoning\n\
         reasoning: (reasoning-text{special}) /[ \\n\\r\\t]{{1,4}}/?\n\
         reasoning-text[lazy]: REASONING {close}\n\
         REASONING: /(.|\\n)*/\n\
         {response}"
    )
}
