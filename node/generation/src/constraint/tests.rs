//! Tests of what masks allow, and of their cost. This command prints the timings: `cargo test --release -p
//! lineside-node-generation --lib published -- --ignored --nocapture`

use std::{
    env,
    ffi::OsString,
    io::{self, Read as _},
    time::Duration,
};

use lineside_testing::eventually_blocking;
use serde_json::{Map, Value, json};
use tokio::time::Instant;

use super::*;
use crate::{
    sampling::{Penalties, SamplerParams},
    test_tokenizer::bytes_file,
};

/// Makes this test binary the child process that prepares a schema.
const CHILD: &str = "LINESIDE_TEST_SCHEMA";

/// Not a test of its own: the process that [`validator`] starts.
#[test]
#[ignore = "a child process of other tests"]
fn validator_child() {
    assert!(env::var_os(CHILD).is_some(), "only its parent test can start it");
    let mut request = Vec::new();
    io::stdin().read_to_end(&mut request).unwrap();
    child(request.strip_prefix(MARK).unwrap(), io::stdout()).unwrap();
}

fn validator() -> SchemaValidator {
    let this = env::current_exe().unwrap().into_os_string();
    let rest =
        ["--ignored", "--exact", "constraint::tests::validator_child", "--nocapture", "--test-threads=1"]
            .map(OsString::from);
    let arguments = [OsString::from(format!("{CHILD}=1")), this].into_iter().chain(rest).collect();
    SchemaValidator { program: "/usr/bin/env".into(), arguments }
}

fn toy_tokenizer() -> Arc<TextTokenizer> {
    Arc::new(TextTokenizer::new(&bytes_file()).unwrap())
}

fn compiled(constraints: &Constraints, schema: &Value) -> Result<Constraint, Fault> {
    let format = ResponseFormat::Schema(serde_json::value::to_raw_value(schema).unwrap());
    eventually_blocking("a validator that is not busy", || {
        // Skips the back-off that follows a long validation.
        constraints.backoff_until.set(Instant::now());
        match constraints.compile(grammar(&format, None).unwrap().unwrap(), &[]) {
            Err(fault) if fault.retry_after_ms.is_some() => Err(fault.to_string()),
            compiled => Ok(compiled),
        }
    })
}

/// Forces `tokens` through the constraint, as a model that prefers them would. Returns the time of each choice.
fn force_tokens(
    constraint: &mut Constraint,
    tokens: &[u32],
    vocabulary: usize,
) -> Result<Vec<Duration>, Fault> {
    let mut sampler = Sampler::new(SamplerParams::default(), &Penalties::default(), 0, None, &[], &[]);
    let choose = |token: &u32| {
        let mut logits = vec![0.0; vocabulary];
        logits[*token as usize] = 9.0;
        let start = Instant::now();
        let chosen = constraint.choose(&mut sampler, &mut logits)?;
        assert_eq!(chosen.token, *token, "the schema allows what meets it");
        Ok(start.elapsed())
    };
    tokens.iter().map(choose).collect()
}

#[test]
fn masks_cost_little_beside_a_step_of_the_model() {
    check_masks(&toy_tokenizer());
}

fn check_masks(tokenizer: &Arc<TextTokenizer>) {
    let constraints = Constraints::new(Arc::clone(tokenizer), Vec::new(), None);
    let schema = json!({
        "type": "object",
        "properties": {
            "part": {"type": "string", "maxLength": 40},
            "defects": {"type": "array", "items": {
                "type": "object",
                "properties": {"kind": {"enum": ["scratch", "dent", "stain"]}, "depth": {"type": "number"}},
                "required": ["kind", "depth"],
                "additionalProperties": false,
            }},
            "remark": {"type": "string"},
            "next": {"type": "string", "format": "date-time"},
        },
        "required": ["part", "defects", "remark", "next"],
        "additionalProperties": false,
    });
    let answer = r#"{"part": "lid of the left gearbox", "defects": [{"kind": "scratch", "depth": 0.25}, {"kind": "dent",
        "depth": 1.5}], "remark": "Zwei Kratzer, 壳体 in Ordnung; look \"again\" tomorrow.", "next": "2026-12-24T08:00:00Z"}"#;
    let tokens = tokenizer.encode(answer, false).unwrap();
    let start = Instant::now();
    let mut first = compiled(&constraints, &schema).unwrap();
    let prepared = start.elapsed();
    force_tokens(&mut first, &tokens, tokenizer.vocabulary()).unwrap();
    assert!(first.is_complete());
    let start = Instant::now();
    let mut second = compiled(&constraints, &schema).unwrap();
    let compiled = start.elapsed();
    let mut took = force_tokens(&mut second, &tokens, tokenizer.vocabulary()).unwrap();
    took.sort();
    println!(
        "{} tokens, of a vocabulary of {}: a mask takes {:?}, at most {:?}, on average {:?}; a schema {compiled:?}, the \
         first one {prepared:?}",
        took.len(),
        tokenizer.vocabulary(),
        took[took.len() / 2],
        took[took.len() - 1],
        took.iter().sum::<Duration>() / u32::try_from(took.len()).unwrap(),
    );
}

#[test]
#[ignore = "a long run"]
fn a_schema_that_takes_too_much_work_fails_its_own_generation() {
    check_work_limit(&toy_tokenizer());
}

