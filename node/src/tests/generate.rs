//! Text generation on the real ONNX Runtime, with a small model of one layer in both forms that exporters write.

use std::fs;

use lineside_node_generation::{
    FinishReason, GenerateRequest, Generation, Generator, GeneratorConfig, Prompt,
};
use lineside_wire::Sampling;
use tempfile::TempDir;

use super::test_tokenizer::bytes_file;
use super::{
    graph::{FLOAT, INT64, Type, message, number, text, value},
    onnx::library,
};

const WIDTH: usize = 16;
const VOCABULARY: usize = 257;
const CONTEXT: usize = 300;

/// ONNX's number of the element type INT32.
const INT32: u64 = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attention {
    GroupQuery,
    Plain,
}

fn node(operator: &str, takes: &[&str], gives: &[&str], attributes: &[(&str, u64)]) -> Vec<u8> {
    let mut node: Vec<u8> = takes.iter().flat_map(|name| text(1, name)).collect();
    node.extend(gives.iter().flat_map(|name| text(2, name)));
    node.extend(text(4, operator));
    // AttributeProto: name, i, type INT.
    let attribute =
        |(name, value): &(&str, u64)| message(5, &[text(1, name), number(3, *value), number(20, 2)].concat());
    node.extend(attributes.iter().flat_map(attribute));
    match operator {
        "GroupQueryAttention" => node.extend(text(7, "com.microsoft")),
        // AttributeProto: name, ints, type INTS. The last two of four dimensions are swapped.
        "Transpose" => {
            let dims = [0, 1, 3, 2].map(|dim| number(8, dim)).concat();
            node.extend(message(5, &[text(1, "perm"), dims, number(20, 7)].concat()));
        }
        _ => {}
    }
    message(1, &node)
}

fn tensor(name: &str, element: u64, dims: &[usize], raw: &[u8]) -> Vec<u8> {
    let dims: Vec<u8> = dims.iter().flat_map(|dim| number(1, *dim as u64)).collect();
    message(5, &[dims, number(2, element), text(8, name), message(9, raw)].concat())
}

/// Deterministic pseudo-random weights.
fn weights(name: &str, dims: &[usize], scale: f32) -> Vec<u8> {
    let mut state = name.bytes().fold(7_u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
    let count = dims.iter().product::<usize>();
    let raw = (0..count).flat_map(|_| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        ((f32::from(u16::try_from(state >> 16).unwrap()) / 32_768.0 - 1.0) * scale).to_le_bytes()
    });
    tensor(name, FLOAT, dims, &raw.collect::<Vec<_>>())
}

fn ints(name: &str, values: &[i64]) -> Vec<u8> {
    let raw: Vec<u8> = values.iter().flat_map(|value| value.to_le_bytes()).collect();
    tensor(name, INT64, &[values.len()], &raw)
}

