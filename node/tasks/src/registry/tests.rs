use std::{collections::BTreeMap, fs, path::Path};

use lineside_node_repository::{
    Signature,
    digest::Sha256,
    scan::ScannedModel,
    settings::{Folder, Settings, Source},
};
use lineside_wire::{Datatype, Task, TensorSpec};

use super::{KINDS, check_kinds, check_sections, effective_settings};
use crate::{
    TaskModel,
    embed::settings::{Embed, Pooling, PoolingModes},
    imply_task,
    kind::{typed, *},
    predict::settings::{Channels, Predict, Resize},
    schema,
    tasks::Tasks,
};

fn in_repository(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)).unwrap()
}

fn read(text: &str) -> Result<Settings, String> {
    let home = tempfile::tempdir().unwrap();
    fs::create_dir(home.path().join("weld")).unwrap();
    fs::write(home.path().join("weld/model.toml"), text).unwrap();
    Source::read(home.path(), Path::new("weld/model.toml"), schema())
        .map(|(_, settings)| settings)
        .map_err(|error| error.to_string())
}

fn parse(text: &str) -> Settings {
    read(text).unwrap_or_else(|told| panic!("{told}\n{text}"))
}

fn section<K: TaskKind>(settings: &Settings) -> K {
    typed(&settings.tasks[K::SPEC.section])
}

#[test]
fn the_sample_file_loads_as_the_defaults() {
    let sample = in_repository("deploy/config/model.toml");
    assert_eq!(parse(&sample), Settings::default());
}

#[test]
fn every_key_of_the_sample_is_one_that_can_be_set() {
    let set = |line: &str| match line.strip_prefix('#') {
        Some(key) if !key.starts_with(' ') => key.to_owned(),
        _ => line.to_owned(),
    };
    let lines: Vec<_> = in_repository("deploy/config/model.toml").lines().map(set).collect();
    let mut settings = parse(&lines.join("\n"));
    // The examples that need another key.
    settings.execution.providers = vec!["openvino".to_owned()];
    settings.queue.priority_levels = 1;
    settings.rollout = parse("rollout = \"50%\"").rollout;
    assert_eq!(settings.check(None), Ok(()));
    assert_eq!(section::<Predict>(&settings).verdict.unwrap().ok, ["good"]);
    assert_eq!(settings.sequence.unwrap().states.len(), 1);
    // Each section is an example of its own: no model has them all.
    assert!(KINDS.iter().all(|kind| settings.tasks.contains_key(kind.section.name)));
}

#[test]
fn two_sections_for_one_route_are_rejected_by_name() {
    let settings = parse("[predict]\n[embed]\n");
    assert_eq!(check_sections(&settings), Ok(()));
    let kinds = [Kind::of::<Predict>(), Kind { task: Task::Predict, ..Kind::of::<Embed>() }];
    let wrong = check_kinds(&kinds, &settings).unwrap_err();
    assert_eq!(wrong.reason, "[predict] and [embed] both serve /predict: remove one of them");
}

#[test]
fn whole_number_of_a_task_may_be_written_as_a_float() {
    let floats = parse("[predict]\nsize = [8.0, 8.0]\ntop_k = 2.0\nscale = 1.0\n");
    let predict = section::<Predict>(&floats);
    assert_eq!(predict, section(&parse("[predict]\nsize = [8, 8]\ntop_k = 2\nscale = 1\n")));
    assert_eq!(predict.scale, Some(1.0));
}

#[test]
fn what_is_shown_can_be_loaded_again() {
    let text = "versions = { latest = 2 }\n[instances]\ncount = 4\n[batching]\nmax_delay = \"1.5ms\"\n\
                [queue]\ntimeout = \"2m\"\n[execution.options.cuda]\ndevice_id = 1\n[limits.max_shape]\n\"a b\" = [1, 3]\n\
                [cache]\nlifetime = \"90s\"\n[sequence]\nstates = [{ input = \"a\", output = \"b\", shape = [1] }]\n\
                [predict]\nscale = 0.1\nmean = [0.485, 0.456, 0.406]\nlabels = [\"a\\\"b\"]\n[predict.verdict]\n\
                ok = [\"x\"]\n[embed]\npooling = \"cls\"\n";
    let settings = parse(text);
    let again = parse(&effective_settings(&settings));
    assert_eq!(section::<Predict>(&again), section(&settings));
    assert_eq!(section::<Embed>(&again), section(&settings));
    // Those now have their defaults written out.
    assert_eq!(
        Settings { tasks: settings.tasks.clone(), ..again },
        settings,
        "{}",
        effective_settings(&settings)
    );
    assert_eq!(parse(&effective_settings(&Settings::default())), Settings::default());
}

