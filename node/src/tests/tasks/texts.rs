//! Texts in, vectors out.

use std::{
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use lineside_disk::text;
use lineside_node_repository::{
    Signature,
    settings::{Folder, Source},
};
use lineside_node_runtime::backend::{RunError, Session, Stopper};
use lineside_node_tasks::{TaskContext, TaskError, Tasks, schema};
use lineside_wire::{Datatype, Fault, FaultCode, Parameter, Task, Tensor, TensorSpec, bytes_tensor};
use serde_json::json;
use tempfile::TempDir;

use super::{lamp, png, prediction, put, reason, refused, start_node};
use crate::tests::{
    graph::{FLOAT, INT64, Network, Type, look_up},
    onnx::{models, samples},
    test_node::Request,
    workshop::NoopStopper,
};

/// A tokenizer of whole words, as the library writes it.
fn words(words: &[&str]) -> Vec<u8> {
    let vocabulary: serde_json::Map<_, _> =
        words.iter().enumerate().map(|(at, word)| ((*word).to_owned(), json!(at))).collect();
    let document = json!({
        "version": "1.0", "truncation": null, "padding": null, "added_tokens": [], "normalizer": null,
        "pre_tokenizer": {"type": "Whitespace"}, "post_processor": null, "decoder": null,
        "model": {"type": "WordLevel", "vocab": vocabulary, "unk_token": "[UNK]"},
    });
    serde_json::to_vec(&document).unwrap()
}

/// A model of five words and two dimensions.
fn lexicon(settings: &str, masked: bool) -> TempDir {
    let home = tempfile::tempdir().unwrap();
    let table = [0.0, 0.0, 1.0, 1.0, 3.0, 4.0, 6.0, 8.0, 0.0, -2.0];
    put(&home, "lexicon/1/model.onnx", &look_up(&table, 2, masked));
    put(&home, "lexicon/model.toml", settings.as_bytes());
    put(&home, "lexicon/tokenizer.json", &words(&["[PAD]", "[UNK]", "weld", "seam", "pore"]));
    home
}

#[tokio::test]
async fn texts_become_vectors() {
    for masked in [true, false] {
        let home = lexicon("[embed]\nnormalize = false\n", masked);
        let fixture = start_node(home.path()).await;
        assert_eq!(fixture.state("lexicon", 1).tasks, [Task::Embed]);
        let texts = ["weld", "weld seam pore", "glue", "pore pore"];
        let response = fixture.send(Request::of("lexicon").texts(&texts)).await.unwrap();
        assert_eq!(response.outputs[Task::EMBEDDING].shape.dims(), [4, 2]);
        let expected = [3.0, 4.0, 3.0, 10.0 / 3.0, 1.0, 1.0, 0.0, -2.0];
        assert_eq!(response.floats(Task::EMBEDDING), expected);
        let counts: Vec<u32> = bytemuck::pod_collect_to_vec(&response.outputs[Task::TOKEN_COUNT].bytes);
        assert_eq!(counts, [1, 3, 1, 2]);
        // Without a mask only texts of one length run together.
        let done = &fixture.statistics(None).await.unwrap()[0];
        assert_eq!((done.inference_count, done.execution_count), (4, if masked { 1 } else { 3 }));
        assert_eq!((done.success.count, done.compute_infer.count), (1, 1));
    }
}

#[tokio::test]
async fn what_lies_beside_a_model_of_sentence_transformers_is_followed() {
    let home = lexicon("[embed]\nnormalize = false\n", true);
    put(&home, "lexicon/1/1_Pooling/config.json", br#"{"pooling_mode_lasttoken": true}"#);
    put(&home, "lexicon/1/sentence_bert_config.json", br#"{"max_seq_length": 2}"#);
    let other = ["[PAD]", "[UNK]", "weld", "seam", "pore", "glue", "saw"];
    put(&home, "mixed.onnx", &fs::read(home.path().join("lexicon/1/model.onnx")).unwrap());
    put(&home, "mixed.toml", b"[embed]\n");
    put(&home, "tokenizer.json", &words(&other));
    let fixture = start_node(home.path()).await;
    let response = fixture.send(Request::of("lexicon").texts(&["weld seam pore"])).await.unwrap();
    assert_eq!(response.floats(Task::EMBEDDING), [6.0, 8.0], "the last of two tokens");
    let message = reason(&fixture, "mixed");
    assert!(message.starts_with("mixed.toml line 1, embed.tokenizer: has 7 tokens"), "{message}");
    assert!(message.contains("another model's"), "{message}");

    // A tokenizer that is too small still works, and may have been trimmed on purpose.
    put(&home, "tokenizer.json", &words(&["[PAD]", "[UNK]"]));
    fixture.load("mixed").await.unwrap();
    let warnings = fixture.state("mixed", 1).engine.unwrap().warnings;
    assert!(
        warnings.iter().any(|warning| warning.contains("has 2 tokens, and the model knows")),
        "{warnings:?}"
    );
}

#[tokio::test]
async fn texts_whose_vectors_depend_on_their_neighbours_run_one_by_one() {
    let home = tempfile::tempdir().unwrap();
    // Like a quantised model, this one depends on the largest value in the batch.
    let rows = Network {
        nodes: &[
            ("Gather", "", &["table", "input_ids"], &["each"]),
            ("ReduceMax", "", &["each"], &["largest"]),
            ("Add", "", &["each", "largest"], &["last_hidden_state"]),
        ],
        weights: &[("table", &[3, 2], &[0.0, 0.0, 1.0, 2.0, 3.0, 4.0])],
        inputs: &[
            ("input_ids", Type::Dims(INT64, &[-1, -1])),
            ("attention_mask", Type::Dims(INT64, &[-1, -1])),
        ],
        outputs: &[("last_hidden_state", Type::Dims(FLOAT, &[-1, -1, -1]))],
        ..Network::default()
    };
    put(&home, "small.onnx", &rows.to_bytes());
    put(&home, "small.toml", b"[embed]\n");
    put(&home, "tokenizer.json", &words(&["[PAD]", "[UNK]", "two"]));
    let fixture = start_node(home.path()).await;
    let warnings = fixture.state("small", 1).engine.unwrap().warnings;
    assert!(warnings.iter().any(|warning| warning.starts_with("texts run one by one")), "{warnings:?}");
    let vector = async |texts: &[&str]| {
        let response = fixture.send(Request::of("small").texts(texts)).await.unwrap();
        response.floats(Task::EMBEDDING)[..2].to_vec()
    };
    assert_eq!(vector(&["weld", "two", "seam"]).await, vector(&["weld"]).await);
}

#[tokio::test]
async fn labels_and_tokenizers_mean_the_same_however_they_were_saved() {
    let home = lamp("");
    let lexicon = lexicon("[embed]\n", true);
    let lamp = home.path().join("lamp/1/model.onnx");
    let model = lexicon.path().join("lexicon/1/model.onnx");
    let tokenizer = String::from_utf8(words(&["[PAD]", "[UNK]", "weld", "gr\u{fc}n", "pore"])).unwrap();
    let labels = text::variants("rot\ngr\u{fc}n\nblau\n").into_iter().zip(text::variants(&tokenizer));
    let labels: Vec<_> = labels.enumerate().collect();
    for (at, ((_, labels), (_, tokenizer))) in &labels {
        put(&home, &format!("lamp{at}/1/model.onnx"), &fs::read(&lamp).unwrap());
        put(&home, &format!("lamp{at}/model.toml"), b"[predict]\nlabels_file = \"labels.txt\"\n");
        put(&home, &format!("lamp{at}/labels.txt"), labels);
        put(&home, &format!("words{at}/1/model.onnx"), &fs::read(&model).unwrap());
        put(&home, &format!("words{at}/model.toml"), b"[embed]\n");
        put(&home, &format!("words{at}/tokenizer.json"), tokenizer);
    }
    put(&home, "lamp/model.toml", b"[predict]\nlabels_file = \"labels.txt\"\n");
    put(&home, "lamp/labels.txt", b"rot\ngr\xfcn\nblau\n");
    let fixture = start_node(home.path()).await;
    for (at, ((variant, _), _)) in &labels {
        let green = Request::of(&format!("lamp{at}")).image(&png(8, 8, [0, 255, 0]));
        let green = fixture.send(green).await.unwrap_or_else(|fault| panic!("{variant}: {fault}"));
        assert_eq!(prediction(&green)["labels"][0]["label"], "gr\u{fc}n", "{variant}");
        let word = fixture.send(Request::of(&format!("words{at}")).texts(&["gr\u{fc}n"])).await;
        let word = word.unwrap_or_else(|fault| panic!("{variant}: {fault}"));
        assert_eq!(word.floats(Task::EMBEDDING), [0.6, 0.8], "{variant}");
    }
    let message = reason(&fixture, "lamp");
    assert!(
        message.starts_with("lamp/model.toml line 2, predict.labels_file: labels.txt is not UTF-8: line 2"),
        "{message}"
    );
}

#[tokio::test]
async fn vectors_are_as_the_settings_and_the_request_say() {
    let home = lexicon("[embed]\npooling = \"max\"\nmax_tokens = 2\nprefix = \"weld \"\n", true);
    let fixture = start_node(home.path()).await;
    let embed = |texts: &[&str]| Request::of("lexicon").texts(texts);
    // Of "weld seam pore pore", two tokens are left.
    let response = fixture.send(embed(&["seam pore pore"])).await.unwrap();
    assert_eq!(response.floats(Task::EMBEDDING), [0.6, 0.8]);
    let cut = embed(&["pore"]).parameter("dimensions", Parameter::Unsigned(1)).output(Task::EMBEDDING);
    let cut = fixture.send(cut).await.unwrap();
    assert_eq!((cut.floats(Task::EMBEDDING), cut.outputs.len()), (vec![1.0], 1));
    let long = embed(&["pore"]).parameter("dimensions", Parameter::Integer(3));
    let fault = fixture.send(long).await.unwrap_err();
    assert_eq!(fault.code, FaultCode::InvalidParams);
    assert!(fault.message.contains("3 dimensions were requested, but the model has 2"), "{fault}");

    let ids = [[3_u32, 4].map(u32::to_le_bytes).concat(), 2_u32.to_le_bytes().to_vec()];
    let tokens = |ids: &[Vec<u8>]| {
        let bytes = bytes_tensor(ids.iter().map(Vec::as_slice)).unwrap();
        let request = Request::of("lexicon").task(Task::Embed);
        request.input(Task::TOKENS, Datatype::Bytes, &[ids.len() as u64], bytes)
    };
    let response = fixture.send(tokens(&ids)).await.unwrap();
    assert_eq!(response.floats(Task::EMBEDDING), [0.6, 0.8, 0.6, 0.8]);
    refused(
        &fixture.send(tokens(&[vec![9, 0, 0, 0]])).await.unwrap_err(),
        "text 0: it holds the token 9, of a vocabulary of 5",
    );
    refused(&fixture.send(tokens(&[vec![9, 0]])).await.unwrap_err(), "not four bytes each");
}

#[tokio::test]
async fn texts_have_limits() {
    let home = lexicon("[embed]\n", true);
    let fixture = start_node(home.path()).await;
    let embed = |texts: &[&str]| fixture.send(Request::of("lexicon").texts(texts));
    assert_eq!(embed(&["weld"; 2048]).await.unwrap().outputs[Task::EMBEDDING].shape.dims(), [2048, 2]);
    let many = embed(&["weld"; 2049]).await.unwrap_err();
    assert_eq!(many.code, FaultCode::LimitExceeded);
    assert!(many.message.contains("at most 2048"), "{many}");
    refused(&embed(&[]).await.unwrap_err(), "there is no text");
    refused(&embed(&["weld", &"weld ".repeat(60_000)]).await.unwrap_err(), "text 1: it has 300000 bytes");
    let broken = bytes_tensor([&b"\xff"[..]]).unwrap();
    let broken = Request::of("lexicon").task(Task::Embed).input(Task::TEXT, Datatype::Bytes, &[1], broken);
    refused(&fixture.send(broken).await.unwrap_err(), "text 0: it is not UTF-8");
    let done = &fixture.statistics(Some("lexicon")).await.unwrap()[0];
    assert_eq!((done.inference_count, done.execution_count), (2048, 64));
    assert_eq!(done.batches.len(), 1);
    assert_eq!(done.batches[0].batch_size, 32);
    assert_eq!(embed(&["weld", ""]).await.unwrap().floats(Task::EMBEDDING), [0.6, 0.8, 0.0, 0.0]);
}

#[tokio::test]
async fn a_decoder_runs_with_positions_and_an_empty_cache() {
    let home = lexicon("", true);
    let ids = || Type::Dims(INT64, &[-1, -1]);
    let decoder = Network {
        nodes: &[("Gather", "", &["table", "position_ids"], &["last_hidden_state"])],
        weights: &[("table", &[32, 2], &[[1.0, 0.0, 0.0, 1.0]; 16].concat())],
        inputs: &[
            ("input_ids", ids()),
            ("attention_mask", ids()),
            ("position_ids", ids()),
            ("past_key_values.0.key", Type::Dims(FLOAT, &[-1, 2, -1, 4])),
        ],
        outputs: &[("last_hidden_state", Type::Dims(FLOAT, &[-1, -1, 2]))],
        ..Network::default()
    };
    put(&home, "lexicon/1/model.onnx", &decoder.to_bytes());
    put(&home, "lexicon/config.json", br#"{"architectures": ["Qwen3ForCausalLM"]}"#);
    let fixture = start_node(home.path()).await;
    let response = fixture.send(Request::of("lexicon").texts(&["weld seam", "weld"])).await.unwrap();
    assert_eq!(response.floats(Task::EMBEDDING), [0.0, 1.0, 1.0, 0.0], "the position of the last token");
}

#[tokio::test]
async fn a_token_classifier_finds_entities_without_settings() {
    let home = lexicon("", true);
    let config =
        json!({"architectures": ["BertForTokenClassification"], "id2label": {"0": "O", "1": "B-PART"}});
    put(&home, "lexicon/config.json", config.to_string().as_bytes());
    let fixture = start_node(home.path()).await;
    let response = fixture.send(Request::of("lexicon").image(b"pore seam")).await.unwrap();
    let entities = prediction(&response)["entities"].clone();
    assert_eq!(
        (&entities[0]["text"], &entities[0]["start"], entities.get(1)),
        (&json!("seam"), &json!(5), None)
    );
    refused(
        &fixture.send(Request::of("lexicon").image(&png(8, 8, [0; 3]))).await.unwrap_err(),
        "an image was sent",
    );
}

#[tokio::test]
async fn the_sample_texts_get_their_vectors() {
    let fixture = start_node(&models().join("repository")).await;
    let sheet = samples("embed.json");
    let rows = sheet["texts"].as_array().unwrap();
    let texts: Vec<&str> = rows.iter().map(|row| row["text"].as_str().unwrap()).collect();
    let response = fixture.send(Request::of("embed").texts(&texts)).await.unwrap();
    let counts: Vec<u32> = bytemuck::pod_collect_to_vec(&response.outputs[Task::TOKEN_COUNT].bytes);
    let vectors = response.floats(Task::EMBEDDING);
    for ((row, count), vector) in rows.iter().zip(counts).zip(vectors.chunks(16)) {
        assert_eq!(row["tokens"], count);
        let expected: Vec<f32> = serde_json::from_value(row["embedding"].clone()).unwrap();
        assert!(expected.iter().zip(vector).all(|(a, b)| (a - b).abs() < 1e-4), "{row} {vector:?}");
    }
}

#[tokio::test]
async fn a_tokenizer_that_is_wrong_keeps_its_model_from_serving() {
    let home = lexicon("[embed]\n", true);
    put(&home, "lexicon/tokenizer.json", b"{\"model\": 7}");
    let fixture = start_node(home.path()).await;
    assert!(reason(&fixture, "lexicon").starts_with("lexicon/model.toml line 1, embed.tokenizer: "));
    fs::remove_file(home.path().join("lexicon/tokenizer.json")).unwrap();
    fixture.load("lexicon").await.unwrap_err();
    assert!(reason(&fixture, "lexicon").contains("there is no file tokenizer.json"));
    // The version's own tokenizer takes precedence.
    put(&home, "lexicon/1/tokenizer.json", &words(&["[UNK]", "seam"]));
    fixture.load("lexicon").await.unwrap();
    let response = fixture.send(Request::of("lexicon").texts(&["seam"])).await.unwrap();
    let half = 0.5_f32.sqrt();
    assert!(response.floats(Task::EMBEDDING).iter().all(|value| (value - half).abs() < 1e-6));
}

/// A session of a text model that counts its runs.
struct Counting {
    signature: Signature,
    runs: Arc<AtomicUsize>,
}

impl Session for Counting {
    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn stopper(&self) -> Arc<dyn Stopper> {
        Arc::new(NoopStopper)
    }

    fn run(&mut self, inputs: &[Tensor], _wanted: &[usize]) -> Result<Vec<Tensor>, RunError> {
        self.runs.fetch_add(1, Ordering::Relaxed);
        let dims = inputs[0].shape.dims();
        let shape = vec![dims[0], dims[1], 1];
        let bytes = 1.0_f32.to_le_bytes().repeat((dims[0] * dims[1]) as usize);
        Ok(vec![Tensor::new("y", Datatype::Fp32, shape, bytes.into())?])
    }
}

#[test]
fn a_call_of_many_runs_ends_between_two_of_them_when_nobody_waits() {
    let home = lexicon("[embed]\n", true);
    let spec =
        |name: &str, datatype, rank| TensorSpec { name: name.to_owned(), datatype, shape: vec![-1; rank] };
    let signature = Signature {
        inputs: vec![spec("input_ids", Datatype::Int64, 2), spec("attention_mask", Datatype::Int64, 2)],
        outputs: vec![spec("y", Datatype::Fp32, 3)],
    };
    let (_, settings) = Source::read(home.path(), Path::new("lexicon/model.toml"), schema()).unwrap();
    let model = fs::canonicalize(home.path()).unwrap().join("lexicon/1/model.onnx");
    let folder = Folder::new(home.path(), &model, Path::new("lexicon/model.toml")).unwrap();
    let tasks = Tasks::new(&settings, &signature, &folder, &Default::default()).unwrap();
    let params = Request::of("lexicon").task(Task::Embed).outbound().params;
    let texts = bytes_tensor(std::iter::repeat_n(&b"weld"[..], 320)).unwrap();
    let texts = Tensor::new(Task::TEXT, Datatype::Bytes, vec![320], texts.into()).unwrap();
    let request = tasks.fit(&"lexicon".parse().unwrap(), &signature, &params, vec![texts]).unwrap();

    let runs = Arc::new(AtomicUsize::new(0));
    let mut session = Counting { signature, runs: Arc::clone(&runs) };
    let wanted = || {
        if runs.load(Ordering::Relaxed) < 3 { Ok(()) } else { Err(Fault::new(FaultCode::Cancelled, "gone")) }
    };
    let mut turn = TaskContext::new(&mut session, &wanted);
    assert!(matches!(tasks.run(&request, &mut turn), Err(TaskError::Stopped(_))));
    assert_eq!((runs.load(Ordering::Relaxed), turn.into_runs().len()), (3, 3));
    let mut turn = TaskContext::new(&mut session, &|| Ok(()));
    assert_eq!(tasks.run(&request, &mut turn).unwrap()[0].shape.dims(), [320, 1]);
    assert_eq!(turn.into_runs().iter().map(|run| run.rows).sum::<u64>(), 320);
}

#[tokio::test]
async fn who_wants_no_text_cut_is_told_which_is_too_long() {
    let home = lexicon("[embed]\nmax_tokens = 2\n", true);
    let fixture = start_node(home.path()).await;
    let embed = |texts: &[&str], truncate| {
        fixture.send(Request::of("lexicon").texts(texts).parameter("truncate", truncate))
    };
    let texts = ["weld seam", "weld seam pore"];
    embed(&texts, Parameter::Bool(true)).await.unwrap();
    embed(&texts[..1], Parameter::Bool(false)).await.unwrap();
    refused(
        &embed(&texts, Parameter::Bool(false)).await.unwrap_err(),
        "text 1: it has more than the 2 tokens",
    );
    refused(&embed(&texts, Parameter::Unsigned(0)).await.unwrap_err(), "true or false");
}

#[tokio::test]
async fn truncation_is_decided_by_the_request_then_the_model_then_the_protocol() {
    let by_default = ("truncate_default", false);
    for (setting, parameters, is_truncated) in [
        ("", &[][..], true),
        ("", &[by_default], false),
        ("truncate = true", &[by_default], true),
        ("truncate = false", &[], false),
        ("truncate = false", &[("truncate", true)], true),
    ] {
        let home = lexicon(&format!("[embed]\nmax_tokens = 2\n{setting}\n"), true);
        let request = Request::of("lexicon").texts(&["weld seam pore"]);
        let request = parameters
            .iter()
            .fold(request, |request, (name, is)| request.parameter(name, Parameter::Bool(*is)));
        let response = start_node(home.path()).await.send(request).await;
        assert_eq!(response.is_ok(), is_truncated, "{setting} {parameters:?}");
    }
}
