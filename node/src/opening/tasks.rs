//! Sets up the tasks of a version, for a load and for `lineside models check`.

use std::{fs, path::Path};

use lineside_node_repository::{
    Files, LoadError, ModelFormat, Signature,
    language_model::folder_of,
    scan::{GraphAnalysis, ScannedModel},
    settings::{Settings, Source},
};
use lineside_node_runtime::backend::{Session, guarded};
use lineside_node_tasks::{TaskModel, Tasks, check_sections, schema};

/// A version whose settings were read and whose graph was scanned.
#[derive(Clone, Copy)]
pub(crate) struct ScannedVersion<'a> {
    /// The operator's repository. A replica is stored in another one.
    pub(crate) repository: &'a Path,
    pub(crate) files: &'a Files,
    pub(crate) source: &'a Source,
    pub(crate) settings: &'a Settings,
    pub(crate) graph: &'a ScannedModel,
}

impl ScannedVersion<'_> {
    /// Returns the version's tasks and warnings about them. With a `session`, the tasks are probed.
    ///
    /// # Errors
    /// A configured task does not match the model.
    pub(crate) fn tasks(
        self,
        signature: &Signature,
        analysis: &GraphAnalysis,
        session: Option<&mut dyn Session>,
    ) -> Result<(Tasks, Vec<String>), LoadError> {
        let folder = self
            .files
            .folder(self.settings)
            .map_err(|error| LoadError::Settings(format!("the repository cannot be read: {error}")))?;
        let append_command = |toml: &str| self.append_command(toml);
        let model =
            TaskModel { signature, folder: &folder, graph: self.graph, append_command: &append_command };
        guarded(|| Tasks::open(self.settings, model, analysis, session))?
            .map_err(|error| LoadError::Settings(self.source.tell(&error)))
    }

    /// Returns the shell command that appends `toml` to the version's settings, such that the cluster picks it up.
    fn append_command(self, toml: &str) -> String {
        let Files { repository, settings, .. } = self.files;
        let append = |file: &Path| {
            let file = file.display().to_string().replace('\'', r"'\''");
            // The empty line ends a last line that has no line break.
            format!("cat >> '{file}' <<'EOF'\n\n{toml}\nEOF")
        };
        if fs::canonicalize(self.repository).is_ok_and(|own| own == *repository) {
            return append(&repository.join(settings));
        }
        // A replica is never edited in place. Its settings are in the model's directory, as `pull` writes them.
        let name = settings.iter().next().unwrap_or_default().display();
        format!("lineside models pull {name}\n{}\nlineside models push {name}", append(settings))
    }
}

/// Reads and checks the settings at a place in a repository.
pub(crate) fn read_settings(root: &Path, place: &Path) -> Result<(Source, Settings), LoadError> {
    let (source, settings) = Source::read(root, place, schema())?;
    settings
        .check(None)
        .and_then(|()| check_sections(&settings))
        .map_err(|wrong| LoadError::Settings(source.tell(&wrong)))?;
    Ok((source, settings))
}

/// Derives the tasks from the tensors that the graph declares. ONNX Runtime may infer more about the tensors, so
/// settings that do not match them are not reported.
pub(crate) fn declared_tasks(files: &Files, graph: &ScannedModel, analysis: &GraphAnalysis) -> Option<Tasks> {
    if files.format() != ModelFormat::Onnx || graph.gguf.is_some() || folder_of(&files.model).is_some() {
        return None;
    }
    let (source, settings) = read_settings(&files.repository, &files.settings).ok()?;
    let signature = Signature::declared_in(&files.model).filter(|_| settings.sequence.is_none())?;
    let version =
        ScannedVersion { repository: &files.repository, files, source: &source, settings: &settings, graph };
    version.tasks(&signature, analysis, None).ok().map(|(tasks, _)| tasks)
}
