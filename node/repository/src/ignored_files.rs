//! Warns about files that are meant for a model but ignored, so that it does not serve as its owner expects.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs,
    path::{Component, Path},
};

use crate::{ModelFormat, layout::SETTINGS_FILES, listing::files::Files};
use crate::{
    export::folder_of_graph, foreign::is_gguf, language_model::language_model_error, layout::DESCRIPTIONS,
};

/// The maximum number of files of one directory that get a warning, because warnings are sent with the model's state.
const NAMED_MAX: usize = 4;

impl Files {
    /// Returns a warning for each ignored file. This lists directories, so call it on load rather than on every scan.
    pub fn unread(&self) -> Vec<String> {
        if self.format() == ModelFormat::Pipeline {
            return Vec::new();
        }
        let Ok(model) = self.model.strip_prefix(&self.repository) else { return Vec::new() };
        let Some(Component::Normal(first)) = model.components().next() else { return Vec::new() };
        let first = Path::new(first);
        let Some(version) = model.parent().filter(|_| first != model) else {
            let expected = first.with_extension("toml");
            let mut warnings = self.misnamed(Path::new(""), &expected, Some(first.as_os_str()));
            warnings.extend(self.unowned(first));
            return warnings;
        };
        let [own, triton] = SETTINGS_FILES.map(Path::new);
        let mut warnings = self.misnamed(first, own, Some(first.as_os_str()));
        warnings.extend(self.misnamed(first, triton, None));
        let folder = folder_of_graph(&self.repository, &self.model);
        let folder = folder.strip_prefix(&self.repository).unwrap_or(version);
        if folder.parent() == Some(first) {
            warnings.extend(self.misnamed(folder, own, None));
        }
        if folder != version && self.repository.join(version).join(own).exists() {
            let file = version.join(own);
            warnings.push(format!("{} is ignored: move it to {}", file.display(), folder.display()));
        }
        // A GGUF file is self-contained, so the files downloaded with it do not matter.
        let defect = language_model_error(&self.repository.join(version)).filter(|_| !is_gguf(model));
        warnings.extend(defect.map(|defect| format!("it generates no text: {defect}")));
        warnings
    }

    /// Warns about model descriptions at the repository's root, which the single-file `model` may share with other
    /// models.
    fn unowned(&self, model: &Path) -> Option<String> {
        let found: Vec<_> =
            DESCRIPTIONS.into_iter().filter(|name| self.repository.join(name).is_file()).collect();
        (!found.is_empty() && !is_gguf(model)).then(|| {
            format!(
                "{} {} ignored at the top of the repository: if it describes this model, put both into a directory {}/",
                found.join(", "),
                if found.len() == 1 { "is" } else { "are" },
                model.with_extension("").display()
            )
        })
    }

    /// Warns about misnamed variants of the missing file `expected`: another letter case, an extra extension that
    /// Windows hides, or settings named after the `model`.
    fn misnamed(&self, directory: &Path, expected: &Path, model: Option<&OsStr>) -> Vec<String> {
        let at = self.repository.join(directory);
        // On a Windows share, this also finds `Model.toml`, which is then read.
        if at.join(expected).exists() {
            return Vec::new();
        }
        let expected = expected.display();
        let near = ["", ".txt", ".toml"].map(|ending| format!("{expected}{ending}")).into_iter();
        let near: Vec<_> = near.chain(model.map(|model| format!("{}.toml", model.display()))).collect();
        let names = fs::read_dir(at).into_iter().flatten().flatten().map(|file| file.file_name());
        let misnamed_files: BTreeSet<_> =
            names.filter(|name| near.iter().any(|near| name.eq_ignore_ascii_case(near))).collect();
        let warning =
            |name| format!("{} is ignored: rename it to {expected}", directory.join(name).display());
        misnamed_files.into_iter().take(NAMED_MAX).map(warning).collect()
    }
}