/// A language model of one layer: both forms compute the same.
fn model(attention: Attention) -> Vec<u8> {
    let cache = Type::Dims(FLOAT, &[-1, 1, -1, WIDTH as i64]);
    let ids = Type::Dims(INT64, &[-1, -1]);
    let mut graph = vec![
        text(2, "g"),
        weights("embed", &[VOCABULARY, WIDTH], 1.0),
        weights("places", &[CONTEXT, WIDTH], 0.5),
        weights("wq", &[WIDTH, WIDTH], 0.6),
        weights("wk", &[WIDTH, WIDTH], 0.6),
        weights("wv", &[WIDTH, WIDTH], 1.0),
        weights("head", &[WIDTH, VOCABULARY], 1.0),
        ints("axis1", &[1]),
        node("Gather", &["embed", "input_ids"], &["e"], &[]),
        node("Gather", &["places", "position_ids"], &["p"], &[]),
        node("Add", &["e", "p"], &["x"], &[]),
        node("MatMul", &["x", "wq"], &["q"], &[]),
        node("MatMul", &["x", "wk"], &["k"], &[]),
        node("MatMul", &["x", "wv"], &["v"], &[]),
    ];
    let (past, present) =
        (["past_key_values.0.key", "past_key_values.0.value"], ["present.0.key", "present.0.value"]);
    match attention {
        Attention::GroupQuery => graph.extend([
            ints("one", &[1]),
            tensor("second", INT64, &[], &1_i64.to_le_bytes()),
            node("ReduceSum", &["attention_mask", "axis1"], &["sums"], &[("keepdims", 0)]),
            node("Sub", &["sums", "one"], &["lasts"], &[]),
            node("Cast", &["lasts"], &["seqlens"], &[("to", INT32)]),
            node("Shape", &["attention_mask"], &["shape"], &[]),
            node("Gather", &["shape", "second"], &["length"], &[]),
            node("Cast", &["length"], &["total"], &[("to", INT32)]),
            node(
                "GroupQueryAttention",
                &["q", "k", "v", past[0], past[1], "seqlens", "total"],
                &["a", present[0], present[1]],
                &[("num_heads", 1), ("kv_num_heads", 1)],
            ),
        ]),
        Attention::Plain => graph.extend([
            tensor("first", INT64, &[], &0_i64.to_le_bytes()),
            tensor("step", INT64, &[], &1_i64.to_le_bytes()),
            tensor("scale", FLOAT, &[], &0.25_f32.to_le_bytes()),
            tensor("open", FLOAT, &[], &0_f32.to_le_bytes()),
            tensor("shut", FLOAT, &[], &(-1e9_f32).to_le_bytes()),
            ints("axis2", &[2]),
            node("Unsqueeze", &["k", "axis1"], &["k1"], &[]),
            node("Unsqueeze", &["v", "axis1"], &["v1"], &[]),
            node("Unsqueeze", &["q", "axis1"], &["q1"], &[]),
            node("Concat", &[past[0], "k1"], &[present[0]], &[("axis", 2)]),
            node("Concat", &[past[1], "v1"], &[present[1]], &[("axis", 2)]),
            // The causal mask: each position attends to itself and earlier ones.
            node("Shape", &["attention_mask"], &["shape"], &[]),
            node("Gather", &["shape", "step"], &["total"], &[]),
            node("Range", &["first", "total", "step"], &["all"], &[]),
            node("Unsqueeze", &["position_ids", "axis2"], &["own"], &[]),
            node("LessOrEqual", &["all", "own"], &["seen"], &[]),
            node("Where", &["seen", "open", "shut"], &["mask"], &[]),
            node("Unsqueeze", &["mask", "axis1"], &["mask1"], &[]),
            node("Transpose", &[present[0]], &["turned"], &[]),
            node("MatMul", &["q1", "turned"], &["scores"], &[]),
            node("Mul", &["scores", "scale"], &["scaled"], &[]),
            node("Add", &["scaled", "mask1"], &["masked"], &[]),
            node("Softmax", &["masked"], &["shares"], &[]),
            node("MatMul", &["shares", present[1]], &["a1"], &[]),
            node("Squeeze", &["a1", "axis1"], &["a"], &[]),
        ]),
    }
    graph.extend([
        node("Add", &["x", "a"], &["y"], &[]),
        node("MatMul", &["y", "head"], &["logits"], &[]),
        message(11, &value("input_ids", &ids)),
        message(11, &value("attention_mask", &ids)),
        message(11, &value("position_ids", &ids)),
        message(12, &value("logits", &Type::Dims(FLOAT, &[-1, -1, VOCABULARY as i64]))),
    ]);
    graph.extend(past.map(|name| message(11, &value(name, &cache))));
    graph.extend(present.map(|name| message(12, &value(name, &cache))));
    let opset = |domain: &str, version| message(8, &[text(1, domain), number(2, version)].concat());
    [number(1, 8), message(7, &graph.concat()), opset("", 17), opset("com.microsoft", 1)].concat()
}

struct Folder {
    _home: TempDir,
    generator: Generator,
}

/// Creates and loads a model folder in the Hugging Face layout.
fn folder(attention: Attention) -> Folder {
    with_cache(attention, 8 * CONTEXT)
}

/// Like [`folder`], with a KV cache of `tokens` tokens.
fn with_cache(attention: Attention, tokens: usize) -> Folder {
    let home = tempfile::tempdir().unwrap();
    let put = |name: &str, bytes: &[u8]| fs::write(home.path().join(name), bytes).unwrap();
    let config =
        r#"{"architectures": ["ToyForCausalLM"], "max_position_embeddings": 300, "eos_token_id": 256}"#;
    put("config.json", config.as_bytes());
    put("tokenizer.json", &bytes_file());
    put("model.onnx", &model(attention));
    let cache_bytes_max = tokens * 2 * WIDTH * size_of::<f32>();
    let config = GeneratorConfig {
        threads: 1.try_into().unwrap(),
        cache_bytes_max,
        ..GeneratorConfig::new(library())
    };
    let generator = Generator::open(home.path(), &config).unwrap_or_else(|error| panic!("{error}"));
    Folder { _home: home, generator }
}

