//! Finds and parses a model's settings file, and formats its errors.
//!
//! The settings are in `model.toml`, or else in Triton's `config.pbtxt` in the same directory. If the model's directory
//! has neither, they are in `NAME.toml` beside that directory.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use lineside_disk::{
    text::{self, NotText},
    toml_hint::with_hint,
};
use lineside_wire::{ModelName, display::printable, spelling};
use serde::Deserialize as _;
use toml::{
    Spanned,
    de::{DeTable, DeValue, Deserializer, ValueDeserializer},
};

use super::{
    SettingError, Settings, TaskSchema,
    pbtxt::{self, Config},
};
use crate::LoadError;

/// The settings file in a model's directory.
const SETTINGS_FILE: &str = "model.toml";

/// Triton's settings file, in the same location as `model.toml`. At the repository's root, it belongs to no model.
const TRITON_FILE: &str = "config.pbtxt";

/// The largest settings file: ten times what a model with every key and a thousand labels needs.
const SETTINGS_BYTES_MAX: u64 = 64 << 10;

/// The maximum number of warnings about one file, because they are sent with the model's state.
const WARNINGS_MAX: usize = 32;

/// The longest word for which a spelling suggestion is computed.
const WORD_BYTES_MAX: usize = 64;

/// Returns the path of a model's settings within the repository, whether or not the file exists. All versions share it,
/// whatever their layout, so a second version that is added beside `weld.onnx` has the settings of the first.
pub(crate) fn settings_place(root: &Path, name: &ModelName) -> PathBuf {
    let directory = Path::new(name.as_str());
    let own = directory.join(SETTINGS_FILE);
    let is_present = |path: &Path| fs::symlink_metadata(root.join(path)).is_ok();
    let has_own = is_present(&own) || is_present(&directory.join(TRITON_FILE));
    let beside = beside_directory(directory);
    if has_own || (!is_present(&beside) && root.join(directory).is_dir()) { own } else { beside }
}

/// Returns the files that may hold the settings whose path is `place`.
pub(crate) fn settings_files(place: &Path) -> impl Iterator<Item = PathBuf> {
    [place.to_owned()].into_iter().chain(triton_path(place))
}

/// The text of a settings file within the repository, if it can be read.
pub(crate) fn settings_text(root: &Path, path: &Path) -> Option<String> {
    read_inside(root, &root.join(path), SETTINGS_BYTES_MAX).ok()
}

/// `weld.toml`, beside the directory `weld`.
fn beside_directory(directory: &Path) -> PathBuf {
    let mut name = directory.as_os_str().to_owned();
    name.push(".toml");
    PathBuf::from(name)
}

/// The source of a settings file, kept for error messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Source {
    /// The file's path within the repository.
    name: String,
    text: String,
    /// Whether the file exists.
    is_present: bool,
    /// The line of each setting, for a `config.pbtxt`, whose fields have other names.
    key_lines: Vec<(&'static str, usize)>,
    /// Warnings for the file's author.
    warnings: Vec<String>,
}

impl Source {
    /// Reads the settings at `path` within the repository, or else the `config.pbtxt` beside it. A missing file counts
    /// as empty.
    ///
    /// # Errors
    /// The file is unreadable or invalid. The message names the file, the line and the key.
    pub fn read(repository: &Path, path: &Path, schema: TaskSchema) -> Result<(Self, Settings), LoadError> {
        let name = path.display().to_string();
        let root = fs::canonicalize(repository)
            .map_err(|error| LoadError::Settings(format!("{name} cannot be read: {error}")))?;
        let triton = triton_path(path);
        let mut source = match read_inside(&root, &root.join(path), SETTINGS_BYTES_MAX) {
            Ok(text) => Self { name, text, is_present: true, ..Self::default() },
            Err(ReadError::Missing) => {
                return match &triton {
                    Some(triton) => Self::read_triton(&root, triton, name),
                    None => Ok((Self { name, ..Self::default() }, Settings::default())),
                };
            }
            Err(error) => return Err(LoadError::Settings(format!("{name} {error}"))),
        };
        let settings = source.parse(schema)?;
        source.warn_of_others(&root, triton.into_iter().chain(beside(path)));
        Ok((source, settings))
    }

