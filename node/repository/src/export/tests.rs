use std::{collections::BTreeSet, os::unix::fs::symlink};

use lineside_wire::ModelVersion;

use super::*;
use crate::{
    LoadError, LocalVersion, Stamps,
    layout::VersionId,
    listing::{contents::Scan, files::Files},
    read,
    settings::Settings,
};

/// The files of sentence-transformers/all-MiniLM-L6-v2 on Hugging Face, and a Dense module.
const DOWNLOAD: [&str; 18] = [
    ".cache/huggingface/download/config.json.metadata",
    ".git/HEAD",
    "1_Pooling/config.json",
    "2_Dense/config.json",
    "2_Dense/model.safetensors",
    "config.json",
    "model.safetensors",
    "modules.json",
    "onnx/model.onnx",
    "onnx/model.onnx_data",
    "onnx/model_O3.onnx",
    "onnx/model_O3.onnx_data",
    "onnx/model_qint8_arm64.onnx",
    "openvino/openvino_model.bin",
    "pytorch_model.bin",
    "rust_model.ot",
    "tf_model.h5",
    "tokenizer.json",
];

const SHARED: [&str; 8] = [
    "version/1_Pooling/config.json",
    "version/2_Dense/config.json",
    "version/2_Dense/model.safetensors",
    "version/config.json",
    "version/model.onnx",
    "version/model.onnx_data",
    "version/modules.json",
    "version/tokenizer.json",
];

struct TestRepository(tempfile::TempDir);

impl TestRepository {
    /// Each file holds its own path within `folder`.
    fn with(folder: &str, files: &[&str]) -> Self {
        let repository = Self(tempfile::tempdir().unwrap());
        for file in files {
            repository.put(&format!("{folder}/{file}"), file);
        }
        repository
    }