#[test]
fn what_has_no_value_is_told_in_words() {
    let text = effective_settings(&Settings::default());
    assert!(
        text.starts_with(
            "versions = \"latest\"\ncopies = 0\nplace = \"\"\nrollout = \"\"\n# rollout_nok_difference: a fall by half\n# keep_loaded: false\n# idle_timeout: `node.idle_timeout`\n\n[instances]\n# count: the node's sessions"
        ),
        "{text}"
    );
    assert!(!text.contains("[predict]") && !text.contains("[sequence]"), "{text}");
    let settings = parse("[predict]\n[predict.verdict]\n[embed]\n[sequence]\n");
    let text = effective_settings(&settings);
    assert!(
        text.contains("# scale: 1/255\n") && text.contains("[predict.verdict]\n# ok: none (required"),
        "{text}"
    );
}

#[test]
fn a_file_is_read_key_by_key_and_the_rest_is_as_it_was() {
    let text = "[predict]\nsize = [64, 32]\nresize = \"fit\"\nchannels = \"bgr\"\nlabels = [\"a\", \"b\"]\n\n\
                    [predict.verdict]\nok = [\"a\"]\n\n[embed]\npooling = \"cls\"\n";
    let settings = parse(text);
    let predict = section::<Predict>(&settings);
    assert_eq!((predict.size, predict.resize), (Some([64, 32]), Some(Resize::Fit)));
    assert_eq!((predict.channels, predict.top_k), (Some(Channels::Bgr), Predict::default().top_k));
    let verdict = predict.verdict.unwrap();
    assert_eq!(
        (verdict.ok, verdict.pass.as_str(), verdict.fail.as_str()),
        (vec!["a".to_owned()], "OK", "NOK")
    );
    let embed = Embed { pooling: Some(PoolingModes(vec![Pooling::Cls])), ..Embed::default() };
    assert_eq!(section::<Embed>(&settings), embed);
    assert_eq!(parse(""), Settings::default());
}

#[test]
fn what_is_wrong_is_told_with_file_line_and_key() {
    let told = |text: &str| read(text).unwrap_err();
    let unknown = told("[predict]\nsize = [1, 1]\nreszie = \"fit\"\n");
    assert!(unknown.starts_with("weld/model.toml line 3: "), "{unknown}");
    assert!(unknown.contains("no key \"reszie\" here; did you mean \"resize\"?"), "{unknown}");
    let section = told("[perdict]\n");
    assert!(section.contains("did you mean \"predict\"?"), "{section}");
    let top = told("zebra = 1\n");
    assert!(top.contains("wasm, predict, ") && top.contains(", embed"), "{top}");
    let inner = told("[queue]\nperdict = 1\n");
    assert!(!inner.contains("predict"), "{inner}");
    let strange = told("[embed]\nzebra = 1\n");
    assert!(strange.contains("expected one of tokenizer, max_tokens"), "{strange}");
    let kind = told("[predict]\n\ntop_k = \"five\"\n");
    assert!(kind.starts_with("weld/model.toml line 3, top_k: invalid type"), "{kind}");
    let value = told("[predict]\nlayout = \"chw\"\n");
    assert!(value.contains("line 2, layout: unknown variant `chw`, expected `nchw` or `nhwc`"), "{value}");
    let syntax = told("[predict\n");
    assert!(syntax.starts_with("weld/model.toml line 1"), "{syntax}");
    assert!(told(&format!("[predict]\n{} = 1\n", "x".repeat(9000))).contains("one of input"), "long");
}

