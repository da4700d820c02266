use serde_json::{Value, json};

use crate::text::testing::{TestModel, bert};

/// A bare encoder whose vector of a token is its id and 1. "pump" is `[CLS]` 2, 4, `[SEP]` 3.
fn encoder() -> TestModel {
    let model = TestModel::new("last_hidden_state", &[-1, -1, 2], |id, _| vec![id as f32, 1.0]);
    model.json("config.json", &json!({"architectures": ["BertModel"]}));
    model
}

fn with_modules(after_pooling: &[&str], pooling: &Value) -> TestModel {
    let model = encoder();
    let module = |(at, name): (usize, &&str)| {
        let path = if at == 0 { String::new() } else { format!("{at}_{name}") };
        json!({"path": path, "type": format!("sentence_transformers.models.{name}")})
    };
    let modules = ["Transformer", "Pooling"].iter().chain(after_pooling).enumerate().map(module);
    model.json("modules.json", &modules.collect());
    model.json("1_Pooling/config.json", pooling);
    model
}

/// A layer of two inputs and one output: `x - 2y + 0.5`.
fn put_dense(model: &TestModel, directory: &str, activation: &str) {
    let config =
        json!({"in_features": 2, "out_features": 1, "bias": true, "activation_function": activation});
    model.json(&format!("{directory}/config.json"), &config);
    let header = json!({
        "linear.weight": {"dtype": "F32", "shape": [1, 2], "data_offsets": [0, 8]},
        "linear.bias": {"dtype": "F32", "shape": [1], "data_offsets": [8, 12]},
    })
    .to_string();
    let numbers = [1.0_f32, -2.0, 0.5].map(f32::to_le_bytes).concat();
    let file = [&(header.len() as u64).to_le_bytes(), header.as_bytes(), &numbers].concat();
    model.put(&format!("{directory}/model.safetensors"), file);
}

