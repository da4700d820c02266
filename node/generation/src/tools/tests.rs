//! Answers with calls, cut into pieces at every place.

use serde_json::{Value, json};

use super::*;

fn parser(syntax: ToolSyntax) -> ToolCallParser {
    let tools = json!([{"type": "function", "function": {"name": "look"}}, {"function": {"name": "weld"}}]);
    let tools = RawValue::from_string(tools.to_string()).unwrap();
    ToolCallParser::new(syntax, Vec::new(), &offered(&tools))
}

/// The text and the calls of an answer, which must be the same however it is cut.
fn parsed(syntax: ToolSyntax, answer: &str) -> (String, Vec<(String, Value)>) {
    let read = |pieces: &[&str]| {
        let mut parser = parser(syntax);
        let mut all = ParsedChunk::default();
        let pieces: Vec<ParsedChunk> = pieces.iter().map(|piece| parser.push(piece)).collect();
        for ParsedChunk { text, calls } in pieces.into_iter().chain([parser.finish()]) {
            all.text += &text;
            all.calls.extend(calls);
        }
        let call = |call: &ToolCall| (call.name.clone(), serde_json::from_str(&call.arguments).unwrap());
        (all.text, all.calls.iter().map(call).collect::<Vec<_>>())
    };
    let whole = read(&[answer]);
    for cut in 0..=answer.len() {
        for second in cut..=answer.len() {
            if answer.is_char_boundary(cut) && answer.is_char_boundary(second) {
                let pieces = [&answer[..cut], &answer[cut..second], &answer[second..]];
                assert_eq!(read(&pieces), whole, "{pieces:?}");
            }
        }
    }
    let letters: Vec<String> = answer.chars().map(String::from).collect();
    assert_eq!(read(&letters.iter().map(String::as_str).collect::<Vec<_>>()), whole);
    whole
}

fn calls(expected: &[(&str, Value)]) -> Vec<(String, Value)> {
    expected.iter().map(|(name, arguments)| ((*name).to_owned(), arguments.clone())).collect()
}

#[test]
fn each_family_has_its_way_to_write_a_call() {
    let expected = calls(&[("look", json!({"at": "lid"})), ("weld", json!({}))]);
    for (syntax, answer) in [
        (
            ToolSyntax::Hermes,
            "<tool_call>\n{\"name\": \"look\", \"arguments\": {\"at\": \"lid\"}}\n</tool_call>\n<tool_call>\n\
             {\"name\": \"weld\", \"arguments\": {}}\n</tool_call>",
        ),
        (
            ToolSyntax::Mistral,
            r#"[TOOL_CALLS] [{"name": "look", "arguments": {"at": "lid"}}, {"name": "weld", "arguments": {}}]"#,
        ),
        (
            ToolSyntax::Llama,
            r#"{"name": "look", "parameters": {"at": "lid"}}; {"name": "weld", "parameters": "{}"}"#,
        ),
        (ToolSyntax::Llama, r#"<|python_tag|>{"name":"look","parameters":{"at":"lid"}}{"name":"weld"}"#),
    ] {
        assert_eq!(parsed(syntax, answer), (String::new(), expected.clone()), "{answer}");
    }
}

#[test]
fn text_around_a_call_stays_without_the_spaces_between() {
    let answer =
        "Größe? \n<tool_call>{\"name\": \"look\", \"arguments\": {\"at\": \"</tool_call>\"}}</tool_call> \n";
    let expected = calls(&[("look", json!({"at": "</tool_call>"}))]);
    assert_eq!(parsed(ToolSyntax::Hermes, answer), ("Größe?".to_owned(), expected));
    // Some models leave the last mark out.
    let open = r#"Well. <tool_call>{"name": "weld"}"#;
    assert_eq!(parsed(ToolSyntax::Hermes, open), ("Well.".to_owned(), calls(&[("weld", json!({}))])));
}

#[test]
fn what_is_no_call_is_text_as_it_was_written() {
    for (syntax, answer) in [
        (ToolSyntax::Hermes, "a < b, <tool, \n and <tool_call> is a mark. "),
        (ToolSyntax::Hermes, "\n <tool_call>{'name': look}</tool_call> \nThat was Python. "),
        (ToolSyntax::Hermes, r#"<tool_call>{"name": "paint", "arguments": {}}</tool_call>"#),
        (ToolSyntax::Hermes, r#"<tool_call>{"name": "look", "arguments": [1]}</tool_call>"#),
        (ToolSyntax::Mistral, r#"[TOOL_CALLS] [{"name": "look", "arg"#),
        (ToolSyntax::Llama, r#"{"part": "lid"} "#),
        (ToolSyntax::Llama, r#"Use {"name": "look", "parameters": {}}"#),
        (ToolSyntax::Llama, "  "),
    ] {
        assert_eq!(parsed(syntax, answer), (answer.to_owned(), Vec::new()));
    }
}

#[test]
fn a_call_is_told_as_soon_as_it_is_whole_and_text_at_once() {
    let mut parser = parser(ToolSyntax::Hermes);
    assert_eq!(parser.push("Well, ").text, "Well,");
    assert_eq!(parser.push("so <").text, " so");
    assert_eq!(parser.push("b").text, " <b");
    let call = parser.push("<tool_call>{\"name\": \"look\"}</tool_call>").calls.remove(0);
    let is_plain = |letter: char| letter.is_ascii_alphanumeric();
    assert!(call.id.len() == 9 && call.id.chars().all(is_plain), "{}", call.id);
}

#[test]
fn the_way_is_told_by_the_template() {
    for (template, syntax) in [
        ("...<tool_call>\n{\"name\": <function-name>}", Some(ToolSyntax::Hermes)),
        ("{{ '[TOOL_CALLS] [' }}", Some(ToolSyntax::Mistral)),
        ("{\"name\": function name, \"parameters\": dictionary of argument name", Some(ToolSyntax::Llama)),
        ("<tool_call>\n<function=example>", None),
        ("{{ message.content }}", None),
    ] {
        assert_eq!(ToolSyntax::of(template), syntax, "{template}");
    }
}

#[test]
fn calls_go_into_a_template_with_objects_and_ids() {
    let calls = r#"[{"id": "a", "type": "function", "function": {"name": "look", "arguments": "{\"z\": 1, \"a\": 2}"}},
        {"function": {"name": "weld", "arguments": {"z": 1}}}, {"function": {"name": "paint", "arguments": "no JSON"}}]"#;
    let calls = for_template(&RawValue::from_string(calls.to_owned()).unwrap()).unwrap();
    assert_eq!(calls[0]["function"]["arguments"].to_string(), r#"{"z":1,"a":2}"#);
    assert_eq!((&calls[0]["id"], &calls[1]["id"]), (&json!("a"), &json!("000000001")));
    assert_eq!(calls[2]["function"]["arguments"], "no JSON");
}