fn check_work_limit(tokenizer: &Arc<TextTokenizer>) {
    let constraints = Constraints::new(Arc::clone(tokenizer), Vec::new(), None);
    // At each property, any later one could follow.
    let names = (0..3_000).map(|number| (format!("p{number}"), json!({"type": "string"})));
    let slow = json!({"type": "object", "properties": names.collect::<Map<_, _>>()});
    let tokens = tokenizer.encode(r#"{"p7": "x"}"#, false).unwrap();
    let written = compiled(&constraints, &slow)
        .and_then(|mut constraint| force_tokens(&mut constraint, &tokens, tokenizer.vocabulary()));
    let fault = written.unwrap_err();
    assert!(fault.message.contains("complex"), "{fault}");
}

#[test]
fn a_long_chain_of_references_leaves_the_node_alive() {
    check_reference_chain(&toy_tokenizer());
}

fn check_reference_chain(tokenizer: &Arc<TextTokenizer>) {
    let constraints = Constraints::new(Arc::clone(tokenizer), Vec::new(), None);
    let links = (1..10_000).map(|next| json!({"$ref": format!("#/$defs/{next}")}));
    let links: Vec<_> = links.chain([json!({"type": "null"})]).collect();
    // Both rejection and acceptance are fine.
    drop(compiled(&constraints, &json!({"$ref": "#/$defs/0", "$defs": links})));
    assert!(compiled(&constraints, &json!({"type": "null"})).is_ok());
}

#[test]
fn a_long_schema_is_rejected_if_its_parts_are_merged() {
    let read = |part: Value| {
        let names = (0..2_000).map(|number| (format!("part-{number}"), json!({"type": "string"})));
        let names: Map<_, _> = names.chain([("last".to_owned(), part)]).collect();
        let schema = serde_json::value::to_raw_value(&json!({"properties": names})).unwrap();
        grammar(&ResponseFormat::Schema(schema), None)
    };
    for part in [
        json!({"anyOf": [{"type": "null"}, {"$ref": "#/properties/part-0"}], "title": "Last", "default": null}),
        json!({"allOf": [{"$ref": "#/properties/part-0"}], "description": "The last one."}),
        json!({"type": "string", "enum": ["lid", "gearbox"]}),
    ] {
        assert!(read(part.clone()).is_ok(), "{part}");
    }
    for part in [
        json!({"allOf": [{"$ref": "#/properties/part-0"}, {"maxLength": 5}]}),
        json!({"oneOf": [{"type": "null"}, {"type": "string"}]}),
        json!({"$ref": "#/properties/part-0", "maxLength": 5}),
        json!({"items": {"anyOf": [{"type": "null"}, {"type": "string"}], "maxLength": 5}}),
    ] {
        assert!(read(part.clone()).unwrap_err().message.contains("at most 32768"), "{part}");
    }
}

/// Returns a schema in which each part contains the previous one twice, with an extra keyword that forces a copy.
fn doubled(times: usize) -> Value {
    let part = |before: usize| {
        let more = json!({"type": "object", "properties": {"more": {"type": "null"}}});
        let part = json!({"allOf": [{"$ref": format!("#/$defs/{before}")}, more]});
        json!({"type": "object", "properties": {"left": part, "right": part}})
    };
    let first = json!({"type": "object", "properties": {"name": {"type": "string"}}});
    let parts: Vec<_> = [first].into_iter().chain((0..times).map(part)).collect();
    json!({"$ref": format!("#/$defs/{times}"), "$defs": parts})
}

#[test]
fn a_short_schema_that_would_take_gigabytes_is_rejected_without_affecting_others() {
    check_memory_limit(&toy_tokenizer());
}

fn check_memory_limit(tokenizer: &Arc<TextTokenizer>) {
    let constraints = Constraints::new(Arc::clone(tokenizer), Vec::new(), Some(validator()));
    let long = doubled(40);
    assert!(long.to_string().len() < 10_000);
    for _ in 0..2 {
        let start = Instant::now();
        let fault = compiled(&constraints, &long).map(drop).unwrap_err();
        assert_eq!(fault.code, FaultCode::InvalidParams);
        assert!(fault.message.contains("128 MiB") && fault.message.contains("allOf"), "{fault}");
        println!("refused in {:?}", start.elapsed());
    }
    for usual in [doubled(3), json!({"allOf": [{"type": "integer"}, {"minimum": 3}]})] {
        compiled(&constraints, &usual).unwrap();
    }
    // The message is llguidance's own, although it arose in another process.
    let fault = compiled(&constraints, &json!({"allOf": [{"type": "weld"}, {}]})).map(drop).unwrap_err();
    assert!(fault.message.contains("weld"), "{fault}");
}

#[test]
#[ignore = "needs published models"]
fn masks_and_limits_hold_for_a_published_vocabulary() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../models/real/smollm2/1/tokenizer.json");
    let file = std::fs::read(path).expect("`just models smollm2` has made the tokenizer");
    let tokenizer = Arc::new(TextTokenizer::new(&file).unwrap());
    check_masks(&tokenizer);
    check_work_limit(&tokenizer);
    check_reference_chain(&tokenizer);
    check_memory_limit(&tokenizer);
}

#[test]
fn error_messages_omit_the_grammar() {
    let message = "at 2(9): failed to compile JSON schema: Unknown format: weld\n   1 | start: answer\n   2 | answer: %json {}";
    assert_eq!(reason(message), "Unknown format: weld");
    assert_eq!(reason("Parser Error: no\n<non-verbose/>"), "Parser Error: no");
}
