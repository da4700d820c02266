//! A real language model: SmolLM2-135M-Instruct, which `just models smollm2` makes.

#![expect(clippy::unwrap_used, clippy::print_stdout, reason = "in a test a panic is the report")]

use std::{path::PathBuf, sync::OnceLock, time::Duration};

use lineside_node_generation::{
    ChatMessage, FinishReason, GenerateRequest, GeneratedToken, Generation, GenerationResult, Generator,
    GeneratorConfig, Prompt, RunningGenerations, TemplateOptions,
};
use lineside_node_runtime::library;

fn load() -> Generator {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../models/real/smollm2/1");
    assert!(folder.join("model.onnx").is_file(), "run `just models smollm2` to make {}", folder.display());
    let library = library::ensure(None, &mut |line| println!("{line}")).unwrap().path;
    Generator::open(&folder, &GeneratorConfig::new(library)).unwrap_or_else(|error| panic!("{error}"))
}

/// Returns the model, which is loaded once for all tests.
fn model() -> &'static Generator {
    static MODEL: OnceLock<Generator> = OnceLock::new();
    MODEL.get_or_init(load)
}

fn chat(question: &str) -> Prompt {
    Prompt::Chat {
        messages: vec![ChatMessage::new("user", question)],
        tools: None,
        template_options: TemplateOptions::new(),
    }
}

fn generate(model: &Generator, prompt: Prompt, max_tokens: usize) -> Generation {
    let request = GenerateRequest { prompt, max_tokens: Some(max_tokens), ..GenerateRequest::default() };
    model.generate(request).unwrap()
}

async fn collect_tokens(mut generation: Generation) -> (Vec<GeneratedToken>, GenerationResult) {
    let mut tokens = Vec::new();
    while let Some(token) = generation.next().await {
        tokens.push(token);
    }
    (tokens, generation.finish().await.unwrap())
}

/// The greedy completion of this prompt in Python's ONNX Runtime. No token is a near tie: the runner-up is at least 1.0
/// behind.
const REFERENCE_TOKENS: [u32; 24] =
    [37, 30, 216, 37, 198, 38, 30, 216, 38, 198, 39, 30, 216, 39, 198, 40, 30, 216, 40, 198, 41, 30, 216, 41];

#[tokio::test]
#[ignore = "needs published models"]
async fn the_tokens_are_those_of_a_reference_run() {
    let model = model();
    let prompt = Prompt::Text("1. 1\n2. 2\n3. 3\n4. 4\n".to_owned());
    let request =
        GenerateRequest { prompt, max_tokens: Some(24), logprobs: Some(2), ..GenerateRequest::default() };
    let (tokens, finished) = collect_tokens(model.generate(request).unwrap()).await;
    assert_eq!(tokens.iter().map(|token| token.token).collect::<Vec<_>>(), REFERENCE_TOKENS);
    let text: String = tokens.iter().map(|token| token.text.as_str()).collect();
    assert_eq!(text + &finished.text, "5. 5\n6. 6\n7. 7\n8. 8\n9. 9");
    assert_eq!((finished.reason, finished.usage.prompt_tokens), (FinishReason::Length, 20));
    let logprobs = tokens[0].logprobs.as_ref().unwrap();
    assert!((logprobs.chosen.logprob + 0.123).abs() < 0.1 && logprobs.chosen.text == "5", "{logprobs:?}");
    assert_eq!((logprobs.likeliest.len(), &logprobs.likeliest[0]), (2, &logprobs.chosen));
}

#[tokio::test]
#[ignore = "needs published models"]
async fn a_completion_is_bit_identical_regardless_of_other_requests() {
    let (model, alone) = (model(), load());
    let questions = [
        "Why do ball bearings wear out?".to_owned(),
        "List three colours.".to_owned(),
        format!("Sum this up: {}", "The weld of part seven is late. ".repeat(24)),
        "Say hello.".to_owned(),
        "Count from one to ten.".to_owned(),
    ];
    let generate = |model: &Generator, question: &str| {
        let prompt = chat(question);
        let request =
            GenerateRequest { prompt, max_tokens: Some(24), logprobs: Some(5), ..GenerateRequest::default() };
        model.generate(request).unwrap()
    };
    // Each request joins while the earlier ones decode, so its prompt is prefilled in small chunks.
    let mut together = Vec::new();
    for question in &questions {
        let mut generation = generate(model, question);
        together.push((generation.next().await.unwrap(), generation));
    }
    let mut written = Vec::new();
    for (first, generation) in together {
        written.push([vec![first], collect_tokens(generation).await.0].concat());
    }
    for (question, written) in questions.iter().zip(written) {
        for how in ["read whole", "kept from before"] {
            assert_eq!(collect_tokens(generate(&alone, question)).await.0, written, "{question}, {how}");
        }
    }
}

#[tokio::test]
#[ignore = "needs published models"]
async fn a_completion_is_bit_identical_when_inspections_preempt_it() {
    let (model, running) = (load(), RunningGenerations::default());
    let request = || GenerateRequest {
        prompt: chat("Why do ball bearings wear out?"),
        max_tokens: Some(24),
        logprobs: Some(5),
        ..GenerateRequest::default()
    };
    // Parts arrive more often than a step ends, so that steps are stopped in different layers.
    let parts = async {
        for gap_ms in (1..8).cycle() {
            tokio::time::sleep(Duration::from_millis(gap_ms)).await;
            drop(running.line().reserve(1));
        }
    };
    let preempted = tokio::select! {
        (tokens, _) = collect_tokens(model.generate_counted(request(), running.clone()).unwrap()) => tokens,
        () = parts => unreachable!(),
    };
    assert_eq!(preempted, collect_tokens(self::model().generate(request()).unwrap()).await.0);
}

#[tokio::test]
#[ignore = "needs published models"]
async fn the_next_turn_of_a_conversation_reuses_the_kv_cache() {
    let model = model();
    let first = "How warm may the gearbox of the third press become before somebody has to look at it?";
    let (tokens, finished) = collect_tokens(generate(model, chat(first), 12)).await;
    let text: String = tokens.iter().map(|token| token.text.as_str()).collect();
    let messages = vec![
        ChatMessage::new("user", first),
        ChatMessage::new("assistant", text + &finished.text),
        ChatMessage::new("user", "And the motor?"),
    ];
    let (_, second) = collect_tokens(generate(
        model,
        Prompt::Chat { messages, tools: None, template_options: TemplateOptions::new() },
        4,
    ))
    .await;
    let known = finished.usage.prompt_tokens;
    assert!(second.usage.cached_tokens >= known, "{:?} after {:?}", second.usage, finished.usage);
}

#[tokio::test]
#[ignore = "needs published models"]
async fn a_rejected_prompt_is_reported_to_the_caller() {
    let model = model();
    let long = GenerateRequest { prompt: chat(&"weld ".repeat(3000)), ..GenerateRequest::default() };
    let fault = model.generate(long).unwrap().finish().await.unwrap_err();
    assert!(fault.message.contains("the model's context ends at 2048"), "{fault}");
    let robot = Prompt::Chat {
        messages: vec![ChatMessage::new("robot", "x")],
        tools: None,
        template_options: TemplateOptions::new(),
    };
    let fault = model.generate(GenerateRequest { prompt: robot, ..GenerateRequest::default() }).unwrap_err();
    assert!(fault.message.contains("\"robot\" is not a message role"), "{fault}");
}
