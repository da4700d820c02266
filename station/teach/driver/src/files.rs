//! Writes a taught version: its graph, its settings and its report.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use lineside_teach::{Earlier, Report, THRESHOLD, graphs};
use lineside_wire::{ModelName, ModelVersion, teaching::REPORT_FILE};
use toml::Value;

use crate::{
    Error,
    image_limits::Section,
    serving::{REPORT_JSON, Serving, read_report},
    store::unwritable,
};

/// A node that runs as another user must be able to read them.
const FILE_MODE: u32 = 0o644;
const DIRECTORY_MODE: u32 = 0o755;

/// Names that show a model's directory to be a version itself, so that no other version can be put into it.
const UNVERSIONED: [&str; 4] = ["onnx", "model.onnx", "model.gguf", "genai_config.json"];

/// The files of a version.
pub struct Version<'a> {
    pub model: Vec<u8>,
    pub settings: String,
    pub report: &'a Report,
}

impl Version<'_> {
    /// Writes it into a repository as the model's next version, whole or not at all.
    pub fn write(self, repository: &Path, name: &ModelName) -> Result<(ModelVersion, PathBuf), Error> {
        let (version, folder) = next_version(repository, name)?;
        let files = [
            ("model.onnx", self.model),
            ("model.toml", self.settings.into_bytes()),
            (REPORT_FILE, self.report.to_string().into_bytes()),
            (REPORT_JSON, serde_json::to_vec_pretty(self.report).expect("a report has only text keys")),
        ];
        let write = || {
            let model = repository.join(name.as_str());
            fs::create_dir_all(&model)?;
            // A node that watches the repository ignores a hidden directory.
            let hidden = tempfile::Builder::new().prefix(".teach-").tempdir_in(&model)?;
            for (name, bytes) in &files {
                lineside_disk::write_whole(&hidden.path().join(name), bytes, FILE_MODE)?;
            }
            fs::set_permissions(hidden.path(), Permissions::from_mode(DIRECTORY_MODE))?;
            lineside_disk::rename(hidden.path(), &folder)
        };
        write().map_err(|error: io::Error| unwritable(&folder, &error))?;
        Ok((version, folder))
    }
}

/// The number after the model's highest version in a repository, and its directory.
pub fn next_version(repository: &Path, name: &ModelName) -> Result<(ModelVersion, PathBuf), Error> {
    // A repository that does not exist yet has no versions. One that cannot be read cannot be written either.
    let versions = lineside_node::repository_versions(repository).unwrap_or_default();
    let highest = versions.iter().filter(|found| found.name == *name).map(|found| found.version.0).max();
    let version = ModelVersion(highest.unwrap_or(0).saturating_add(1));
    Ok((version, free_path(&repository.join(name.as_str()), Some(version))?))
}

/// The place of a version in a model's directory, or that directory itself, if it is not in use.
pub fn free_path(model: &Path, version: Option<ModelVersion>) -> Result<PathBuf, Error> {
    let path = version.map_or_else(|| model.to_owned(), |version| model.join(version.to_string()));
    let (why, remedy) = if path.exists() {
        ("it already exists", "give another --name, --version or --to".to_owned())
    } else if UNVERSIONED.iter().any(|name| model.join(name).exists()) {
        (
            "the model there has no version directories",
            format!("move its files into {}/1 first", model.display()),
        )
    } else {
        return Ok(path);
    };
    Err(Error::new(format!("cannot write {}", path.display()), why, remedy))
}

/// The report of a model's highest version in a repository, if that has one.
pub(crate) fn last_report(repository: &Path, name: &ModelName) -> Result<Option<Earlier>, Error> {
    let (ModelVersion(next), folder) = next_version(repository, name)?;
    read_report(&folder.with_file_name((next - 1).to_string()).join(REPORT_JSON))
}

/// The text of `model.toml`. It keeps the serving version's words for the verdict, which stations compare, and of a taught
/// one all settings outside `[predict]`.
pub fn settings(limits: Option<&Section>, bit_depth: Option<u8>, serving: Option<&Serving>) -> String {
    let mut kept = serving.map(|serving| serving.settings.clone()).unwrap_or_default();
    kept.remove("predict");
    let [pass, fail] = match serving.map(|serving| &serving.verdicts[..]) {
        Some([pass, fail]) => [pass.as_str(), fail],
        Some(_) | None => ["OK", "NOK"],
    }
    .map(Value::from);
    let (score, heatmap) = (graphs::SCORE, graphs::HEATMAP);
    let bit_depth = bit_depth.map(|bits| format!("bit_depth = {bits}\n")).unwrap_or_default();
    let predict = format!(
        r#"[predict]
# A higher score fails. {REPORT_FILE} has the errors at other thresholds.
threshold = {THRESHOLD}
anomaly = true
output = "{score}"
heatmap_output = "{heatmap}"
resize = "stretch"
filter = "bilinear"
{bit_depth}
[predict.verdict]
pass = {pass}
fail = {fail}
"#
    );
    let gap = if kept.is_empty() { "" } else { "\n" };
    format!("{kept}{gap}{predict}{}", limits.map(ToString::to_string).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_version_keeps_the_verdicts_words_and_the_other_sections() {
        let before = "instances = 1\n[rollout]\nshare = 0.1\n[predict]\nsize = [8, 8]\n";
        let verdicts = ["gut", "\"schlecht\"\n"].map(str::to_owned).into();
        let serving = Serving { verdicts, settings: before.parse().unwrap(), ..Serving::default() };
        let after: toml::Table = settings(None, None, Some(&serving)).parse().unwrap();
        assert_eq!(
            (&after["instances"], &after["rollout"]),
            (&serving.settings["instances"], &serving.settings["rollout"])
        );
        assert_eq!(after["predict"]["verdict"]["fail"].as_str(), Some("\"schlecht\"\n"));
        assert_eq!(after["predict"].get("size"), None);
    }
}