impl Folder {
    fn generate(&self, prompt: &str, max_tokens: usize, seed: u64) -> Generation {
        let sampling = Sampling { temperature: Some(0.7), seed: Some(seed), ..Sampling::default() };
        let prompt = Prompt::Text(prompt.to_owned());
        let request =
            GenerateRequest { prompt, max_tokens: Some(max_tokens), sampling, ..GenerateRequest::default() };
        self.generator.generate(request).unwrap()
    }
}

async fn tokens(mut generation: Generation) -> Vec<u32> {
    let mut tokens = Vec::new();
    while let Some(token) = generation.next().await {
        tokens.push(token.token);
    }
    let finished = generation.finish().await.unwrap();
    assert!(finished.reason == FinishReason::Stop || finished.usage.completion_tokens == tokens.len());
    tokens
}

/// Prompts of various lengths, with shared prefixes.
fn prompts() -> Vec<String> {
    let text =
        "The bearing of press seven has run warm since the night shift, and nobody knows why. ".repeat(3);
    [1, 150, 7, 40, 200, 41, 2, 90, 151, 33, 180, 12].map(|length| text[..length].to_owned()).to_vec()
}

#[tokio::test]
async fn every_text_is_the_one_its_caller_would_get_alone() {
    // The smaller cache has eight rows of 100 tokens, or three for the longest texts.
    let caches = |attention| [(attention, 8 * CONTEXT), (attention, 800)];
    for (attention, cache) in [Attention::GroupQuery, Attention::Plain].into_iter().flat_map(caches) {
        let alone = folder(attention);
        let together = with_cache(attention, cache);
        let responses: Vec<_> =
            (0..).zip(prompts()).map(|(seed, prompt)| together.generate(&prompt, 60, seed)).collect();
        for ((seed, prompt), response) in (0..).zip(prompts()).zip(responses) {
            let expected = tokens(alone.generate(&prompt, 60, seed)).await;
            assert_eq!(tokens(response).await, expected, "{attention:?} {cache} {prompt:?}");
        }
    }
}

#[tokio::test]
async fn texts_that_outgrow_their_share_of_the_cache_are_those_of_a_run_alone() {
    for attention in [Attention::GroupQuery, Attention::Plain] {
        // Eight shares of 50 tokens, and no room for two whole texts.
        let (alone, together) = (folder(attention), with_cache(attention, 400));
        let responses: Vec<_> = (0..8).map(|seed| together.generate("The bearing", 250, seed)).collect();
        let mut outgrown = 0;
        for (seed, response) in (0..).zip(responses) {
            let expected = tokens(alone.generate("The bearing", 250, seed)).await;
            outgrown += usize::from(expected.len() > 50);
            assert_eq!(tokens(response).await, expected, "{attention:?} {seed}");
        }
        assert!(outgrown > 2, "{outgrown}");
    }
}

#[test]
fn a_cache_that_is_too_small_for_the_context_says_what_it_holds() {
    let small = with_cache(Attention::GroupQuery, 200);
    let info = small.generator.info();
    assert_eq!((info.context, info.slots), (200, 8));
    assert!(info.diagnostics[0].contains("300 tokens is cut to the 200"), "{info:?}");
    assert!(info.diagnostics[1].contains("holds 8 generations of 25 tokens"), "{info:?}");
}

#[tokio::test]
async fn both_kinds_of_attention_write_the_same() {
    let [shared, plain] = [Attention::GroupQuery, Attention::Plain].map(folder);
    assert!(plain.generator.info().diagnostics[0].contains("GroupQueryAttention"));
    assert!(shared.generator.info().diagnostics.is_empty());
    let mut kinds = std::collections::BTreeSet::new();
    for (seed, prompt) in (0..).zip(prompts()) {
        let written = tokens(shared.generate(&prompt, 60, seed)).await;
        assert_eq!(written, tokens(plain.generate(&prompt, 60, seed)).await, "{prompt:?}");
        kinds.extend(written);
    }
    assert!(kinds.len() > 20, "the model writes more than a few letters: {kinds:?}");
}
