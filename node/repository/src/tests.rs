use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use lineside_wire::{ModelName, ModelVersion};

use crate::{settings::Source, *};

/// A repository in a separate directory.
struct TestRepository(tempfile::TempDir);

impl TestRepository {
    fn with(files: &[&str]) -> Self {
        let repository = Self(tempfile::tempdir().unwrap());
        files.iter().for_each(|file| repository.put(file, "x"));
        repository
    }

    fn put(&self, path: &str, text: &str) {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn scan(&self) -> Scan {
        read(self.0.path(), &BTreeSet::new(), &[]).unwrap()
    }
}

fn id(name: &str, version: u64) -> VersionId {
    VersionId { name: name.parse().unwrap(), version: ModelVersion(version) }
}

fn versions(scan: &Scan) -> Vec<VersionId> {
    let of = |(name, found): (&ModelName, &ModelListing)| {
        let name = name.clone();
        found.versions.keys().map(move |version| id(name.as_str(), version.0)).collect::<Vec<_>>()
    };
    scan.models.iter().flat_map(of).collect()
}

#[test]
fn both_layouts_are_models_and_numbers_sort_as_numbers() {
    let repository = TestRepository::with(&["weld/2/model.onnx", "weld/10/model.onnx", "press.onnx"]);
    let scan = repository.scan();
    assert_eq!(versions(&scan), [id("press", 1), id("weld", 2), id("weld", 10)]);
    assert!(scan.refused.is_empty());
    let settings: Vec<_> = versions(&scan).iter().map(|id| scan.files(id).unwrap().settings).collect();
    assert_eq!(settings, ["press.toml", "weld/model.toml", "weld/model.toml"].map(PathBuf::from));
}

#[test]
fn gguf_file_is_a_model_in_any_layout_if_it_is_the_only_one() {
    let files = [
        "talk.gguf",
        "chat/Chat-Q8_0.gguf",
        // A multimodal projector does not count as a second model.
        "chat/mmproj-F16.gguf",
        "tell/2/any.gguf",
        "weld.onnx",
        "weld.gguf",
        "two/a.gguf",
        "two/b.gguf",
    ];
    let repository = TestRepository::with(&files);
    let mut scan = repository.scan();
    assert_eq!(versions(&scan), [id("chat", 1), id("talk", 1), id("tell", 2), id("two", 1), id("weld", 1)]);
    assert!(scan.refused.is_empty(), "beside weld.onnx lies what it was made of: {:?}", scan.refused);
    for (name, version, file, shared) in [
        ("talk", 1, "talk.gguf", "version/model.gguf"),
        ("chat", 1, "chat/Chat-Q8_0.gguf", "version/Chat-Q8_0.gguf"),
        ("tell", 2, "tell/2/any.gguf", "version/any.gguf"),
    ] {
        let id = id(name, version);
        assert!(scan.files(&id).unwrap().model.ends_with(file), "{name}");
        scan.look_at(&id.name, [id.version]);
        assert!(scan.version_files(&id).unwrap().files.contains_key(shared), "{name}");
    }
    let reason = scan.files(&id("two", 1)).unwrap_err();
    assert!(reason.to_string().contains("found several GGUF files, but expected one"), "{reason}");
}

#[test]
fn every_version_has_the_models_settings_in_any_layout() {
    let repository = TestRepository::with(&["weld.onnx", "weld/2/model.onnx", "press/1/model.onnx"]);
    repository.put("weld.toml", "versions = \"all\"\n");
    repository.put("press.toml", "versions = \"all\"\n");
    let settings = |name: &str, version| repository.scan().files(&id(name, version)).unwrap().settings;
    assert_eq!([settings("weld", 1), settings("weld", 2)], ["weld.toml", "weld.toml"].map(PathBuf::from));
    assert_eq!(settings("press", 1), Path::new("press.toml"), "also when the single file is gone");
    assert!(repository.scan().policy(&id("weld", 1).name) == repository.scan().policy(&id("press", 1).name));

    let inspect = || {
        let mut scan = repository.scan();
        scan.look_at(&id("weld", 1).name, [ModelVersion(1), ModelVersion(2)]);
        [1, 2].map(|version| scan.stamps(&id("weld", version)).unwrap().clone())
    };
    for (file, text) in
        [("weld.toml", "versions = [1, 2]\n"), ("weld/config.pbtxt", "version_policy { all {} }")]
    {
        let [first, second] = inspect();
        repository.put(file, text);
        let [new_first, new_second] = inspect();
        assert!(first != new_first && second != new_second, "a change of {file} is one of both versions");
    }
    assert_eq!([settings("weld", 1), settings("weld", 2)], ["weld/model.toml"; 2].map(PathBuf::from));
    let (source, _) = Source::read(repository.0.path(), &settings("weld", 1), &[]).unwrap();
    assert_eq!(source.path(), Some("weld/config.pbtxt"));
    assert_eq!(source.warnings(), ["weld.toml is ignored, because weld/config.pbtxt takes precedence"]);
}

#[test]
fn bad_names_are_listed_with_their_reason() {
    let scan =
        TestRepository::with(&["Pr\u{fc}fung links.onnx", "weld/v2/model.onnx", "\u{6e9d}/1/model.onnx"])
            .scan();
    assert!(scan.models.is_empty());
    let messages: Vec<_> = scan.refused.iter().map(ToString::to_string).collect();
    assert!(messages[0].starts_with("weld/v2: \"v2\" is not a model version"), "{messages:?}");
    assert!(messages[0].ends_with("rename the directory, for example to 2"), "{messages:?}");
    assert!(messages[1].contains("cannot name a model"), "{messages:?}");
    assert!(
        messages[2].contains("cannot name a model") && messages[2].ends_with("example to Pruefung-links"),
        "{messages:?}"
    );
    let listed: Vec<_> =
        scan.refused.iter().map(|refused| refused.listed_as().unwrap().to_string()).collect();
    assert_eq!(listed, ["weld", "unnamed", "Pruefung-links"]);
}

#[test]
fn letter_case_and_leading_zeros_are_accepted() {
    let repository =
        TestRepository::with(&["WELD.ONNX", "press/01/Model.Onnx", "saw/007/model.onnx", "saw/7/model.onnx"]);
    repository.put("both.ONNX", "other");
    repository.put("both.onnx", "x");
    let scan = repository.scan();
    assert_eq!(versions(&scan), [id("WELD", 1), id("both", 1), id("press", 1), id("saw", 7)]);
    assert!(versions(&scan).iter().all(|id| scan.files(id).is_ok()));
    assert!(scan.files(&id("both", 1)).unwrap().model.ends_with("both.onnx"));
    assert!(scan.files(&id("saw", 7)).unwrap().model.ends_with("saw/7/model.onnx"));
    let messages: Vec<_> = scan.refused.iter().map(ToString::to_string).collect();
    assert!(
        messages.len() == 2 && messages.iter().all(|text| text.contains("appears twice")),
        "{messages:?}"
    );
}

#[test]
fn files_in_other_formats_are_reported_with_conversion_advice() {
    let repository = TestRepository::with(&[
        "best.pt",
        "weld.onnx",
        "weld.pt",
        "README.md",
        "press/model.tflite",
        "saw/1/best.onnx",
    ]);
    let scan = repository.scan();
    let messages: Vec<_> = scan.refused.iter().map(ToString::to_string).collect();
    assert!(
        messages.len() == 1 && messages[0].starts_with("best.pt: it is a PyTorch file: export"),
        "{messages:?}"
    );
    let press = scan.files(&id("press", 1)).unwrap_err();
    assert!(
        press.to_string().contains("put the model at press/1/model.onnx; found \"model.tflite\", which is"),
        "{press}"
    );
    assert!(scan.files(&id("saw", 1)).unwrap().model.ends_with("saw/1/best.onnx"));
}

#[test]
fn duplicate_version_is_loaded_once() {
    let scan = TestRepository::with(&["weld/1/model.onnx", "weld.onnx"]).scan();
    assert_eq!((versions(&scan).len(), scan.refused.len()), (1, 1));
}

#[test]
fn empty_or_oversized_file_is_rejected() {
    let repository = TestRepository::with(&["huge/1/model.onnx", "fits/1/model.onnx"]);
    repository.put("empty/1/model.onnx", "");
    let huge =
        fs::OpenOptions::new().write(true).open(repository.0.path().join("huge/1/model.onnx")).unwrap();
    huge.set_len(MODEL_BYTES_MAX + 1).unwrap();
    let scan = repository.scan();
    assert!(scan.files(&id("empty", 1)).unwrap_err().to_string().contains("copy the model again"));
    assert!(scan.files(&id("huge", 1)).unwrap_err().to_string().contains("at most"));
    assert!(scan.files(&id("fits", 1)).is_ok());
    assert!(scan.files(&id("fits", 2)).unwrap_err().to_string().contains("gone"));
}

#[test]
fn known_models_stay_listed_beyond_the_limit() {
    let repository = TestRepository::with(&["zinc.onnx"]);
    for number in 0..MODELS_MAX {
        fs::write(repository.0.path().join(format!("m{number}.onnx")), "x").unwrap();
    }
    let zinc: ModelName = "zinc".parse().unwrap();
    let scan = repository.scan();
    assert!(scan.models.len() == MODELS_MAX && !scan.models.contains_key(&zinc));
    assert!(scan.refused[0].reason.contains("1 more models"), "{:?}", scan.refused);
    let scan = read(repository.0.path(), &BTreeSet::from([zinc.clone()]), &[]).unwrap();
    assert!(scan.models.len() == MODELS_MAX && scan.models.contains_key(&zinc));
}

#[test]
fn change_is_detected_only_in_versions_that_both_scans_inspected() {
    let repository = TestRepository::with(&["weld/1/model.onnx", "weld/2/model.onnx"]);
    let inspect = |versions: &[u64]| {
        let mut scan = repository.scan();
        scan.look_at(&id("weld", 1).name, versions.iter().copied().map(ModelVersion));
        scan
    };
    let before = inspect(&[1, 2]);
    assert!(inspect(&[2]).is_as(&before));
    repository.put("weld/1/model.onnx", "other");
    assert!(inspect(&[2]).is_as(&before), "it is kept, and nobody looks at it");
    assert!(!inspect(&[1, 2]).is_as(&before));
    repository.put("weld/3/model.onnx", "x");
    assert!(!inspect(&[2]).is_as(&before));
}

#[cfg(unix)]
#[test]
fn hidden_entries_are_skipped_and_links_must_stay_inside() {
    use std::os::unix::fs::symlink;

    let repository = tempfile::tempdir().unwrap();
    let models = repository.path().join("models");
    for path in [
        "models/weld/1/model.onnx",
        "models/press.onnx",
        "models/README.md",
        "models/.git/1/model.onnx",
        "models/flat/model.onnx",
        "models/hollow/3/other.txt",
        "secret/1/model.onnx",
    ] {
        let path = repository.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "x").unwrap();
    }
    symlink(repository.path().join("secret"), models.join("stolen")).unwrap();
    symlink(repository.path().join("secret/1/model.onnx"), models.join("file.onnx")).unwrap();
    symlink(models.join("press.onnx"), models.join("again.onnx")).unwrap();
    symlink(models.join("gone.onnx"), models.join("dangling.onnx")).unwrap();

