//! Answers that must have a form, by a model that has no plan at all.

use serde_json::{Value, json, value::RawValue};

use super::*;

fn schema(schema: &Value) -> ResponseFormat {
    ResponseFormat::Schema(RawValue::from_string(schema.to_string()).unwrap())
}

/// What a worker on the line would fill in.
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
    let members: Vec<&String> = report.as_object().unwrap().keys().collect();
    assert_eq!(members, ["part", "count", "notes", "at"], "in the order of the schema");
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

fn warm(prompt: &str, response_format: ResponseFormat) -> GenerateRequest {
    let sampling = Sampling { temperature: Some(1.5), seed: Some(7), ..Sampling::default() };
    GenerateRequest { response_format, sampling, ..request(prompt) }
}

#[tokio::test]
async fn an_answer_meets_its_schema_whatever_the_model_thinks() {
    let line = Line::new(4);
    let prompts: Vec<String> = (0..60).map(|number| format!("?{number}")).collect();
    let ask = |(number, prompt): (usize, &String)| {
        let format = schema(&report());
        let request = match number % 2 {
            0 => warm(prompt, format),
            _ => GenerateRequest { response_format: format, ..request(prompt) },
        };
        line.send(request).unwrap()
    };
    // Those who may write what they like are not disturbed.
    let free = line.ask("weld", 80);
    let answers: Vec<_> = prompts.iter().enumerate().map(ask).collect();
    let mut kinds = std::collections::BTreeSet::new();
    for answer in answers {
        let (text, reason) = whole(answer).await;
        assert_eq!(reason, FinishReason::Stop);
        check(&serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}")));
        kinds.insert(text);
    }
    assert!(kinds.len() > 50, "the model's own choices are in them");
    assert_eq!(whole(free).await, alone("weld", 80));
}

#[tokio::test]
async fn json_of_any_kind_ends_as_json_or_at_its_limit() {
    let line = Line::new(4);
    let mut whole_ones = 0;
    for number in 0..40 {
        let request = warm(&format!("?{number}"), ResponseFormat::Json);
        let (text, reason) =
            whole(line.send(GenerateRequest { max_tokens: Some(150), ..request }).unwrap()).await;
        let read = serde_json::from_str::<serde_json::Map<String, Value>>(&text);
        match reason {
            FinishReason::Stop => {
                assert!(read.is_ok(), "{text}");
                whole_ones += 1;
            }
            // It stops where it is: a part of JSON, and no letter that could not be one.
            FinishReason::Length => assert!(read.is_err_and(|error| error.is_eof()), "{text}"),
            FinishReason::ToolCalls => panic!("there are no tools"),
        }
    }
    assert!(whole_ones > 0);
}

#[tokio::test]
async fn an_answer_goes_on_in_its_form_at_another_node() {
    let [first, second] = [Line::new(1), Line::new(1)];
    let mut answer = first.send(warm("?", schema(&report()))).unwrap();
    let mut tokens = Vec::new();
    while let Some(token) = answer.next().await {
        tokens.push(token);
    }
    for at in 1..=tokens.len() {
        let (begun, rest) = tokens.split_at(at);
        let begun = ResumePoint {
            tokens: begun.iter().map(|token| token.token).collect(),
            text_bytes: begun.iter().map(|token| token.text.len()).sum(),
            is_revised: false,
        };
        let request = GenerateRequest { begun, ..warm("?", schema(&report())) };
        let rest: String = rest.iter().map(|token| token.text.as_str()).collect();
        assert_eq!(whole(second.send(request).unwrap()).await, (rest, FinishReason::Stop), "broken at {at}");
    }
}

#[tokio::test]
async fn a_schema_that_cannot_be_met_is_refused_before_anything_is_written() {
    let line = Line::new(1);
    for (wrong, words) in [
        (json!({"type": "weld"}), "weld"),
        (json!([1]), "must be a JSON object"),
        (json!({"type": "integer", "minimum": 5, "maximum": 3}), "minimum (5) is greater than maximum (3)"),
        (json!({"$ref": "#/$defs/nowhere"}), "cannot be used for structured output"),
        (json!({"type": "string", "pattern": "(?=a)b"}), "look-around"),
        (json!({"enum": ["x".repeat(300_000)]}), "bytes: at most"),
    ] {
        let request = GenerateRequest { response_format: schema(&wrong), ..request("x") };
        let mut answer = line.send(request).unwrap();
        assert!(answer.next().await.is_none(), "{wrong}");
        let fault = answer.finish().await.unwrap_err();
        assert_eq!(fault.code, FaultCode::InvalidParams);
        assert!(fault.message.contains(words) && !fault.message.contains('<'), "{fault}");
    }
    assert_eq!(whole(line.ask("weld", 5)).await, alone("weld", 5));
}

/// Templates that show how each family calls tools.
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
async fn a_tool_that_must_be_called_is_called_with_what_it_takes() {
    for template in TEMPLATES {
        let line = Line::with_template(2, Some(template));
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
            let mut answer = line.send(request).unwrap();
            let (mut text, mut calls) = (String::new(), Vec::new());
            while let Some(token) = answer.next().await {
                text += &token.text;
                calls.extend(token.tool_calls);
            }
            let finished = answer.finish().await.unwrap();
            calls.extend(finished.tool_calls);
            // A model without a plan may call tools until its context ends.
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
                let given = serde_json::from_str(&call.arguments).unwrap();
                if call.name == "stop the line" { assert_eq!(given, json!({})) } else { check(&given) }
            }
        }
    }
}

#[tokio::test]
async fn a_choice_of_tools_that_makes_no_sense_is_refused_in_words() {
    let chat = |tools| Prompt::Chat {
        messages: vec![ChatMessage::new("user", "x")],
        tools,
        template_options: TemplateOptions::new(),
    };
    for (template, tools, tool_choice, words) in [
        (TEMPLATES[0], None, ToolChoice::Required, "not among"),
        (TEMPLATES[0], tools(), ToolChoice::Named("paint".to_owned()), "not among"),
        ("?", tools(), ToolChoice::Required, "calls no tools"),
    ] {
        let request = GenerateRequest { prompt: chat(tools), tool_choice, ..request("") };
        let line = Line::with_template(1, Some(template));
        let fault = line.send(request).unwrap().finish().await.unwrap_err();
        assert!(fault.code == FaultCode::InvalidParams && fault.message.contains(words), "{fault}");
    }
}