    /// Warns about settings files in other locations, which are ignored.
    fn warn_of_others(&mut self, root: &Path, others: impl Iterator<Item = PathBuf>) {
        for other in others.filter(|other| root.join(other).exists()) {
            self.warnings.push(format!(
                "{} is ignored, because {} takes precedence",
                other.display(),
                self.name
            ));
        }
    }

    fn read_triton(root: &Path, path: &Path, instead_of: String) -> Result<(Self, Settings), LoadError> {
        let name = path.display().to_string();
        let text = match read_inside(root, &root.join(path), SETTINGS_BYTES_MAX) {
            Ok(text) => text,
            Err(ReadError::Missing) => {
                return Ok((Self { name: instead_of, ..Self::default() }, Settings::default()));
            }
            Err(error) => return Err(LoadError::Settings(format!("{name} {error}"))),
        };
        let directory = path.parent().and_then(Path::file_name).and_then(|directory| directory.to_str());
        let config = pbtxt::read(&text, directory).map_err(|error| {
            let field = if error.field.is_empty() { String::new() } else { format!(", {}", error.field) };
            let message = format!("{name} line {}{field}: {}", error.line, error.reason);
            LoadError::Settings(printable(&message))
        })?;
        let Config { settings, warnings, key_lines } = config;
        let warnings = warnings.into_iter().map(|(line, text)| {
            let message = format!("{name} line {line}: {text}");
            printable(&message)
        });
        let mut warnings: Vec<_> = warnings.collect();
        if warnings.len() > WARNINGS_MAX {
            let more = warnings.len() - (WARNINGS_MAX - 1);
            warnings.truncate(WARNINGS_MAX - 1);
            warnings.push(format!("{name}: there are {more} more warnings"));
        }
        let mut source = Self { name, text, is_present: true, key_lines, warnings };
        source.warn_of_others(root, beside(path).into_iter());
        Ok((source, settings))
    }

    /// The file's path within the repository, if there is one.
    pub fn path(&self) -> Option<&str> {
        self.is_present.then_some(self.name.as_str())
    }

    /// The file's text; empty if there is none.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Prefixes a message with the file's name and a line number, counted from 1.
    pub fn at(&self, line: usize, message: &str) -> String {
        format!("{} line {line}: {message}", self.name)
    }

    /// Returns the warnings for the file's author.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Adds to [`Self::warnings`].
    pub fn warn(&mut self, warnings: Vec<String>) {
        self.warnings.extend(warnings);
    }

    fn parse(&self, schema: TaskSchema) -> Result<Settings, LoadError> {
        let mut top_keys = Vec::new();
        let parsed = DeTable::parse(&self.text).and_then(|mut document| {
            document.get_mut().iter_mut().for_each(|(_, value)| accept_whole_floats(value, &self.text));
            let keys = document.get_ref().keys();
            top_keys.extend(keys.map(|key| (key.span(), key.get_ref().to_string())));
            let mut take = |name: &'static str| document.get_mut().remove(name);
            let sections: Vec<_> =
                schema.iter().filter_map(|section| Some((section, take(section.name)?))).collect();
            let mut settings = Settings::deserialize(Deserializer::from(document))?;
            for (section, value) in sections {
                settings.task_files.extend((section.check)(value.clone().into())?);
                settings
                    .tasks
                    .insert(section.name, toml::Value::deserialize(ValueDeserializer::from(value))?);
            }
            Ok(settings)
        });
        let settings = parsed.map_err(|error| {
            let offset = error.span().map_or(0, |span| span.start);
            let number = self.line_at(offset);
            let line = self.text.lines().nth(number - 1).unwrap_or_default();
            let key = line.split(['=', '#']).next().unwrap_or_default().trim();
            let message = with_hint(error.message(), &self.text, offset);
            let mut report = format!("{} line {number}", self.name);
            match unknown_key(error.message()) {
                Some((key, mut known)) => {
                    // `Settings` does not know the sections of tasks, which may be what was meant.
                    if top_keys.iter().any(|(span, _)| error.span().as_ref() == Some(span)) {
                        known.extend(schema.iter().map(|section| section.name));
                    }
                    report += &format!(": there is no key {key:?} here");
                    report += &match nearest(key, &known) {
                        Some(near) => format!("; did you mean {near:?}?"),
                        None => format!("; expected one of {}", known.join(", ")),
                    };
                }
                None if key.is_empty() => report += &format!(": {message}"),
                None => report += &format!(", {key}: {message}"),
            }
            LoadError::Settings(report.lines().collect::<Vec<_>>().join(" "))
        })?;
        let misplaced = top_keys.iter().find_map(|(span, key)| {
            let reason = settings.misplaced(key)?;
            Some(format!("{} line {}, {key}: {reason}", self.name, self.line_at(span.start)))
        });
        misplaced.map_or(Ok(settings), |why| Err(LoadError::Settings(why)))
    }