    fn put(&self, path: &str, text: &str) {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn scan(&self) -> Scan {
        let mut scan = read(self.0.path(), &BTreeSet::new(), &[]).unwrap();
        scan.look_at(&id().name, [id().version]);
        scan
    }

    fn files(&self) -> Result<Files, LoadError> {
        self.scan().files(&id())
    }

    fn stamps(&self) -> Stamps {
        self.scan().stamps(&id()).unwrap().clone()
    }

    fn shared(&self) -> Vec<String> {
        self.scan().version_files(&id()).unwrap().files.into_keys().collect()
    }

    fn pushed(&self, path: &str) -> Result<LocalVersion, LoadError> {
        LocalVersion::find(&self.0.path().join(path), &[])
    }

    fn find(&self, settings: &Settings, name: &str) -> Option<String> {
        self.files().unwrap().folder(settings).unwrap().find(name, 99).unwrap()
    }
}

fn id() -> VersionId {
    VersionId { name: "notes".parse().unwrap(), version: ModelVersion::ONLY }
}

#[test]
fn download_is_served_and_distributed_without_other_weights() {
    for folder in ["notes", "notes/1"] {
        let repository = TestRepository::with(folder, &DOWNLOAD);
        repository.put("notes.zip", "what it came in");
        assert_eq!(repository.scan().refused, []);
        assert!(repository.files().unwrap().model.ends_with("onnx/model.onnx"));
        assert_eq!(repository.shared(), SHARED, "{folder}");
        assert!(repository.pushed(folder).unwrap().files.keys().eq(SHARED), "{folder}");
        assert!(repository.find(&Settings::default(), "2_Dense/model.safetensors").is_some(), "{folder}");
    }
}

#[test]
fn graph_is_model_onnx_or_the_only_one() {
    for (files, graph) in [
        (&["model.onnx", "model_quantized.onnx", "onnx/model.onnx"][..], "model.onnx"),
        (&["onnx/model_quantized.onnx"], "onnx/model_quantized.onnx"),
        (&["inference_model.onnx", "checkpoint_best_total.pth"], "inference_model.onnx"),
        (
            &["weights/onnx/model.onnx", "weights/torch/model.pt", "images/good/0.png"],
            "weights/onnx/model.onnx",
        ),
    ] {
        let repository = TestRepository::with("notes", files);
        assert_eq!(fs::read_to_string(repository.files().unwrap().model).unwrap(), graph);
        assert_eq!(repository.shared(), ["version/model.onnx"], "{graph}");
        assert_eq!(
            fs::read_to_string(&repository.pushed("notes").unwrap().files["version/model.onnx"]).unwrap(),
            graph
        );
    }
}

#[test]
fn folder_without_one_graph_says_what_to_do() {
    for (files, words) in [
        (
            &["onnx/model_fp16.onnx", "onnx/model_q4.onnx"][..],
            "onnx/model_q4.onnx) and no model.onnx: rename",
        ),
        (&["encoder_model.onnx", "decoder_model_merged.onnx"], "an encoder-decoder model"),
        (&["config.json", "pytorch_model.bin", "1_Pooling/config.json"], "`optimum-cli export onnx --model "),
    ] {
        for folder in ["notes", "notes/1"] {
            let repository = TestRepository::with(folder, files);
            for reason in [repository.files().unwrap_err(), repository.pushed(folder).unwrap_err()] {
                assert!(reason.to_string().contains(words), "{reason}");
            }
        }
    }
}

#[test]
fn file_beside_the_graph_wins_here_and_on_other_members() {
    let repository = TestRepository::with(
        "notes",
        &["onnx/model.onnx", "onnx/tokenizer.json", "tokenizer.json", "onnx/model.toml"],
    );
    assert_eq!(repository.find(&Settings::default(), "tokenizer.json").unwrap(), "onnx/tokenizer.json");
    let files = repository.scan().version_files(&id()).unwrap().files;
    assert!(files.keys().eq(["version/model.onnx", "version/tokenizer.json"]), "{files:?}");
    assert!(files["version/tokenizer.json"].ends_with("onnx/tokenizer.json"));
    assert!(repository.files().unwrap().unread()[0].starts_with("notes/onnx/model.toml is ignored"));
}

#[test]
fn only_files_of_the_model_trigger_a_reload() {
    let repository = TestRepository::with("notes", &DOWNLOAD);
    for (file, reloads) in [
        ("2_Dense/model.safetensors", true),
        ("preprocessor_config.json", true),
        ("model.toml", true),
        ("onnx/model_O3.onnx", false),
    ] {
        let before = repository.stamps();
        repository.put(&format!("notes/{file}"), "# changed");
        assert_eq!(repository.stamps() != before, reloads, "{file}");
    }
}

#[test]
fn module_directories_are_not_versions_and_are_shared_by_all() {
    let repository =
        TestRepository::with("notes", &["1/model.onnx", "2_Dense/model.safetensors", "2_new/model.onnx"]);
    assert_eq!(repository.shared(), ["2_Dense/model.safetensors", "version/model.onnx"]);
    let refused: Vec<_> = repository.scan().refused.into_iter().map(|refused| refused.path).collect();
    assert_eq!(refused, [Path::new("notes/2_new")]);
}

#[test]
fn released_layouts_keep_their_files() {
    let repository = TestRepository::with("notes/1", &["model.onnx", "config.json", "model.safetensors"]);
    assert_eq!(
        repository.shared(),
        ["version/config.json", "version/model.onnx", "version/model.safetensors"]
    );
    let repository = TestRepository::with(".", &["notes.onnx", "notes/old.onnx"]);
    assert!(repository.files().unwrap().model.ends_with("notes.onnx"));
}

#[test]
fn weights_that_would_not_be_signed_are_rejected() {
    let repository = TestRepository::with("notes", &DOWNLOAD);
    let check = |weights: &str| repository.files().unwrap().check_weights(&[weights.into()]);
    assert_eq!(check("model.onnx_data"), Ok(()));
    assert!(check("model_O3.onnx_data").unwrap_err().to_string().contains("model_O3.onnx_data"));
}

#[test]
fn config_json_at_the_repository_root_belongs_to_no_model() {
    let repository = TestRepository::with(".", &["notes.onnx", "config.json", "tokenizer.json"]);
    assert_eq!(repository.find(&Settings::default(), "tokenizer.json"), None);
    let task_files = vec!["config.json".to_owned(), "tokenizer.json".to_owned()];
    let settings = Settings { task_files, ..Settings::default() };
    assert!(
        repository.find(&settings, "tokenizer.json").is_some()
            && repository.find(&settings, "config.json").is_none()
    );
    assert!(repository.files().unwrap().unread()[0].starts_with("config.json is ignored"));
}

#[test]
fn push_follows_the_links_of_a_cache_snapshot() {
    let repository = TestRepository::with("blobs", &DOWNLOAD);
    let snapshot = "models--acme--notes/snapshots/c9745ed1";
    for file in DOWNLOAD {
        let link = repository.0.path().join(snapshot).join(file);
        fs::create_dir_all(link.parent().unwrap()).unwrap();
        symlink(repository.0.path().join("blobs").join(file), link).unwrap();
    }
    symlink(repository.0.path().join(snapshot), repository.0.path().join(snapshot).join("1_Pooling/loop"))
        .unwrap();
    assert!(repository.pushed(snapshot).unwrap_err().to_string().contains("levels"));
    fs::remove_file(repository.0.path().join(snapshot).join("1_Pooling/loop")).unwrap();
    let pushed = repository.pushed(snapshot).unwrap();
    assert!(pushed.files.keys().eq(SHARED), "{pushed:?}");
    assert_eq!(pushed.name, Some(id().name));
}

#[test]
fn pushed_variant_brings_the_files_that_describe_it() {
    let repository = TestRepository::with("notes", &DOWNLOAD);
    let add = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../models/repository/add/1/model.onnx");
    fs::copy(add, repository.0.path().join("notes/onnx/model_O3.onnx")).unwrap();
    let files = repository.pushed("notes/onnx/model_O3.onnx").unwrap().files;
    let expected = SHARED.map(|path| path.replace("model.onnx_data", "model_O3.onnx_data"));
    assert!(files.keys().eq(&expected), "{files:?}");
    assert!(files["version/model.onnx"].ends_with("model_O3.onnx"));
}

#[test]
fn embedding_model_with_a_causal_architecture_is_no_language_model() {
    let repository = TestRepository::with("notes", &["onnx/model.onnx"]);
    repository
        .put("notes/config.json", r#"{"architectures": ["Qwen3ForCausalLM"], "max_position_embeddings": 8}"#);
    assert!(graph_in(&repository.0.path().join("notes")).is_some());
    repository.put("notes/modules.json", "[]");
    assert!(graph_in(&repository.0.path().join("notes")).is_none() && repository.files().is_ok());
}