#[test]
fn sections_name_the_files_that_they_read() {
    let files =
        parse("[embed]\ntokenizer = \"words.json\"\n[predict]\nlabels_file = \"labels.txt\"\n").task_files;
    // Beside a model that is a single file, only these are read.
    for file in [
        "labels.txt",
        "words.json",
        "sentence_bert_config.json",
        "tokenizer_config.json",
        "1_Pooling/config.json",
    ] {
        assert!(files.iter().any(|listed| listed == file), "{file}");
    }
}

#[test]
fn a_task_is_implied_only_where_the_settings_name_none() {
    let export =
        [("task", "detect"), ("names", "['dent']")].map(|(key, value)| (key.to_owned(), value.to_owned()));
    let home = tempfile::tempdir().unwrap();
    let folder = Folder::new(home.path(), &home.path().join("weld.onnx"), Path::new("weld.toml")).unwrap();
    let implied = |text: &str, metadata: &BTreeMap<String, String>| {
        let graph = ScannedModel { metadata: metadata.clone(), ..ScannedModel::default() };
        imply_task(&mut parse(text), &Signature::default(), &folder, &graph)
    };
    let (export, none) = (BTreeMap::from(export), BTreeMap::new());
    assert_eq!(implied("", &export), Some("images"));
    assert_eq!([implied("", &none), implied("[predict]", &export), implied("[embed]", &export)], [None; 3]);
}

/// The tasks of a classifier of two labels.
fn loaded(settings: &Settings, metadata: &[(&str, &str)]) -> Tasks {
    let metadata = metadata.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    let spec =
        |shape: &[i64]| TensorSpec { name: "x".to_owned(), datatype: Datatype::Fp32, shape: shape.to_vec() };
    let signature = Signature { inputs: vec![spec(&[1, 3, 8, 8])], outputs: vec![spec(&[1, 2])] };
    let home = tempfile::tempdir().unwrap();
    let folder = Folder::new(home.path(), &home.path().join("weld.onnx"), Path::new("weld.toml")).unwrap();
    let graph = ScannedModel { metadata, ..ScannedModel::default() };
    let model =
        TaskModel { signature: &signature, folder: &folder, graph: &graph, append_command: &str::to_owned };
    Tasks::open(settings, model, &lineside_node_repository::scan::GraphAnalysis::default(), None).unwrap().0
}

const EXPORT: [(&str, &str); 3] = [("task", "classify"), ("names", "['dent', 'good']"), ("imgsz", "[8, 8]")];

#[test]
fn loaded_task_lists_its_values_with_their_origins() {
    let settings = parse("[predict]\ntop_k = 1\n");
    let tasks = loaded(&settings, &EXPORT);
    let info = tasks.info().remove(0);
    let of = |key: &str| info.settings.iter().find(|setting| setting.key == key).unwrap();
    assert_eq!((&*of("predict.top_k").value, &*of("predict.top_k").origin), ("1", "model.toml"));
    assert_eq!(of("predict.labels").value, "[\"dent\", \"good\"]");
    assert!(tasks.effective_settings(&settings).contains("\nresize = \"crop\"\n"));
}

/// The hashes are of the text that release 75b7c0f hashes for the same settings.
#[test]
fn identity_of_settings_is_the_released_one() {
    let hash = |text: &str, metadata: &[(&str, &str)]| {
        let settings = parse(text);
        Sha256::of(loaded(&settings, metadata).identity(&settings).as_bytes())
    };
    assert_eq!(
        hash("rollout = \"\"\n[instances]\ncount = 2\n", &[]),
        "62de761319e43c478a88ae097f20239b008b6cfd191411b39b7e0831d7659389"
    );
    let written = "[predict]\nmean = [0.485]\nlabels = [\"a\", \"b\"]\n[predict.verdict]\nok = [\"a\"]\n";
    assert_eq!(hash(written, &[]), "6f4380c278dab4a21c9ccfed06ce3c52ceed507dfabd0e473797bef011215ccb");
    assert_eq!(hash("", &EXPORT), "f7e71a7f8961213b14a5e0d4cbfbec469ea16be0a2512c66bc0ef57e6064fcc2");
}
