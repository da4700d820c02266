//! Tests of the completions that tool call grammars accept.

use std::sync::Arc;

use lineside_wire::Fault;
use serde_json::value::to_raw_value;

use super::*;
use crate::{constraint::Constraints, test_tokenizer::bytes_file, tokens::TextTokenizer, tools::offered};

/// Returns whether each completion is accepted in full for the tool `f`, or why there is no grammar.
fn allowed(
    syntax: ToolSyntax,
    is_optional: bool,
    parameters: &Value,
    completions: &[&str],
) -> Result<Vec<bool>, Fault> {
    let tools = json!([{"function": {"name": "f", "strict": true, "parameters": parameters}}]);
    let tools = offered(&to_raw_value(&tools).unwrap());
    let calls = Calls { syntax, markers: &[], tools: &[&tools[0]], is_one: false, is_optional };
    let grammar = grammar(&ResponseFormat::Text, Some(calls))?.unwrap();
    let constraints = Constraints::new(Arc::new(TextTokenizer::new(&bytes_file()).unwrap()), vec![256], None);
    let constraint = constraints.compile(grammar, &[])?;
    let allows = |completion: &&str| {
        let mut matcher = constraint.matcher.deep_clone();
        let tokens: Vec<_> = completion.bytes().map(u32::from).collect();
        matcher.consume_tokens(&tokens).is_ok() && matcher.is_accepting().unwrap()
    };
    Ok(completions.iter().map(allows).collect())
}

fn xml_call(parameters: &[(&str, &str)]) -> String {
    let tags: Vec<_> =
        parameters.iter().map(|(key, text)| format!("<parameter={key}>\n{text}\n</parameter>\n")).collect();
    format!("<tool_call>\n<function=f>\n{}</function>\n</tool_call>", tags.concat())
}

#[test]
fn xml_values_meet_their_schemas() {
    let format = |name: &str| json!({"type": "string", "format": name});
    for (schema, valid, invalid) in [
        (json!({"type": "string"}), "a \"b\"\n</function> </parameter>\n", "a\n</parameter>b"),
        (json!({"type": "string", "minLength": 2, "maxLength": 3}), "äöü", "abcd"),
        (json!({"type": "string", "pattern": "^[A-Z]", "maxLength": 5000}), "Lid", "lid"),
        (json!({"type": "string", "pattern": r"^\d+/"}), "12/a", "a12/"),
        (json!({"enum": ["lid", 3]}), "lid", "\"lid\""),
        (json!({"enum": ["lid", 3]}), "3", "4"),
        (json!({"anyOf": [{"const": "lid"}, {"type": "null"}]}), "null", "gear"),
        (json!({"type": "integer", "maximum": 5}), "5", "6"),
        (json!({"type": "boolean"}), "true", "1"),
        (json!({"$ref": "#/$defs/tree"}), "[[], [[]]]", "[1]"),
        (format("date-time"), "2026-12-31T08:00:00Z", "2026-11-31T08:00:00Z"),
        (format("duration"), "P1DT2H", "P"),
        (format("email"), "a.b@plant.example", "a.b"),
        (format("ipv4"), "10.0.0.255", "10.0.0.256"),
        (format("ipv6"), "fe80::1", "fe80:1"),
        (format("uri"), "https://plant.example/a?b=%20", "a b"),
        (format("uuid"), "123e4567-e89b-12d3-a456-426614174000", "123e4567"),
    ] {
        let tree = json!({"type": "array", "items": {"$ref": "#/$defs/tree"}});
        let parameters = json!({"properties": {"a": schema}, "$defs": {"tree": tree}});
        let [valid, invalid] = [valid, invalid].map(|text| xml_call(&[("a", text)]));
        assert_eq!(
            allowed(ToolSyntax::Xml, false, &parameters, &[&valid, &invalid]),
            Ok(vec![true, false]),
            "{schema}"
        );
    }
}

