//! The listings are shortened from published repositories.

use super::*;
use crate::listing::{Hash, RemoteFile};

const XENOVA: &str = "README.md config.json onnx/model.onnx onnx/model_fp16.onnx onnx/model_q4.onnx \
    onnx/model_quantized.onnx quantize_config.json tokenizer.json tokenizer_config.json vocab.txt";

const GGUF: &str = "LICENSE README.md config.json Qwen3-4B-BF16.gguf Qwen3-4B-IQ2_M.gguf Qwen3-4B-Q4_K_M.gguf \
    Qwen3-4B-Q8_0.gguf Qwen3-4B-UD-Q4_K_XL.gguf qwen3-4b-fp16.gguf mmproj-F16.gguf \
    Q4_0/Qwen3-4B-Q4_0-00001-of-00002.gguf Q4_0/Qwen3-4B-Q4_0-00002-of-00002.gguf";

fn select_for(task: &str, paths: &str, reference: &str) -> Result<Selection, HubError> {
    let file = RemoteFile { bytes: 1, hash: Hash::Blob(String::new()) };
    let files = paths.split(' ').map(|path| (path.to_owned(), file.clone())).collect();
    Selection::new(
        &reference.parse().unwrap(),
        Listing { task: task.to_owned(), files, ..Listing::default() },
    )
}

fn select(paths: &str, variant: &str) -> Result<Selection, HubError> {
    select_for("", paths, &format!("hf.co/owner/name:{variant}"))
}

/// The chosen file, or the error's text.
fn chosen(paths: &str, variant: &str) -> String {
    select(paths, variant).map_or_else(|error| error.to_string(), |selection| selection.file)
}

fn sources(selection: &Selection) -> String {
    selection.companions.values().cloned().collect::<Vec<_>>().join(" ")
}

#[test]
fn default_is_full_precision_with_its_configuration() {
    let selection = select(XENOVA, "latest").unwrap();
    assert_eq!((&*selection.name, &*selection.file), ("name", "onnx/model.onnx"));
    assert_eq!(sources(&selection), "README.md config.json tokenizer.json tokenizer_config.json");
}

#[test]
fn vocabulary_comes_where_there_is_no_tokenizer() {
    let selection = select("config.json model.onnx vocab.txt", "latest").unwrap();
    assert_eq!(sources(&selection), "config.json vocab.txt");
}

#[test]
fn variant_becomes_the_only_graph() {
    for variant in ["quantized", "Q8", "model_quantized", "model_quantized.onnx", "onnx/model_quantized.onnx"]
    {
        let Selection { name, file, target, .. } = select(XENOVA, variant).unwrap();
        assert_eq!([name, file, target], ["name-quantized", "onnx/model_quantized.onnx", "onnx/model.onnx"]);
    }
    assert_eq!(chosen(XENOVA, "fp32"), "onnx/model.onnx");
    assert_eq!(
        chosen(XENOVA, "int4"),
        "the repository has no such variant; it has fp16, fp32, q4, quantized"
    );
}

#[test]
fn language_model_defaults_to_four_bits() {
    assert_eq!(select_for("text-generation", XENOVA, "hf.co/a/b").unwrap().file, "onnx/model_q4.onnx");
    let old =
        "onnx/decoder_model.onnx onnx/decoder_model_merged.onnx onnx/decoder_model_merged_quantized.onnx";
    assert_eq!(chosen(old, "latest"), "onnx/decoder_model_merged.onnx");
}

#[test]
fn sentence_transformers_modules_come_without_other_weights() {
    let paths = "1_Pooling/config.json 2_Dense/config.json 2_Dense/model.safetensors 2_Dense/pytorch_model.bin \
        config.json data_config.json model.safetensors modules.json onnx/config.json onnx/model.onnx \
        onnx/model_qint8_avx512.onnx onnx/tokenizer.json openvino/config.json sentence_bert_config.json";
    assert_eq!(
        sources(&select(paths, "qint8_avx512").unwrap()),
        "1_Pooling/config.json 2_Dense/config.json 2_Dense/model.safetensors config.json modules.json \
         sentence_bert_config.json onnx/tokenizer.json"
    );
}