    let scan = read(&models, &BTreeSet::new(), &[]).unwrap();
    let reason = |name: &str, version| scan.files(&id(name, version)).unwrap_err();
    let mut loaded = versions(&scan);
    loaded.retain(|id| scan.files(id).is_ok());
    assert_eq!(loaded, [id("again", 1), id("flat", 1), id("press", 1), id("weld", 1)]);
    assert!(reason("stolen", 1).to_string().contains("out of the repository"));
    assert!(reason("file", 1).to_string().contains("out of the repository"));
    assert!(reason("hollow", 3).to_string().contains("no hollow/3/model.onnx"));
    assert!(reason("dangling", 1).to_string().contains("there is no"));
    assert!(read(&repository.path().join("nowhere"), &BTreeSet::new(), &[]).is_err());
}

#[test]
fn broken_language_model_folder_reports_its_own_error() {
    let config = r#"{"architectures": ["LlamaForCausalLM"], "max_position_embeddings": 8192}"#;
    for folder in ["talk", "talk/1"] {
        for (files, expected) in [
            (
                &[("config.json", config), ("model.safetensors", "x")][..],
                "without an ONNX file: take its GGUF",
            ),
            (&[("config.json", config)], "onnx/model.onnx is missing"),
            (&[("genai_config.json", "{,}"), ("decoder.onnx", "x")], "genai_config.json cannot be read"),
            (
                &[("config.json", config), ("generation_config.json", "{,}"), ("onnx/model.onnx", "x")],
                "generation_config.json cannot be read",
            ),
        ] {
            let repository = TestRepository::with(&[]);
            files.iter().for_each(|(name, text)| repository.put(&format!("{folder}/{name}"), text));
            let reason = repository.scan().files(&id("talk", 1)).unwrap_err();
            assert!(reason.to_string().contains(expected), "{folder}: {reason}");
        }
    }
}