    fn line_at(&self, offset: usize) -> usize {
        self.text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
    }

    /// Formats an invalid setting with its file and line.
    pub fn tell(&self, error: &SettingError) -> String {
        let line = self.line_of(error.key).map(|line| format!(" line {line}")).unwrap_or_default();
        format!("{}{line}, {}: {}", self.name, error.key, error.reason)
    }

    /// Finds the line of a key, assuming the usual style of one key per line below its section's header.
    fn line_of(&self, key: &str) -> Option<usize> {
        if !self.key_lines.is_empty() {
            return self.key_lines.iter().find(|(of, _)| *of == key).map(|(_, line)| *line);
        }
        let whole = key;
        let (section, key) = whole.rsplit_once('.').unwrap_or(("", whole));
        let sets = |line: &str| line.strip_prefix(key).is_some_and(|rest| rest.trim_start().starts_with('='));
        let mut current = "";
        let mut section_line = None;
        for (at, line) in self.text.lines().enumerate() {
            let line = line.trim();
            if let Some(head) = line.strip_prefix('[').and_then(|rest| rest.split(']').next()) {
                current = head.trim_start_matches('[').trim();
                // A key may have a separate section, or several.
                if current.strip_prefix(whole).is_some_and(|rest| rest.is_empty() || rest.starts_with('.')) {
                    return Some(at + 1);
                }
                if current == section {
                    section_line = Some(at + 1);
                }
            } else if current == section && sets(line) {
                return Some(at + 1);
            }
        }
        // For a missing key, point to its section.
        section_line
    }
}

/// Turns `2.0` into `2`, as programs that write settings often have one type for all numbers. A key that takes a float
/// takes an integer too. The parser limits the depth.
fn accept_whole_floats<'a>(value: &mut Spanned<DeValue<'a>>, text: &'a str) {
    let written = text.get(value.span()).unwrap_or_default();
    match value.get_mut() {
        DeValue::Table(table) => table.iter_mut().for_each(|(_, value)| accept_whole_floats(value, text)),
        DeValue::Array(array) => array.iter_mut().for_each(|value| accept_whole_floats(value, text)),
        float @ DeValue::Float(_) => {
            let whole = written.trim_end_matches('0').strip_suffix('.');
            let whole = whole.filter(|whole| whole.replace('_', "").parse::<i64>().is_ok());
            if let Some(Ok(integer)) = whole.map(DeValue::parse) {
                *float = integer.into_inner();
            }
        }
        DeValue::String(_) | DeValue::Integer(_) | DeValue::Boolean(_) | DeValue::Datetime(_) => {}
    }
}

/// Returns the directory of a settings file, unless that is the repository's root.
pub(super) fn directory_of(path: &Path) -> Option<&Path> {
    path.parent().filter(|parent| *parent != Path::new(""))
}

/// Returns the path of the `config.pbtxt` beside `path`, if `path` is in a model's directory.
fn triton_path(path: &Path) -> Option<PathBuf> {
    directory_of(path).map(|_| path.with_file_name(TRITON_FILE))
}

/// Returns the alternative path `NAME.toml`, if `path` is in a model's directory.
fn beside(path: &Path) -> Option<PathBuf> {
    directory_of(path).map(beside_directory)
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error("does not exist")]
    Missing,
    #[error("is a link out of the repository: copy the file into it")]
    Outside,
    #[error("is not a file")]
    NoFile,
    #[error("is larger than {0} bytes")]
    TooLarge(u64),
    #[error(transparent)]
    NoText(#[from] NotText),
    #[error("cannot be read: {0}")]
    Unreadable(io::Error),
}

