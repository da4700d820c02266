//! Tests of structured output, with a model whose logits are pseudo-random.

use serde_json::{Value, json, value::RawValue};

use super::*;

fn schema(schema: &Value) -> ResponseFormat {
    ResponseFormat::Schema(RawValue::from_string(schema.to_string()).unwrap())
}

/// Returns the schema of a report that a worker on the line might fill in.
fn report() -> Value {
    json!({
        "type": "object",
        "properties": {
            "part": {"enum": ["lid", "gear"]},
            "count": {"type": "integer", "minimum": 1, "maximum": 99},
            "notes": {"type": "array", "items": {"$ref": "#/$defs/note"}, "maxItems": 3},
            "at": {"type": "string", "pattern": "^[0-9]{2}:[0-9]{2}$"},
        },
        "required": ["part", "count", "notes", "at"],
        "additionalProperties": false,
        "$defs": {"note": {"type": "string", "maxLength": 5}},
    })
}

fn check(report: &Value) {
    let fields: Vec<&String> = report.as_object().unwrap().keys().collect();
    assert_eq!(fields, ["part", "count", "notes", "at"], "in the order of the schema");
    assert!(["lid", "gear"].contains(&report["part"].as_str().unwrap()), "{report}");
    assert!((1..100).contains(&report["count"].as_u64().unwrap()), "{report}");
    let notes = report["notes"].as_array().unwrap();
    assert!(
        notes.len() <= 3 && notes.iter().all(|note| note.as_str().unwrap().chars().count() <= 5),
        "{report}"
    );
    let time = report["at"].as_str().unwrap().as_bytes();
    assert!(time.len() == 5 && time[2] == b':' && time[0].is_ascii_digit(), "{report}");
}

fn sampled_request(prompt: &str, response_format: ResponseFormat) -> GenerateRequest {
    let sampling = Sampling { temperature: Some(1.5), seed: Some(7), ..Sampling::default() };
    GenerateRequest { response_format, sampling, ..request(prompt) }
}

#[tokio::test]
async fn a_completion_conforms_to_its_schema_for_any_logits() {
    let model = TestModel::new(4);
    let prompts: Vec<String> = (0..60).map(|number| format!("?{number}")).collect();
    let submit = |(number, prompt): (usize, &String)| {
        let format = schema(&report());
        let request = match number % 2 {
            0 => sampled_request(prompt, format),
            _ => GenerateRequest { response_format: format, ..request(prompt) },
        };
        model.send(request).unwrap()
    };
    // Unconstrained generations are unaffected.
    let free = model.submit("weld", 80);
    let generations: Vec<_> = prompts.iter().enumerate().map(submit).collect();
    let mut kinds = std::collections::BTreeSet::new();
    for generation in generations {
        let (text, reason) = collect_text(generation).await;
        assert_eq!(reason, FinishReason::Stop);
        check(&serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}")));
        kinds.insert(text);
    }
    assert!(kinds.len() > 50, "the model's own choices are in them");
    assert_eq!(collect_text(free).await, alone("weld", 80));
}

#[tokio::test]
async fn json_of_any_kind_ends_as_json_or_at_its_limit() {
    let model = TestModel::new(4);
    let mut complete = 0;
    for number in 0..40 {
        let request = sampled_request(&format!("?{number}"), ResponseFormat::Json);
        let (text, reason) =
            collect_text(model.send(GenerateRequest { max_tokens: Some(150), ..request }).unwrap()).await;
        let read = serde_json::from_str::<serde_json::Map<String, Value>>(&text);
        match reason {
            FinishReason::Stop => {
                assert!(read.is_ok(), "{text}");
                complete += 1;
            }
            // The output is truncated, but is a valid prefix of JSON.
            FinishReason::Length => assert!(read.is_err_and(|error| error.is_eof()), "{text}"),
            FinishReason::ToolCalls => panic!("there are no tools"),
        }
    }
    assert!(complete > 0);
}

#[tokio::test]
async fn a_constrained_completion_resumes_on_another_node() {
    let [first, second] = [TestModel::new(1), TestModel::new(1)];
    let mut generation = first.send(sampled_request("?", schema(&report()))).unwrap();
    let mut tokens = Vec::new();
    while let Some(token) = generation.next().await {
        tokens.push(token);
    }
    for at in 1..=tokens.len() {
        let (begun, rest) = tokens.split_at(at);
        let begun = ResumePoint {
            tokens: begun.iter().map(|token| token.token).collect(),
            text_bytes: begun.iter().map(|token| token.text.len()).sum(),
            is_revised: false,
        };
        let request = GenerateRequest { begun, ..sampled_request("?", schema(&report())) };
        let rest: String = rest.iter().map(|token| token.text.as_str()).collect();
        assert_eq!(
            collect_text(second.send(request).unwrap()).await,
            (rest, FinishReason::Stop),
            "broken at {at}"
        );
    }
}