#[test]
fn gguf_variants_are_named_as_in_ollama() {
    for (variant, file) in [
        ("latest", "Qwen3-4B-Q8_0.gguf"),
        ("q4_k_m", "Qwen3-4B-Q4_K_M.gguf"),
        ("F16", "qwen3-4b-fp16.gguf"),
        ("UD-Q4_K_XL", "Qwen3-4B-UD-Q4_K_XL.gguf"),
        ("Qwen3-4B-IQ2_M.gguf", "Qwen3-4B-IQ2_M.gguf"),
    ] {
        assert_eq!(chosen(GGUF, variant), file);
    }
    assert_eq!(
        chosen("llama-2-7b.Q2_K.gguf llama-2-7b.Q4_0.gguf model_q8_0.gguf", "Q8_0"),
        "model_q8_0.gguf"
    );
    assert!(chosen(GGUF, "Q4").ends_with("it has BF16, IQ2_M, Q4_0, Q4_K_M, Q4_K_XL, Q8_0, fp16"));
    assert!(matches!(select(GGUF, "Q4_0"), Err(HubError::Split(_))));

    let selection = select_for("", GGUF, "hf.co/unsloth/Qwen3-4B-GGUF:q4_k_m").unwrap();
    assert_eq!(
        [sources(&selection), selection.name, selection.target],
        ["LICENSE", "Qwen3-4B-Q4_K_M", "model.gguf"]
    );
}

#[test]
fn genai_folder_for_the_cpu_keeps_its_names() {
    let paths = "LICENSE config.json cpu_and_mobile/cpu-int4/genai_config.json cpu_and_mobile/cpu-int4/phi3.onnx \
        cpu_and_mobile/cpu-int4/tokenizer.json cuda/cuda-fp16/genai_config.json cuda/cuda-fp16/phi3.onnx";
    let selection = select(paths, "latest").unwrap();
    assert_eq!([&selection.file, &selection.target], ["cpu_and_mobile/cpu-int4/phi3.onnx", "phi3.onnx"]);
    assert_eq!(
        Vec::from_iter(selection.companions.keys()),
        ["LICENSE", "genai_config.json", "tokenizer.json"]
    );
    assert_eq!(chosen(paths, "cuda-fp16"), "cuda/cuda-fp16/phi3.onnx");
}

#[test]
fn several_models_need_a_choice() {
    assert_eq!(chosen("best.onnx best.pt best_fp16.onnx", "latest"), "best.onnx");
    assert_eq!(
        chosen("large.onnx small_int8.onnx", "latest"),
        "the repository has several models: large, small_int8"
    );
    assert_eq!(chosen("large.onnx small_int8.onnx", "small_int8"), "small_int8.onnx");
    assert!(chosen("a/model.onnx b/model.onnx", "latest").ends_with("a/model.onnx, b/model.onnx"));
    assert_eq!(chosen("a/model.onnx b/model.onnx", "b"), "b/model.onnx");

    let whisper = "onnx/decoder_model_merged.onnx onnx/encoder_model.onnx onnx/encoder_model_quantized.onnx";
    assert!(matches!(select(whisper, "latest"), Err(HubError::EncoderDecoder)));
    assert_eq!(chosen(whisper, "encoder_model"), "onnx/encoder_model.onnx");
}

#[test]
fn repository_without_a_graph_gets_the_export_command() {
    let reference = "hf.co/microsoft/resnet-50";
    let error = select_for("image-classification", "config.json model.safetensors", reference).unwrap_err();
    let remedy = error.remedy(&reference.parse().unwrap());
    assert!(remedy.contains("\noptimum-cli export onnx --model microsoft/resnet-50 resnet-50\n"), "{remedy}");
}

#[test]
fn names_are_legal() {
    assert_eq!(model_name("_onnx", Some("größe 2")), "_onnx-gr--e-2");
    assert_eq!(model_name("a-ONNX", Some(&"b".repeat(200))).len(), 128);
}
