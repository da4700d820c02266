//! Writes a taught version: its graph, its settings and its report.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use lineside_teach::{Report, THRESHOLD, graphs};
use lineside_wire::{ModelName, ModelVersion, teaching::REPORT_FILE};
use toml::Value;

use super::{
    super::{hub::free_path, limits::Section},
    serving::Serving,
    store::unwritable,
};
use crate::{exit::Failure, output};

/// A node that runs as another user must be able to read them.
const FILE_MODE: u32 = 0o644;
const DIRECTORY_MODE: u32 = 0o755;

/// The files of a version.
pub(super) struct Version<'a> {
    pub(super) model: Vec<u8>,
    pub(super) settings: String,
    pub(super) report: &'a Report,
}

impl Version<'_> {
    /// Writes it into a repository as the model's next version, whole or not at all.
    pub(super) fn write(
        self,
        repository: &Path,
        name: &ModelName,
    ) -> Result<(ModelVersion, PathBuf), Failure> {
        let (version, folder) = next_version(repository, name)?;
        let files = [
            ("model.onnx", self.model),
            ("model.toml", self.settings.into_bytes()),
            (REPORT_FILE, self.report.to_string().into_bytes()),
            ("report.json", serde_json::to_vec_pretty(self.report).expect("a report has only text keys")),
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
pub(super) fn next_version(repository: &Path, name: &ModelName) -> Result<(ModelVersion, PathBuf), Failure> {
    // A repository that does not exist yet has no versions. One that cannot be read cannot be written either.
    let versions = lineside_node::repository_versions(repository).unwrap_or_default();
    let highest = versions.iter().filter(|found| found.name == *name).map(|found| found.version.0).max();
    let version = ModelVersion(highest.unwrap_or(0).saturating_add(1));
    Ok((version, free_path(&repository.join(name.as_str()), Some(version))?))
}

/// The text of `model.toml`. It keeps the serving version's words for the verdict, which stations compare, and of a taught
/// one all settings outside `[predict]`.
pub(super) fn settings(limits: Option<&Section>, serving: Option<&Serving>) -> String {
    let mut kept = serving.map(|serving| serving.settings.clone()).unwrap_or_default();
    let earlier = kept.remove("predict").and_then(|predict| predict.get("threshold")?.as_float());
    if let Some(earlier) = earlier.filter(|earlier| *earlier != f64::from(THRESHOLD)) {
        output::note(format_args!(
            "warning: the serving version's threshold {earlier} is not kept, because the scores have a new scale"
        ));
    }
    let [pass, fail] = match serving.map(|serving| &serving.verdicts[..]) {
        Some([pass, fail]) => [pass.as_str(), fail],
        Some(_) | None => ["OK", "NOK"],
    }
    .map(Value::from);
    let (score, heatmap) = (graphs::SCORE, graphs::HEATMAP);
    let predict = format!(
        r#"[predict]
# A higher score fails. {REPORT_FILE} has the errors at other thresholds.
threshold = {THRESHOLD}
anomaly = true
output = "{score}"
heatmap_output = "{heatmap}"
resize = "stretch"
filter = "bilinear"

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
        let after: toml::Table = settings(None, Some(&serving)).parse().unwrap();
        assert_eq!(
            (&after["instances"], &after["rollout"]),
            (&serving.settings["instances"], &serving.settings["rollout"])
        );
        assert_eq!(after["predict"]["verdict"]["fail"].as_str(), Some("\"schlecht\"\n"));
        assert_eq!(after["predict"].get("size"), None);
    }
}