#[test]
fn the_length_is_found_as_sentence_transformers_finds_it() {
    let model = encoder();
    let length = || model.setting("embed.max_tokens");
    assert_eq!(length(), "5 from tokenizer.json");
    model.json(
        "config.json",
        &json!({"architectures": ["RobertaModel"], "model_type": "roberta", "max_position_embeddings": 514}),
    );
    model.put("tokenizer_config.json", r#"{"model_max_length": 1000000000000000019884624838656}"#);
    assert_eq!(length(), "512 from config.json");
    model.json("tokenizer_config.json", &json!({"model_max_length": 384}));
    assert_eq!(length(), "384 from tokenizer_config.json");
    model.json("sentence_bert_config.json", &json!({"max_seq_length": 400}));
    assert_eq!(length(), "400 from sentence_bert_config.json");
    model.put("model.toml", "[embed]\nmax_tokens = 9");
    assert_eq!(length(), "9 from model.toml");
}

#[test]
fn modules_run_in_their_order() {
    let mean = json!({"pooling_mode": "mean"});
    assert_eq!(with_modules(&[], &mean).embed(&["pump"], None).unwrap(), [3.0, 1.0]);
    let both = json!({"pooling_mode_max_tokens": true, "pooling_mode_cls_token": true});
    assert_eq!(with_modules(&[], &both).embed(&["pump"], None).unwrap(), [2.0, 1.0, 4.0, 1.0]);
    let listed = json!({"pooling_mode": ["max", "cls"]});
    assert_eq!(with_modules(&[], &listed).embed(&["pump"], None).unwrap(), [4.0, 1.0, 2.0, 1.0]);

    let mut model = with_modules(&["Dense"], &mean);
    assert!(model.load().unwrap_err().contains("there is no file 2_Dense/config.json"));
    put_dense(&model, "2_Dense", "torch.nn.modules.activation.Tanh");
    assert_eq!(model.embed(&["pump"], None).unwrap(), [1.5_f32.tanh()]);
    model.put("model.toml", "[embed]\nsteps = []");
    assert_eq!(model.embed(&["pump"], None).unwrap(), [3.0, 1.0]);

    let mut model = with_modules(&["Normalize", "Dense"], &mean);
    put_dense(&model, "3_Dense", "torch.nn.modules.linear.Identity");
    assert!((model.embed(&["pump"], None).unwrap()[0] - (0.1_f32.sqrt() + 0.5)).abs() < 1e-6);
    assert_eq!(with_modules(&["Normalize"], &mean).setting("embed.normalize"), "true from modules.json");
    assert_eq!(encoder().setting("embed.normalize"), "true from default");
}

#[test]
fn what_is_not_supported_is_rejected_by_name() {
    let rejection = |model: TestModel| model.load().unwrap_err();
    assert!(
        rejection(with_modules(&["LayerNorm"], &json!({})))
            .contains("LayerNorm as module 2 is not supported")
    );
    assert!(rejection(with_modules(&[], &json!({"pooling_mode": "median"}))).contains("median"));
    let unknown_switch = with_modules(&[], &json!({"pooling_mode_median_tokens": true}));
    assert!(rejection(unknown_switch).contains("pooling_mode_median_tokens is not supported"));
    let model = with_modules(&["Dense"], &json!({}));
    put_dense(&model, "2_Dense", "torch.nn.modules.activation.Mish");
    assert!(rejection(model).contains("Mish is not supported"));
    let model = encoder();
    model.remove("tokenizer.json");
    model.put("vocab.txt", "[PAD]\n");
    assert!(rejection(model).contains("vocab.txt alone is not supported"));

    let model = TestModel::new("logits", &[-1, -1, 9], |_, _| vec![0.0; 9]);
    model.json("config.json", &json!({"architectures": ["BertForMaskedLM"]}));
    assert!(model.load().unwrap().list().is_empty());
    model.put("model.toml", "[embed]");
    assert!(model.load().unwrap_err().contains("not embeddings"));
    model.put("model.toml", "[embed]\noutput = \"logits\"");
    model.load().unwrap();
}

#[test]
fn prompts_are_chosen_by_name() {
    let mut model = with_modules(&[], &json!({"pooling_mode": "mean"}));
    assert_eq!(model.embed(&["pump"], Some("query")).unwrap(), [3.0, 1.0]);
    let library = json!({"prompts": {"query": "query ", "passage": "leak "}, "default_prompt_name": "query"});
    model.json("config_sentence_transformers.json", &library);
    assert_eq!(model.embed(&["pump"], None).unwrap(), [4.25, 1.0]);
    assert_eq!(model.embed(&["pump"], Some("document")).unwrap(), [3.5, 1.0]);
    assert!(
        model.embed(&["pump"], Some("code")).unwrap_err().contains("the model has document, passage, query")
    );
    model.json("1_Pooling/config.json", &json!({"include_prompt": false}));
    assert_eq!(model.embed(&["pump"], None).unwrap(), [3.5, 1.0], "pump and [SEP]");
    model.put("model.toml", "[embed]\nprefix = \"pump \"");
    assert_eq!(model.embed(&["pump"], Some("query")).unwrap(), [3.25, 1.0]);
}

#[test]
fn case_and_truncation_follow_the_files() {
    let mut model = with_modules(&[], &json!({"pooling_mode": "max"}));
    model.json("sentence_bert_config.json", &json!({"max_seq_length": 3, "do_lower_case": true}));
    assert_eq!(model.embed(&["PUMP LEAK"], None).unwrap(), [4.0, 1.0]);
    model.json("tokenizer_config.json", &json!({"truncation_side": "left"}));
    assert_eq!(model.embed(&["PUMP LEAK"], None).unwrap(), [5.0, 1.0]);
}

#[test]
fn an_empty_text_does_not_fail_its_batch() {
    let mut model = with_modules(&[], &json!({}));
    assert_eq!(model.embed(&["", "pump"], None).unwrap(), [2.5, 1.0, 3.0, 1.0]);
    let mut plain = bert();
    plain["post_processor"] = Value::Null;
    model.json("tokenizer.json", &plain);
    assert_eq!(model.embed(&["", "pump"], None).unwrap(), [0.0, 0.0, 4.0, 1.0]);
}

#[test]
fn a_dynamically_quantized_model_runs_texts_one_by_one() {
    let mut model = encoder();
    model.embed(&["pump", "leak"], None).unwrap();
    model.graph.is_dynamically_quantized = true;
    model.embed(&["pump", "leak"], None).unwrap();
    assert_eq!(model.batches, [2, 1, 1]);
}

#[test]
fn batches_are_smaller_while_a_line_runs_and_give_the_same_vectors() {
    let (mut model, texts) = (encoder(), ["pump leak"; 30]);
    let usual = model.embed(&texts, None).unwrap();
    model.is_beside_line = true;
    assert_eq!(model.embed(&texts, None).unwrap(), usual);
    assert_eq!(model.batches, [30, 24, 6]);
}

#[test]
fn one_file_of_the_library_is_enough_to_imply_the_task() {
    for (file, content) in [
        ("1_Pooling/config.json", json!({"pooling_mode_cls_token": true})),
        ("sentence_bert_config.json", json!({"max_seq_length": 8})),
        ("config.json", json!({"model_type": "bert"})),
    ] {
        let model = encoder();
        model.remove("config.json");
        assert!(model.load().unwrap().list().is_empty());
        model.json(file, &content);
        assert_eq!(model.load().unwrap().info()[0].kind, "text embeddings", "{file}");
    }
}
