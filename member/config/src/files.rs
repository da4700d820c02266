//! Resolves the files that settings name, and restricts which of them pushed settings may name.
//!
//! A file's content is sent to the address that is configured with it, as a password, a key or a header. Pushed
//! settings are therefore confined to `secrets/` and `member.secret_dirs`: otherwise a push could send any file of a
//! member anywhere.

use std::{
    collections::BTreeMap,
    path::{Component, Path, PathBuf},
};

use super::{
    error::Mistake,
    keys::{KEYS, Key},
    named_file::{NamedFile, PushedFile},
    setting::Raw,
    tables::{Table, TableKey, path},
};
use crate::{origin::Origin, sections::Config, settings::Settings};

/// The directory in which relative paths are resolved, below the data directory.
pub const SECRETS_DIRECTORY: &str = "secrets";

/// The prefix of the `allowed` text of every key that names a file. This prefix alone makes a new key confined.
const FILE_KEY_PREFIX: &str = "the path of a file";

/// The only key whose file a member creates if it is missing.
const AUTO_CREATED_KEY: &str = "jobs.webhook_key";

impl Settings {
    /// Lists the files that these settings name.
    pub fn files(&self) -> Vec<NamedFile> {
        let mut files: Vec<_> = KEYS.iter().filter_map(|key| file_of_key(self, key)).collect();
        files.extend(self.config.brokers.iter().flat_map(files_of_table).map(|(_, file)| file));
        files.extend(
            self.config.gateway.routing.upstreams.iter().flat_map(files_of_table).map(|(_, file)| file),
        );
        files.extend(self.config.stations.iter().flat_map(files_of_table).map(|(_, file)| file));
        files
    }
}

impl Settings {
    /// Lists the files that an entry of the pushed settings names, as it spells them.
    pub fn files_of(entry: &str, value: &toml::Value) -> Vec<String> {
        fn keys<T: Table>(section: &str) -> impl Iterator<Item = &'static str> {
            let all = T::KEYS
                .iter()
                .filter(move |key| T::SECTION == section && key.allowed.starts_with(FILE_KEY_PREFIX));
            all.map(|key| key.name)
        }
        let section = entry.split('.').next().unwrap_or_default();
        let in_table = keys::<lineside_brokers::BrokerConfig>(section)
            .chain(keys::<lineside_gateway::upstream::config::UpstreamConfig>(section))
            .chain(keys::<lineside_station::StationConfig>(section));
        let is_file = KEYS.iter().any(|key| key.allowed.starts_with(FILE_KEY_PREFIX) && key.path() == entry);
        let values = in_table.filter_map(|key| value.get(key)).chain(is_file.then_some(value));
        values.filter_map(toml::Value::as_str).filter(|file| *file != "none").map(str::to_owned).collect()
    }

    /// Lists the pushed files that are outside the allowed directories or missing on a gateway.
    ///
    /// The `stored` files are exempt while their destination is unchanged, so that stored settings keep working, and a
    /// file that was lost later does not block every other push.
    pub fn check_pushed_files(&self, stored: &[PushedFile], has_gateway: bool) -> Vec<Mistake> {
        let check = |PushedFile { file, is_outside }: &PushedFile| {
            let place = self.origin(&file.owner);
            if *is_outside {
                return Some(outside_mistake(file, place, &self.config.data_dir().join(SECRETS_DIRECTORY)));
            }
            (has_gateway && file.key != AUTO_CREATED_KEY && !file.path.is_file()).then(|| Mistake::Conflict {
                place: place.clone(),
                key: file.key.clone(),
                why: format!("{} needs the file {}", file.owner, file.path.display()),
                remedy: "copy the file to each gateway",
            })
        };
        self.pushed_files.iter().filter(|file| !stored.contains(file)).filter_map(check).collect()
    }
}

/// Locates the files of one configuration.
pub(super) struct Locator<'a> {
    secrets: PathBuf,
    secret_dirs: Vec<PathBuf>,
    origins: &'a BTreeMap<String, Origin>,
    /// The file of the pushed settings.
    pushed: Option<&'a Path>,
}

impl<'a> Locator<'a> {
    pub(super) fn new(
        config: &Config,
        data_dir: &Path,
        origins: &'a BTreeMap<String, Origin>,
        pushed: Option<&'a Path>,
    ) -> Self {
        let secrets = data_dir.join(SECRETS_DIRECTORY);
        let secrets = std::path::absolute(&secrets).unwrap_or(secrets);
        Self { secrets, secret_dirs: config.member.secret_dirs.clone(), origins, pushed }
    }