#[tokio::test]
async fn an_unusable_schema_is_rejected_before_the_first_token() {
    let model = TestModel::new(1);
    for (wrong, expected) in [
        (json!({"type": "weld"}), "weld"),
        (json!([1]), "must be a JSON object"),
        (json!({"type": "integer", "minimum": 5, "maximum": 3}), "minimum (5) is greater than maximum (3)"),
        (json!({"$ref": "#/$defs/nowhere"}), "cannot be used for structured output"),
        (json!({"type": "string", "pattern": "(?=a)b"}), "look-around"),
        (json!({"enum": ["x".repeat(300_000)]}), "bytes: at most"),
    ] {
        let request = GenerateRequest { response_format: schema(&wrong), ..request("x") };
        let mut generation = model.send(request).unwrap();
        assert!(generation.next().await.is_none(), "{wrong}");
        let fault = generation.finish().await.unwrap_err();
        assert_eq!(fault.code, FaultCode::InvalidParams);
        assert!(fault.message.contains(expected) && !fault.message.contains('<'), "{fault}");
    }
    assert_eq!(collect_text(model.submit("weld", 5)).await, alone("weld", 5));
}

/// Templates that show each model family's tool call format.
const TEMPLATES: [&str; 5] = [
    "?<tool_call>",
    "?[TOOL_CALLS]",
    "?<|python_tag|>",
    "?[TOOL_CALLS][ARGS]",
    "?<tool_call><function=<parameter=",
];

fn tools() -> Option<Box<RawValue>> {
    let function =
        |name: &str| json!({"type": "function", "function": {"name": name, "parameters": report()}});
    let stop = json!({"type": "function", "function": {"name": "stop the line"}});
    Some(RawValue::from_string(json!([function("file"), function("send"), stop]).to_string()).unwrap())
}

#[tokio::test]
async fn a_required_tool_is_called_with_valid_arguments() {
    for template in TEMPLATES {
        let model = TestModel::with_template(2, Some(template));
        for (number, tool_choice) in
            (0..6).zip([ToolChoice::Required, ToolChoice::Named("send".to_owned())].iter().cycle())
        {
            let prompt = Prompt::Chat {
                messages: vec![ChatMessage::new("user", "x")],
                tools: tools(),
                template_options: TemplateOptions::new(),
            };
            let sampling = Sampling { temperature: Some(1.0), seed: Some(number), ..Sampling::default() };
            let tool_choice = tool_choice.clone();
            let is_one = tool_choice != ToolChoice::Required;
            let request =
                GenerateRequest { prompt, sampling, tool_choice, tells_tool_calls: true, ..request("") };
            let mut generation = model.send(request).unwrap();
            let (mut text, mut calls) = (String::new(), Vec::new());
            while let Some(token) = generation.next().await {
                text += &token.text;
                calls.extend(token.tool_calls);
            }
            let finished = generation.finish().await.unwrap();
            calls.extend(finished.tool_calls);
            // A random model may call tools until its context ends.
            if finished.reason == FinishReason::Length {
                assert!(!is_one);
                continue;
            }
            assert_eq!((text + &finished.text, finished.reason), (String::new(), FinishReason::ToolCalls));
            assert!(
                !calls.is_empty() && (!is_one || calls.len() == 1 && calls[0].name == "send"),
                "{calls:?}"
            );
            for call in calls {
                let arguments = serde_json::from_str(&call.arguments).unwrap();
                if call.name == "stop the line" {
                    assert_eq!(arguments, json!({}));
                } else {
                    check(&arguments);
                }
            }
        }
    }
}

#[tokio::test]
async fn an_invalid_tool_choice_is_rejected_with_a_reason() {
    let chat = |tools| Prompt::Chat {
        messages: vec![ChatMessage::new("user", "x")],
        tools,
        template_options: TemplateOptions::new(),
    };
    for (template, tools, tool_choice, expected) in [
        (TEMPLATES[0], None, ToolChoice::Required, "not among"),
        (TEMPLATES[0], tools(), ToolChoice::Named("paint".to_owned()), "not among"),
        ("?", tools(), ToolChoice::Required, "calls no tools"),
    ] {
        let request = GenerateRequest { prompt: chat(tools), tool_choice, ..request("") };
        let model = TestModel::with_template(1, Some(template));
        let fault = model.send(request).unwrap().finish().await.unwrap_err();
        assert!(fault.code == FaultCode::InvalidParams && fault.message.contains(expected), "{fault}");
    }
}
