use std::collections::BTreeSet;

use super::*;
use crate::{
    LocalVersion, layout::VersionId, listing::contents::Scan, read, received_path, received_steps,
    scan::analyze, settings::ModelLimits,
};

const STEPS: &str = "[[steps]]\nname = \"a\"\nmodel = \"add\"\n";
const WASM: &str = "[wasm]\n";

fn repository(files: &[(&str, &str)]) -> tempfile::TempDir {
    let repository = tempfile::tempdir().unwrap();
    for (path, text) in files {
        let path = repository.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    repository
}

fn id(version: u64) -> VersionId {
    VersionId { name: "m".parse().unwrap(), version: ModelVersion(version) }
}

fn scan_repository(root: &Path) -> Scan {
    let mut scan = read(root, &BTreeSet::new(), &[]).unwrap();
    scan.look_at(&id(1).name, [1, 2].map(ModelVersion));
    scan
}

#[test]
fn every_layout_has_the_same_shared_files_in_a_repository_and_in_a_push() {
    let pipeline = (ModelFormat::Pipeline, &["version/model.toml"][..]);
    let module = (ModelFormat::Wasm, &["model.toml", "version/model.wasm"][..]);
    for (files, version, pushed, (format, shared)) in [
        (&[("m.toml", STEPS)][..], 1, &["m.toml"][..], pipeline),
        (&[("m/model.toml", STEPS)], 1, &["m", "m/model.toml"], pipeline),
        (&[("m/model.toml", STEPS), ("m/2/model.toml", STEPS)], 2, &["m", "m/2", "m/2/model.toml"], pipeline),
        (&[("m/model.toml", STEPS), ("m/2/model.toml", STEPS)], 1, &["m/model.toml"], pipeline),
        (&[("m/model.toml", STEPS), ("m/1/.keep", "")], 1, &["m", "m/1"], pipeline),
        (&[("m.wasm", "x"), ("m.toml", WASM)], 1, &["m.wasm"], module),
        (&[("m/model.wasm", "x"), ("m/model.toml", WASM)], 1, &["m"], module),
        (&[("m/2/model.wasm", "x"), ("m/model.toml", WASM)], 2, &["m", "m/2", "m/2/model.wasm"], module),
    ] {
        let repository = repository(files);
        let found = scan_repository(repository.path());
        assert_eq!(found.refused, [], "{files:?}");
        let loaded = found.files(&id(version)).unwrap();
        assert_eq!(loaded.format(), format, "{files:?}");
        assert_eq!(analyze(&loaded.model, &ModelLimits::default()).unwrap().0.sha256.len(), 64);
        let served = found.version_files(&id(version)).unwrap().files;
        assert_eq!(Vec::from_iter(served.keys()), shared, "{files:?}");
        for path in pushed {
            let local = LocalVersion::find(&repository.path().join(path), &[]).unwrap();
            assert_eq!((local.name, &local.files), (Some(id(1).name), &served), "{path} of {files:?}");
        }
    }
}

#[test]
fn pipeline_has_its_signature_and_known_answers_and_changes_only_with_them() {
    let files =
        ["m/model.toml", "m/model.onnx.signature", "m/golden/a.json", "m/notes.txt", "m/2/model.toml"];
    let repository = repository(&files.map(|file| (file, STEPS)));
    let before = scan_repository(repository.path());
    assert_eq!(before.refused, []);
    let shared = before.version_files(&id(1)).unwrap().files;
    let expected = ["version/golden/a.json", "version/model.onnx.signature", "version/model.toml"];
    assert_eq!(Vec::from_iter(shared.keys()), expected);
    // An invalid pipeline stays listed, so that the loaded version keeps serving.
    fs::write(repository.path().join("m/model.toml"), "[[steps]\n").unwrap();
    let after = scan_repository(repository.path());
    assert!(after.files(&id(1)).is_ok() && after.stamps(&id(1)) != before.stamps(&id(1)));
    assert_eq!(after.stamps(&id(2)), before.stamps(&id(2)));
}

#[test]
fn settings_that_are_no_pipeline_are_no_model() {
    let repository =
        repository(&[("m.toml", "copies = 2\n"), ("Cargo.toml", "[package"), ("a b.toml", STEPS)]);
    let found = scan_repository(repository.path());
    assert!(found.models.is_empty());
    assert_eq!(
        found.refused.iter().map(|entry| entry.listed_as().unwrap().to_string()).collect::<Vec<_>>(),
        ["a-b"]
    );
}

#[test]
fn mixed_cases_are_rejected_by_name() {
    const ENSEMBLE: &str = "name: \"m\"\nplatform: \"ensemble\"\n";
    let batching = format!("{STEPS}[batching]\n");
    for (files, words) in [
        (&[("m.onnx", "x"), ("m.toml", STEPS)][..], "m.toml line 1, steps: a pipeline has no model file"),
        (&[("m/model.onnx", "x"), ("m/model.toml", STEPS)], "there is m/model.onnx"),
        (&[("m/1/model.wasm", "x"), ("m/model.toml", STEPS)], "there is m/1/model.wasm"),
        (
            &[("m/1/model.onnx", "x"), ("m/model.toml", WASM)],
            "line 1, wasm: this section is for a model.wasm",
        ),
        (&[("m.wasm", "x")], "m.wasm needs a section [wasm] with its inputs and outputs in m.toml"),
        (&[("m/1/model.onnx", "x"), ("m/1/model.wasm", "x")], "both m/1/model.onnx and m/1/model.wasm"),
        (&[("m/model.onnx", "x"), ("m/model.wasm", "x")], "both m/model.onnx and m/model.wasm"),
        (&[("m/model.toml", "\ncopies = \n")], "m/model.toml line 2"),
        (&[("m/1/model.toml", "\ncopies = \n")], "m/1/model.toml line 2"),
        (&[("m.toml", "[[steps]]\nname = \n")], "m.toml line 2"),
        (&[("m.toml", "[[step]]\n")], "did you mean \"steps\"?"),
        (&[("m.toml", batching.as_str())], "m.toml line 4, batching: it has no effect on a pipeline"),
        (&[("m.wasm", "x"), ("m.toml", "[wasm]\n[execution]\n")], "line 2, execution: it has no effect"),
        (&[("m.onnx", "x"), ("m.toml", "[verdict]\n")], "line 1, verdict: it belongs to a pipeline"),
        (&[("m/config.pbtxt", ENSEMBLE)], "m/config.pbtxt line 2, platform: Triton's ensembles"),
        (&[("m/config.pbtxt", ENSEMBLE), ("m/1/.keep", "")], "docs/guides/from-triton.md"),
        (&[("m/config.pbtxt", "ensemble_scheduling {}"), ("m/1/model.onnx", "x")], "Triton's ensembles"),
    ] {
        let repository = repository(files);
        let loaded = scan_repository(repository.path()).files(&id(1));
        let reason =
            loaded.and_then(|files| Source::read(&files.repository, &files.settings, &[])).unwrap_err();
        assert!(reason.to_string().contains(words), "{files:?}: {reason}");
    }
    let repository = repository(&[("m/config.pbtxt", ENSEMBLE), ("m/1/.keep", "")]);
    assert!(
        LocalVersion::find(&repository.path().join("m"), &[])
            .unwrap_err()
            .to_string()
            .contains("Triton's ensembles")
    );
}

#[test]
fn upload_names_the_models_of_its_steps_however_they_are_spelled() {
    let repository = repository(&[]);
    let file = repository.path().join("4f6e");
    let steps = |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        let names = received_steps(&received_path(bytes).map_err(|error| error.to_string())?, &file)
            .map_err(|error| error.to_string())?;
        Ok::<_, String>(names.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "))
    };
    for text in [
        "[[steps]]\nmodel = \"add\"\n[[steps]]\nmodel = 'secret'\nversion = 2\n",
        "steps = [{ model = \"secret\", version = -1 }, { \"model\" = \"\"\"add\"\"\" }]",
        "[[\"st\\u0065ps\"]]\n'model' = \"s\\u0065cret\"\n[[ steps ]]\n\"mod\\u0065l\"=\"add\" # model = \"x\"\n",
    ] {
        for (variant, bytes) in lineside_disk::text::variants(text) {
            // An upload that is not recognised as text becomes `model.onnx`, which is never read as settings.
            let is_text = received_path(&bytes).is_ok_and(|path| path == SHARED_PIPELINE);
            assert!(!is_text || steps(&bytes).unwrap() == "add secret", "{variant}: {text}");
        }
        assert_eq!(steps(text.as_bytes()).unwrap(), "add secret");
    }
    assert_eq!(received_path(b"\0asm\x01\0\0\0").unwrap(), "version/model.wasm");
    for text in ["{\"weights\": [1, 2]}\n", "copies = 2\n"] {
        assert!(steps(text.as_bytes()).unwrap_err().contains("not a valid pipeline: model.toml"), "{text}");
    }
}