/// Reads a text file, following symlinks only within `root`.
fn read_inside(root: &Path, path: &Path, bytes_max: u64) -> Result<String, ReadError> {
    Ok(text::read(bytes_inside(root, path, bytes_max)?)?)
}

pub(super) fn bytes_inside(root: &Path, path: &Path, bytes_max: u64) -> Result<Vec<u8>, ReadError> {
    let real = fs::canonicalize(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => ReadError::Missing,
        _ => ReadError::Unreadable(error),
    })?;
    if !real.starts_with(root) {
        return Err(ReadError::Outside);
    }
    // Check the type before opening, because opening a pipe blocks until it has a writer.
    if !fs::metadata(&real).map_err(ReadError::Unreadable)?.is_file() {
        return Err(ReadError::NoFile);
    }
    let mut bytes = Vec::new();
    let file = File::open(&real).map_err(ReadError::Unreadable)?;
    file.take(bytes_max + 1).read_to_end(&mut bytes).map_err(ReadError::Unreadable)?;
    if bytes_max < bytes.len() as u64 {
        return Err(ReadError::TooLarge(bytes_max));
    }
    Ok(bytes)
}

/// Extracts the unknown key and the expected keys from the parser's message.
fn unknown_key(message: &str) -> Option<(&str, Vec<&str>)> {
    let words = message.strip_prefix("unknown field ")?;
    let mut words = words.split('`').skip(1).step_by(2);
    Some((words.next()?, words.collect()))
}