#[test]
fn xml_calls_have_the_required_parameters_and_no_unknown_ones() {
    let object = json!({"properties": {"a": {}, "b": {}}, "required": ["b"]});
    let parameters = json!({"$ref": "#/$defs/object", "$defs": {"object": object}});
    let [both, only_b, only_a, unknown] =
        [&[("a", ""), ("b", "")][..], &[("b", "")], &[("a", "")], &[("b", ""), ("c", "")]].map(xml_call);
    let completions = allowed(
        ToolSyntax::Xml,
        false,
        &parameters,
        &[&format!("{both}\n{only_b}"), &only_a, &unknown, "No."],
    );
    assert_eq!(completions, Ok(vec![true, false, false, false]));
    assert_eq!(allowed(ToolSyntax::Xml, false, &json!({"type": "object"}), &[&unknown]), Ok(vec![true]));
}

#[test]
fn a_schema_that_xml_cannot_enforce_is_rejected() {
    let many: serde_json::Map<_, _> =
        (0..100).map(|at| (at.to_string(), json!({"$ref": "#/$defs/long"}))).collect();
    for (parameters, expected) in [
        (json!({"properties": {"a": {"type": "string", "not": {}}}}), "not cannot be enforced"),
        (json!({"properties": {"a": {"format": "weld"}}}), "\"weld\" is not supported"),
        (json!({"properties": {"a": {"$ref": "#/properties/a"}}}), "$ref"),
        (
            json!({"properties": many, "$defs": {"long": {"const": ["x".repeat(10_000)]}}}),
            "expand to more than",
        ),
    ] {
        let error = allowed(ToolSyntax::Xml, false, &parameters, &[]).unwrap_err();
        assert!(error.message.contains(expected), "{error}");
    }
}

#[test]
fn a_strict_tool_is_held_to_its_schema_while_text_stays_free() {
    let parameters = json!({"type": "object", "properties": {"a": {"const": 1}}, "required": ["a"]});
    let xml = format!("So: {}", xml_call(&[("a", "1")]));
    for (syntax, call) in [
        (ToolSyntax::Hermes, "So:\n<tool_call>\n{\"name\": \"f\", \"arguments\": {\"a\": 1}}\n</tool_call>"),
        (ToolSyntax::Hermes, r#"<tool_call>{"name":"f","arguments":{"a":1}}</tool_call>"#),
        (ToolSyntax::Xml, xml.as_str()),
        (ToolSyntax::Xml, "<function=f>\n<parameter=a>\n1\n</parameter>\n</function>\n</tool_call>"),
        (ToolSyntax::Llama, r#"{"name": "f", "parameters": {"a": 1}}"#),
        (ToolSyntax::Mistral, r#"[TOOL_CALLS][{"name": "f", "arguments": {"a": 1}}]"#),
        (ToolSyntax::Ministral, r#"So.[TOOL_CALLS]f[ARGS]{"a": 1}[TOOL_CALLS]f[ARGS]{"a": 1}"#),
    ] {
        let completions = allowed(syntax, true, &parameters, &[call, "{a} < [b]\n", &call.replace('1', "2")]);
        assert_eq!(completions, Ok(vec![true, true, false]), "{call}");
    }
}

#[test]
fn all_tools_of_an_xml_grammar_share_one_budget() {
    let of_copies = |count: usize, parameters: Value| {
        let tools = json!([{"function": {"name": "f", "parameters": parameters}}]);
        let tool = offered(&to_raw_value(&tools).unwrap()).remove(0);
        let tools = vec![&tool; count];
        let calls =
            Calls { syntax: ToolSyntax::Xml, markers: &[], tools: &tools, is_one: false, is_optional: false };
        grammar(&ResponseFormat::Text, Some(calls))
    };
    let properties = |schema: Value| (0..6).map(|at| (at.to_string(), schema.clone())).collect::<Value>();
    assert!(of_copies(300, json!({"properties": properties(json!({"type": "string"}))})).is_ok());
    let never = properties(json!({"anyOf": vec![false; 100]}));
    let multiplied = json!({"anyOf": vec![json!({}); 100], "properties": never});
    assert!(of_copies(1, multiplied.clone()).is_ok());
    assert!(of_copies(2, multiplied).unwrap_err().message.contains("too many combinations"));
}