    /// Returns the origin of a key or a table, if it was pushed.
    pub(super) fn pushed_at(&self, owner: &str) -> Option<&'a Origin> {
        let origin = self.origins.get(owner);
        origin.filter(|origin| matches!(origin, Origin::File { file, .. } if Some(&**file) == self.pushed))
    }

    /// Resolves the files of an upstream or a station, whose relative paths are always in `secrets/`. Returns a mistake
    /// for each pushed path outside the allowed directories.
    pub(super) fn confine<T: Table>(&self, table: &mut T) -> Vec<Mistake> {
        let mut mistakes = Vec::new();
        for (key, file) in files_of_table(table) {
            let place = self.pushed_at(&file.owner).filter(|_| !self.allows(&file.path));
            mistakes.extend(place.map(|place| outside_mistake(&file, place, &self.secrets)));
            (key.set)(table, &raw(&self.secrets.join(&file.path)));
        }
        mistakes
    }

    /// Resolves all other pushed files. Paths outside the allowed directories are left unchanged.
    pub(super) fn locate_pushed(&self, settings: &mut Settings) -> Vec<PushedFile> {
        let mut files = Vec::new();
        for broker in &mut settings.config.brokers {
            for (key, file) in files_of_table(broker) {
                let Some(pushed) = self.locate(file) else { continue };
                (key.set)(broker, &raw(&pushed.file.path));
                files.push(pushed);
            }
        }
        let named: Vec<_> = KEYS.iter().filter_map(|key| Some((key, file_of_key(settings, key)?))).collect();
        for (key, file) in named {
            let Some(pushed) = self.locate(file) else { continue };
            (key.set)(settings, &raw(&pushed.file.path));
            files.push(pushed);
        }
        files
    }

    fn locate(&self, mut file: NamedFile) -> Option<PushedFile> {
        self.pushed_at(&file.owner)?;
        let located = self.secrets.join(&file.path);
        let is_in_working_directory = crate::migrate::is_in_working_directory(&file.path, &located);
        let is_outside = is_in_working_directory || !self.allows(&file.path);
        if !is_outside {
            file.path = located;
        }
        Some(PushedFile { file, is_outside })
    }

    fn allows(&self, file: &Path) -> bool {
        let is_below =
            |directory: &PathBuf| file.strip_prefix(directory).is_ok_and(|rest| is_within(directory, rest));
        is_within(&self.secrets, file) || self.secret_dirs.iter().any(is_below)
    }
}

fn file_of_key(settings: &Settings, key: &Key) -> Option<NamedFile> {
    let path = named_path(key.allowed, || (key.get)(settings), || (key.get)(&Settings::default()))?;
    // The keys of one feature begin with the same word: `traces`, `traces_proxy`, `traces_headers_file`.
    let feature = |key: &Key| (key.section, key.name.split('_').next());
    let related = KEYS.iter().filter(|other| feature(other) == feature(key));
    let destination = related.map(|other| (other.get)(settings)).collect();
    Some(NamedFile { key: key.path(), owner: key.path(), path, destination })
}

fn files_of_table<T: Table>(table: &T) -> Vec<(&'static TableKey<T>, NamedFile)> {
    let file = |key: &'static TableKey<T>| {
        let file = named_path(key.allowed, || (key.get)(table), || (key.get)(&T::blank()))?;
        let destination = T::KEYS.iter().map(|other| (other.get)(table)).collect();
        let name = format!("{}.{}", T::SECTION, key.name);
        Some((key, NamedFile { key: name, owner: path(table), path: file, destination }))
    };
    T::KEYS.iter().filter_map(file).collect()
}

/// Returns the file that a key names, if it is a file key and does not have its default.
fn named_path(
    allowed: &str,
    value: impl FnOnce() -> toml::Value,
    default: impl FnOnce() -> toml::Value,
) -> Option<PathBuf> {
    let value = allowed.starts_with(FILE_KEY_PREFIX).then(value).filter(|value| *value != default())?;
    value.as_str().map(PathBuf::from)
}

fn raw(file: &Path) -> Raw {
    Raw::Text(file.display().to_string())
}

fn outside_mistake(file: &NamedFile, place: &Origin, secrets: &Path) -> Mistake {
    Mistake::Conflict {
        place: place.clone(),
        key: file.key.clone(),
        why: format!(
            "the pushed {} may name only files in {}, by a relative path without `..` or a link that leads out, or \
             in member.secret_dirs",
            file.setting(),
            secrets.display()
        ),
        remedy: "copy the file there and name it like \"hq.key\", or add its directory to member.secret_dirs in \
                 the member's own settings file",
    }
}

/// Whether a path is relative and stays inside `directory`. Symbolic links are checked only once the path exists.
fn is_within(directory: &Path, file: &Path) -> bool {
    let real = |path: PathBuf| path.canonicalize().ok();
    file.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
        && real(directory.join(file)).is_none_or(|file| {
            real(directory.to_owned()).is_some_and(|directory| file.starts_with(directory))
        })
}