/// Returns the known word with the smallest edit distance, if that is small. A transposition counts as one edit.
pub fn nearest<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    if word.len() > WORD_BYTES_MAX {
        return None;
    }
    // Sorted, so that a tie does not depend on the order of the list.
    let known = std::collections::BTreeSet::from_iter(known.iter().copied());
    spelling::closest(word, known, |_| (word.len() / 3).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Folder;

    fn source(name: &str, text: &str) -> Source {
        Source { name: name.to_owned(), text: text.to_owned(), ..Source::default() }
    }

    #[test]
    fn a_keys_line_is_found_in_its_section() {
        let text = "[embed]\noutput = \"e\"\n[predict]\n# output = \"no\"\noutput = \"p\"\n[predict.verdict]\nok = []\n";
        let source = source("w.toml", text);
        let message_for = |key| source.tell(&SettingError::new(key, "x"));
        assert_eq!(message_for("predict.output"), "w.toml line 5, predict.output: x");
        assert_eq!(message_for("embed.output"), "w.toml line 2, embed.output: x");
        assert_eq!(message_for("predict.size"), "w.toml line 3, predict.size: x");
        assert_eq!(message_for("embed"), "w.toml line 1, embed: x");
        assert_eq!(message_for("predict.verdict.ok"), "w.toml line 7, predict.verdict.ok: x");
    }

    #[test]
    fn whole_number_may_be_written_as_a_float() {
        let parse = |text| source("w.toml", text).parse(&[]);
        let floats = "versions = [1.0, 10.00]\n[instances]\ncount = 2.0\n[limits]\nelements_max = 1_000.0\n";
        let integers = "versions = [1, 10]\n[instances]\ncount = 2\n[limits]\nelements_max = 1000\n";
        assert_eq!(parse(floats).unwrap(), parse(integers).unwrap());
        for invalid in ["copies = 2.5", "copies = 2.50", "copies = 2.5e0", "copies = -1.0", "copies = inf"] {
            assert!(
                parse(invalid).unwrap_err().to_string().starts_with("w.toml line 1, copies: invalid"),
                "{invalid}"
            );
        }
    }

    #[test]
    fn files_must_be_in_the_repository_and_within_the_size_limit() {
        let root = tempfile::tempdir().unwrap();
        let models = root.path().join("models");
        fs::create_dir_all(models.join("weld/1")).unwrap();
        fs::write(root.path().join("secret.toml"), "").unwrap();
        let settings = Path::new("weld/model.toml");
        assert_eq!(Source::read(&models, settings, &[]).unwrap().1, Settings::default());
        fs::write(models.join(settings), "#".repeat((64 << 10) + 1)).unwrap();
        assert!(
            Source::read(&models, settings, &[]).unwrap_err().to_string().contains("larger than 65536 bytes")
        );
        fs::remove_file(models.join(settings)).unwrap();
        assert_eq!(Source::read(&models, settings, &[]).unwrap().0.path(), None);
        std::os::unix::fs::symlink(root.path().join("secret.toml"), models.join(settings)).unwrap();
        assert!(
            Source::read(&models, settings, &[])
                .unwrap_err()
                .to_string()
                .contains("link out of the repository")
        );

        let folder =
            Folder::new(&models, &fs::canonicalize(&models).unwrap().join("weld/1/model.onnx"), settings);
        let folder = folder.unwrap();
        fs::write(models.join("weld/labels.txt"), "old").unwrap();
        assert_eq!(folder.read("labels.txt", 9).unwrap(), "old");
        fs::write(models.join("weld/1/labels.txt"), "new").unwrap();
        assert_eq!(folder.read("labels.txt", 9).unwrap(), "new", "the version's own comes first");
        assert!(folder.read("labels.txt", 2).unwrap_err().to_string().contains("larger than 2 bytes"));
        for out in ["../weld/labels.txt", "/etc/passwd", "", "./labels.txt"] {
            assert!(
                folder.read(out, 9).unwrap_err().to_string().contains("leads out of the model's directory"),
                "{out}"
            );
        }
        assert!(folder.read("other.txt", 9).unwrap_err().to_string().contains("no file other.txt"));
    }

    #[test]
    fn settings_mean_the_same_however_they_were_saved() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("weld")).unwrap();
        let read = |file: &str, bytes: &[u8]| {
            fs::write(root.path().join("weld").join(file), bytes).unwrap();
            let read =
                Source::read(root.path(), Path::new("weld/model.toml"), &[]).map(|(_, settings)| settings);
            fs::remove_file(root.path().join("weld").join(file)).unwrap();
            read
        };
        for (file, clean) in [
            ("model.toml", "versions = \"all\"\n[limits]\ndomains = [\"Gr\u{fc}n\", \"rot\"]\n"),
            ("config.pbtxt", "# Gr\u{fc}n\nversion_policy { all {} }\ninstance_group [\n{ count: 3 }\n]\n"),
        ] {
            let expected = read(file, clean.as_bytes()).unwrap();
            assert_ne!(expected, Settings::default());
            for (variant, bytes) in text::variants(clean) {
                assert_eq!(read(file, &bytes).as_ref(), Ok(&expected), "{file} with {variant}");
            }
            let message = read(file, b"# gr\xfcn").unwrap_err();
            assert!(
                message.to_string().starts_with(&format!("weld/{file} is not UTF-8: line 1")),
                "{message}"
            );
        }
    }

    #[test]
    fn triton_config_is_read_if_there_is_no_model_toml() {
        let root = tempfile::tempdir().unwrap();
        let put = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let read = || Source::read(root.path(), Path::new("weld/model.toml"), &[]);
        put("weld/config.pbtxt", "name: \"press\"\nmodel_warmup {}\ninstance_group [ { count: 3 } ]\n");
        let (source, settings) = read().unwrap();
        assert_eq!((source.path(), settings.instances.count), (Some("weld/config.pbtxt"), Some(3)));
        let warnings = source.warnings().join("|");
        assert!(warnings.contains("weld/config.pbtxt line 1: name is \"press\", but"), "{warnings}");
        assert!(warnings.contains("weld/config.pbtxt line 2: model_warmup is ignored"), "{warnings}");
        let message = source.tell(&SettingError::new("instances.count", "x"));
        assert_eq!(message, "weld/config.pbtxt line 3, instances.count: x");

        put("weld/config.pbtxt", "backend: \"python\"");
        let message = read().unwrap_err();
        assert!(
            message.to_string().starts_with("weld/config.pbtxt line 1, backend: \"python\" is not served"),
            "{message}"
        );

        put("weld/model.toml", "[instances]\ncount = 2\n");
        let (source, settings) = read().unwrap();
        assert_eq!((source.path(), settings.instances.count), (Some("weld/model.toml"), Some(2)));
        assert_eq!(
            source.warnings(),
            ["weld/config.pbtxt is ignored, because weld/model.toml takes precedence"]
        );
        // At the top, a file of this name belongs to no model.
        put("config.pbtxt", "backend: \"python\"");
        assert!(Source::read(root.path(), Path::new("model.toml"), &[]).unwrap().0.warnings().is_empty());
    }
}