#[test]
fn misnamed_files_get_a_warning() {
    let warnings_for =
        |files: &[&str]| TestRepository::with(files).scan().files(&id("weld", 1)).unwrap().unread();
    for (model, wrong, right) in [
        ("weld/1/model.onnx", "weld/Model.toml", "model.toml"),
        ("weld/1/model.onnx", "weld/model.toml.txt", "model.toml"),
        ("weld/1/model.onnx", "weld/weld.toml", "model.toml"),
        ("weld/1/model.onnx", "weld/1/model.toml.toml", "model.toml"),
        ("weld/1/model.onnx", "weld/Config.pbtxt.TXT", "config.pbtxt"),
        ("weld.onnx", "weld.toml.txt", "weld.toml"),
        ("weld.onnx", "weld.onnx.toml", "weld.toml"),
    ] {
        assert_eq!(warnings_for(&[model, wrong]), [format!("{wrong} is ignored: rename it to {right}")]);
    }
    assert!(warnings_for(&["weld.onnx", "press.toml.txt", "labels.txt"]).is_empty());
    assert!(
        warnings_for(&["weld/1/model.onnx", "weld/model.toml", "weld/model.toml.txt", "weld/1/config.json"])
            .is_empty()
    );
    let broken = warnings_for(&["weld/1/model.onnx", "weld/1/genai_config.json"]).concat();
    assert!(broken.starts_with("it generates no text: ") && broken.contains("line 1 column 1"), "{broken}");
}
