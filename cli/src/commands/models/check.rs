//! `lineside models check`: validates a model repository without a cluster.

use std::{
    fmt::Write as _,
    path::{Path, PathBuf},
};

use clap::Args;
use lineside_node::{
    Examination, ExamineError, ExaminedModel, ExaminedVersion, Opening, Outlook, examine, examine_one,
    folder_of_graph, runtime,
};
use lineside_wire::display::printable;

use super::list::{TaskLine, batching_text, specs, task_lines};
use crate::{
    config::Config,
    exit::{Exit, Failure, Outcome},
    member,
    output::{self, Format, FormatArgs, Table, size},
    shared_args::{SettingsArgs, flags},
};

/// `lineside models check`.
#[derive(Debug, Args)]
pub(super) struct CheckArgs {
    /// The model repository, or one model file or folder in it
    #[arg(value_name = "DIRECTORY|FILE")]
    path: PathBuf,
    /// Also show each model's settings and file details
    #[arg(short, long)]
    verbose: bool,
    /// Also load, run and measure the models with ONNX Runtime, as a node would
    #[arg(long)]
    run: bool,
    /// The ONNX Runtime library [default: searched for]
    #[arg(long, value_name = "PATH", requires = "run")]
    onnxruntime: Option<String>,
    #[command(flatten)]
    settings: SettingsArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl CheckArgs {
    /// Checks the models and prints the results. Fails if anything in the repository is unusable.
    pub(super) fn run(self) -> Outcome {
        let opening = if self.run { Some(opening(self.settings, self.onnxruntime)?) } else { None };
        let examination = if self.path.is_file() {
            examine_file(&self.path, opening.as_ref())
        } else if is_model_folder(&self.path) {
            examine_folder(&self.path, opening.as_ref())
        } else {
            examine(&self.path, opening.as_ref())
        };
        let examination = examination.map_err(|error| {
            let remedy =
                "name a directory of models, NAME/VERSION/model.onnx or NAME.onnx, or one of these files";
            Failure::new(Exit::Failure, "cannot check the models", error, remedy)
        })?;
        match self.format.output {
            Format::Json => output::json(&examination)?,
            Format::Table => {
                output::data(table(&examination))?;
                output::data(if self.verbose || self.run {
                    details(&examination, self.verbose)
                } else {
                    warnings(&examination)
                })?;
                output::data(tasks(&examination))?;
            }
        }
        if examination.models.is_empty() && examination.refused.is_empty() {
            output::note("there are no models: expected NAME/VERSION/model.onnx or NAME.onnx");
        } else if opening.is_none() {
            let more = if self.verbose { "" } else { "; -v shows their settings" };
            output::note(format_args!(
                "no model was opened: --run opens, runs and measures those that would serve{more}"
            ));
        }
        Ok(if examination.is_good() { Exit::Ok } else { Exit::Failure })
    }
}

/// Returns whether a directory is one exported or downloaded model, rather than a repository with a model called
/// `model` or `onnx`.
fn is_model_folder(directory: &Path) -> bool {
    let has = |path: &str| directory.join(path).exists();
    let is_described = has("config.json") || has("preprocessor_config.json");
    // A pipeline or a WebAssembly module in a repository would not be called `model`.
    let is_named_model = has("model.wasm") || (has("model.toml") && !has("model.onnx") && !has("model"));
    has("weights/onnx")
        || has("config.pbtxt")
        || is_named_model
        || (is_described && (has("model.onnx") || has("onnx") || has_one_graph(directory)))
}

/// Whether a directory has exactly one `*.onnx` and no directory of other models.
fn has_one_graph(directory: &Path) -> bool {
    let paths = |directory: &Path| -> Vec<PathBuf> {
        std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
    };
    let is_graph = |path: &Path| path.extension().is_some_and(|extension| extension == "onnx");
    let is_version =
        |path: &Path| path.file_name().is_some_and(|name| name.to_string_lossy().parse::<u64>().is_ok());
    let is_model = |path: &Path| paths(path).iter().any(|within| is_graph(within) || is_version(within));
    let entries = paths(directory);
    let graphs: Vec<_> = entries.iter().filter(|path| is_graph(path)).collect();
    // `NAME.toml` is read only at the top of a repository.
    matches!(graphs[..], [graph] if !graph.with_extension("toml").exists())
        && !entries.iter().any(|path| is_model(path))
}

/// Checks one model's folder as if it were in a repository: `NAME/` or `NAME/VERSION/`.
fn examine_folder(folder: &Path, opening: Option<&Opening>) -> Result<Examination, ExamineError> {
    let folder = std::path::absolute(folder).unwrap_or_else(|_| folder.to_owned());
    let text = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let version = text(&folder).parse::<u64>().ok();
    let directory = folder.parent().filter(|_| version.is_some()).unwrap_or(&folder);
    let mut examination = examine_one(directory.parent().unwrap_or(directory), &text(directory), opening)?;
    for model in &mut examination.models {
        model.versions.retain(|found| version.is_none_or(|version| found.version.0 == version));
    }
    Ok(examination)
}

/// Checks the model that a file belongs to, with the settings next to it.
fn examine_file(file: &Path, opening: Option<&Opening>) -> Result<Examination, ExamineError> {
    // A bare file name has no parent directory to inspect.
    let file = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
    let directory = file.parent().unwrap_or(Path::new("/"));
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let is_numbered = directory.file_name().is_some_and(|name| name.to_string_lossy().parse::<u64>().is_ok());
    let folder = folder_of_graph(Path::new("/"), &file);
    let is_of_version = is_numbered && (name == "model.onnx" || name.ends_with(".gguf"));
    if is_of_version
        || name == "model.wasm"
        || (name == "model.toml" && is_model_folder(folder))
        || (name == "model.onnx" && is_model_folder(folder))
    {
        return examine_folder(folder, opening);
    }
    examine_one(directory, &file.file_stem().unwrap_or_default().to_string_lossy(), opening)
}

fn opening(settings: SettingsArgs, library: Option<String>) -> Result<Opening, Failure> {
    opening_for(&settings.load(flags([("node.onnxruntime", "--onnxruntime", library)]))?.config)
}

/// Returns the options with which a node with these settings loads models.
pub(super) fn opening_for(config: &Config) -> Result<Opening, Failure> {
    let library = runtime::find(config.node.onnxruntime.as_deref())?.path;
    // Use a validation run as a node does, so that a model that crashes its process does not end this one.
    let trial = config.node.trial.then(|| member::trial(&config.node)).transpose()?;
    Ok(Opening { library, trial })
}

/// Returns the table of versions and states that a node would log at startup.
fn table(examination: &Examination) -> Table {
    let mut table = Table::new(["MODEL", "VERSION", "STATE", "REASON"]);
    for ExaminedModel { name, versions, .. } in &examination.models {
        for ExaminedVersion { version, outlook, reason, .. } in versions {
            table.row([
                name.to_string(),
                version.to_string(),
                outlook.as_str().to_owned(),
                reason.clone().unwrap_or_default(),
            ]);
        }
    }
    for refused in &examination.refused {
        let path = refused.path.display().to_string();
        table.row([path, String::new(), "NO MODEL".to_owned(), refused.reason.clone()]);
    }
    table
}

/// Returns the warnings about the models' settings.
fn warnings(examination: &Examination) -> String {
    let mut text = String::new();
    for ExaminedModel { name, warnings, versions, .. } in &examination.models {
        for warning in warnings.iter().chain(versions.iter().flat_map(|version| &version.warnings)) {
            comment(&mut text, &format!("warning: {name}: "), warning);
        }
    }
    text
}

/// Returns a paragraph for each version that has a task, or a reason for having none.
fn tasks(examination: &Examination) -> String {
    let mut text = String::new();
    for ExaminedModel { name, versions, .. } in &examination.models {
        for ExaminedVersion { version, tasks, task_rejection, .. } in versions {
            let lines = task_lines(tasks, task_rejection);
            if !lines.is_empty() {
                let _ = writeln!(text, "\n# {name} version {version}");
            }
            for line in lines {
                let _ = match line {
                    TaskLine::Fact(fact) => writeln!(text, "#   {fact}"),
                    TaskLine::Command(command) => writeln!(text, "{command}"),
                };
            }
        }
    }
    text
}

/// Returns a paragraph for each model: facts about its versions as comments, then its settings as TOML if
/// `has_settings`.
fn details(examination: &Examination, has_settings: bool) -> String {
    let mut text = String::new();
    for ExaminedModel { name, source, settings, warnings, versions } in &examination.models {
        // The table already says why a model is unusable.
        let is_usable = versions.iter().any(|version| version.outlook != Outlook::Unavailable);
        let from = match source {
            _ if settings.is_empty() => continue,
            Some(source) => source.as_str(),
            None if !is_usable => continue,
            None => "no file: all defaults",
        };
        comment(&mut text, &format!("\n# {name}: settings from "), from);
        for warning in warnings {
            comment(&mut text, "# warning: ", warning);
        }
        for version in versions {
            facts(&mut text, version, warnings);
        }
        if has_settings {
            text.push_str(settings);
        }
    }
    text
}

fn facts(text: &mut String, version: &ExaminedVersion, printed: &[String]) {
    let head = format!("# version {}", version.version);
    if let Some(file) = &version.file {
        let opsets = file.opsets.iter().map(|(domain, number)| format!("{domain} {number}"));
        let opsets = opsets.collect::<Vec<_>>().join(", ");
        let mut description = format!("{}, sha256 {}", size(file.bytes), file.sha256);
        if !opsets.is_empty() {
            let _ = write!(description, ", opset {opsets}");
        }
        if !file.producer.is_empty() {
            let _ = write!(description, ", made by {}", file.producer);
        }
        comment(text, &format!("{head}: "), &description);
        if let Some(gguf) = &file.gguf {
            comment(text, &format!("{head} is "), &gguf.to_string());
        }
        for weights in &file.external {
            comment(text, &format!("{head} has weights in "), &weights.display().to_string());
        }
    }
    version.warnings.iter().for_each(|warning| comment(text, "# warning: ", warning));
    let Some(engine) = &version.engine else { return };
    comment(text, &format!("{head} takes "), &specs(&version.inputs));
    comment(text, &format!("{head} gives "), &specs(&version.outputs));
    let finding = if engine.finding.is_empty() { String::new() } else { format!(": {}", engine.finding) };
    comment(
        text,
        &format!("{head} runs on {}, ", engine.provider),
        &format!("{}{finding}", batching_text(engine)),
    );
    if engine.memory_bytes > 0 {
        comment(text, &format!("{head} takes about "), &format!("{} of memory", size(engine.memory_bytes)));
    }
    for warning in engine
        .warnings
        .iter()
        .filter(|warning| !printed.contains(warning) && **warning != engine.task_rejection)
    {
        comment(text, "# warning: ", warning);
    }
}

/// Appends a line. Replaces control characters in the value, which comes from a file and must not control the terminal.
fn comment(text: &mut String, head: &str, value: &str) {
    let value = printable(value);
    // Writing to a String cannot fail.
    let _ = writeln!(text, "{head}{value}");
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Returns a repository with a valid model, an invalid one, and a file with an invalid name.
    fn repository() -> tempfile::TempDir {
        let home = tempfile::tempdir().unwrap();
        let put = |path: &str, bytes: &[u8]| {
            let path = home.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        };
        let add = concat!(env!("CARGO_MANIFEST_DIR"), "/../models/repository/add/1/model.onnx");
        put("add/1/model.onnx", &fs::read(add).unwrap());
        put("add/config.pbtxt", b"model_warmup {}\n");
        put("weld/1/model.onnx", b"\x1b[2J");
        put("a b.onnx", b"x");
        home
    }

    #[test]
    fn folder_may_have_one_graph_of_any_name() {
        let (folder, repository) = (tempfile::tempdir().unwrap(), repository());
        fs::write(folder.path().join("net.onnx"), b"x").unwrap();
        assert!(!is_model_folder(folder.path()));
        for home in [&folder, &repository] {
            fs::write(home.path().join("config.json"), b"{}").unwrap();
        }
        assert!(is_model_folder(folder.path()) && !is_model_folder(repository.path()));
    }

    #[test]
    fn a_repository_is_reported_model_by_model() {
        let home = repository();
        let examination = examine(home.path(), None).unwrap();
        assert!(!examination.is_good());
        let table = table(&examination).to_string();
        let states: Vec<_> = table
            .lines()
            .skip(1)
            .map(|line| line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect::<Vec<_>>())
            .collect();
        assert_eq!(states[0], ["add", "1", "READY", "-"]);
        assert_eq!(states[1][..3], ["weld", "1", "UNAVAILABLE"]);
        assert_eq!(states[2][..3], ["a b.onnx", "-", "NO MODEL"]);
        let details = details(&examination, true);
        assert!(details.starts_with(
            "\n# add: settings from add/config.pbtxt\n# warning: add/config.pbtxt line 1: model_warmup"
        ));
        assert!(details.contains("# version 1: ") && details.contains(", opset ai.onnx "), "{details}");
        assert!(
            details.contains(
                "\nversions = \"latest\"\ncopies = 0\nplace = \"\"\nrollout = \"\"\n\
                 # rollout_nok_difference: a fall by half\n# keep_loaded: false\n# idle_timeout: `node.idle_timeout`\n\n[instances]\n"
            ),
            "{details}"
        );
        assert!(!details.contains('\u{1b}') && !details.contains("weld"), "{details}");
    }

    #[test]
    fn a_file_is_checked_with_the_settings_next_to_it() {
        let home = repository();
        let examine_path = |path: &str| examine_file(&home.path().join(path), None).unwrap();
        let add = examine_path("add/1/model.onnx");
        assert!(add.is_good() && add.models.len() == 1, "{add:?}");
        assert_eq!(
            (add.models[0].name.as_str(), add.models[0].source.as_deref()),
            ("add", Some("add/config.pbtxt"))
        );
        assert!(warnings(&add).starts_with("warning: add: add/config.pbtxt line 1: "), "{}", warnings(&add));
        let none = examine_path("a b.onnx");
        assert_eq!((none.models.len(), none.refused.len(), none.is_good()), (0, 1, false));
    }

    #[test]
    fn downloaded_folder_is_one_model_with_its_rejection() {
        let home = repository();
        let folder = home.path().join("speech");
        fs::create_dir_all(folder.join("onnx")).unwrap();
        fs::copy(home.path().join("add/1/model.onnx"), folder.join("onnx/model.onnx")).unwrap();
        fs::write(folder.join("config.json"), r#"{"architectures": ["Wav2Vec2ForCTC"]}"#).unwrap();
        assert!(is_model_folder(&folder) && !is_model_folder(home.path()));
        let examination = examine_folder(&folder, None).unwrap();
        assert_eq!(examine_file(&folder.join("onnx/model.onnx"), None).unwrap(), examination);
        let text = tasks(&examination);
        assert!(
            text.starts_with("\n# speech version 1\n#   no task: ") && text.contains("speech recognition"),
            "{text}"
        );
    }

    #[test]
    fn a_missing_directory_fails_with_a_remedy() {
        let args = |directory: &std::path::Path| CheckArgs {
            path: directory.to_owned(),
            verbose: false,
            run: false,
            onnxruntime: None,
            settings: SettingsArgs::default(),
            format: FormatArgs { output: Format::Table },
        };
        let home = repository();
        let failure = args(&home.path().join("nowhere")).run().unwrap_err();
        assert_eq!(failure.exit, Exit::Failure);
        assert!(failure.text().contains("fix: name a directory of models"), "{}", failure.text());
    }
}
