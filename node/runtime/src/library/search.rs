//! The search for the library: the places, their order, and the choice among a directory's files.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fmt::Display,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use lineside_install::{NO_CACHE, PythonError, cache_directory, find_python_package};

use super::{
    NotFound, Origin, RuntimeLibrary, SearchedPlace, header,
    pin::{self, Build},
};

/// The environment variable with the library's path. The `ort` crate reads the same one.
pub(crate) const LIBRARY_VARIABLE: &str = "ORT_DYLIB_PATH";

const FILE_NAME: &str = "libonnxruntime.so";

/// The dynamic loader's configuration files, which list further directories, one per line.
const LOADER_SETTINGS: &str = "/etc/ld.so.conf.d";

/// The places to search for the library. Tests build their own, and all other code uses [`Self::of_process`].
#[derive(Clone, Debug, Default)]
pub struct SearchPaths {
    /// The path in the flag or the setting.
    pub named: Option<PathBuf>,
    /// The path in [`LIBRARY_VARIABLE`].
    pub variable: Option<PathBuf>,
    /// The directory of the binary.
    pub binary: Option<PathBuf>,
    /// The cache directory, where the library is also installed.
    pub cache: Option<PathBuf>,
    /// Whether to search the packages of the machine's Python.
    pub python: bool,
    /// The library directories of the system.
    pub system: Vec<PathBuf>,
}

impl SearchPaths {
    /// Returns this process's search paths. `explicit` is the path from the flag or the setting.
    pub fn of_process(explicit: Option<&Path>) -> Self {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        let binary = std::env::current_exe().ok();
        let machine = std::env::consts::ARCH;
        Self {
            named: explicit.map(Path::to_owned),
            variable: variable(LIBRARY_VARIABLE).map(PathBuf::from),
            binary: binary.and_then(|binary| binary.parent().map(Path::to_owned)),
            cache: cache_directory(),
            python: true,
            system: system_directories(variable("LD_LIBRARY_PATH").as_deref(), &loader_settings(), machine),
        }
    }

    /// Searches for the library.
    ///
    /// # Errors
    /// The explicit path is unusable, or no library was found.
    pub fn find(&self) -> Result<RuntimeLibrary, NotFound> {
        self.search(|| {
            let places = find_python_package("onnxruntime")?;
            Ok(places.iter().map(|place| place.join("capi")).collect())
        })
    }

    /// Runs the search. `python` is called only if all earlier places fail, since it starts a process.
    pub(super) fn search(
        &self,
        python: impl FnOnce() -> Result<Vec<PathBuf>, PythonError>,
    ) -> Result<RuntimeLibrary, NotFound> {
        for (origin, path) in [(Origin::Named, &self.named), (Origin::Variable, &self.variable)] {
            if let Some(path) = path {
                return check_named(origin, path);
            }
        }
        let mut search = Search::default();
        // A build other than the CPU's was installed on request, so it takes precedence over the packaged library.
        let selected = self.cache.as_deref().map(|cache| (cache, pin::selected(cache)));
        if let Some((cache, build)) = selected.filter(|(_, build)| *build != Build::Cpu)
            && let Some(found) = search.in_directory(Origin::Cache, &pin::directory(cache, build))
        {
            return Ok(search.found(found));
        }
        let beside_binary =
            self.binary.as_ref().and_then(|binary| search.in_directory(Origin::BesideBinary, binary));
        let found = beside_binary
            .or_else(|| match &self.cache {
                Some(cache) => search.in_directory(Origin::Cache, &pin::directory(cache, Build::Cpu)),
                None => search.record_miss(Origin::Cache, &"", &NO_CACHE),
            })
            .or_else(|| if self.python { search.in_python(python()) } else { None })
            .or_else(|| search.in_system(&self.system));
        match found {
            Some(found) => Ok(search.found(found)),
            None => Err(NotFound { searched: search.searched }),
        }
    }
}

/// Checks an explicit path. There is no fallback if it is unusable.
fn check_named(origin: Origin, path: &Path) -> Result<RuntimeLibrary, NotFound> {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    match header::check(&absolute) {
        Ok(()) => Ok(RuntimeLibrary {
            version: version_of(&absolute),
            path: absolute,
            origin,
            searched: Vec::new(),
        }),
        Err(why) => {
            let place = absolute.display().to_string();
            Err(NotFound { searched: vec![SearchedPlace { origin, place, why: why.to_string() }] })
        }
    }
}

/// The places that have been searched without success.
#[derive(Default)]
struct Search {
    searched: Vec<SearchedPlace>,
}

impl Search {
    fn found(self, (origin, path): (Origin, PathBuf)) -> RuntimeLibrary {
        RuntimeLibrary { version: version_of(&path), path, origin, searched: self.searched }
    }

    /// Records a place without a usable library. Always returns `None`, so that it can stand in for a search result.
    fn record_miss(
        &mut self,
        origin: Origin,
        place: &dyn Display,
        why: &dyn Display,
    ) -> Option<(Origin, PathBuf)> {
        self.searched.push(SearchedPlace { origin, place: place.to_string(), why: why.to_string() });
        None
    }

    /// Returns the first usable library in a directory.
    fn in_directory(&mut self, origin: Origin, directory: &Path) -> Option<(Origin, PathBuf)> {
        match libraries_in(directory) {
            Ok(libraries) if libraries.is_empty() => {
                self.record_miss(origin, &directory.display(), &format_args!("it has no {FILE_NAME}"))
            }
            Ok(libraries) => self.first_usable(origin, libraries),
            Err(why) => self.record_miss(origin, &directory.display(), &why),
        }
    }

    fn first_usable(&mut self, origin: Origin, libraries: Vec<PathBuf>) -> Option<(Origin, PathBuf)> {
        libraries.into_iter().find_map(|library| match header::check(&library) {
            Ok(()) => Some((origin, library)),
            Err(why) => self.record_miss(origin, &library.display(), &why),
        })
    }

    fn in_python(&mut self, package: Result<Vec<PathBuf>, PythonError>) -> Option<(Origin, PathBuf)> {
        let origin = Origin::Python;
        match package {
            Ok(places) if places.is_empty() => {
                self.record_miss(origin, &"python3", &"it has no package onnxruntime")
            }
            Ok(places) => places.iter().find_map(|place| self.in_directory(origin, place)),
            Err(why) => self.record_miss(origin, &"python3", &why),
        }
    }

    /// Searches the system's directories, and records them as one place: most exist on every machine, without the
    /// library.
    fn in_system(&mut self, directories: &[PathBuf]) -> Option<(Origin, PathBuf)> {
        let origin = Origin::System;
        let mut empty = Vec::new();
        for directory in directories {
            match libraries_in(directory) {
                Ok(libraries) if libraries.is_empty() => empty.push(directory.display().to_string()),
                Ok(libraries) => {
                    if let Some(found) = self.first_usable(origin, libraries) {
                        return Some(found);
                    }
                }
                Err(_) => {} // Not on this machine.
            }
        }
        self.record_miss(origin, &empty.join(", "), &format_args!("no {FILE_NAME}"))
    }
}

/// Returns the files in a directory that are named like the library. The unversioned one comes first, since it is a
/// deliberate choice, and then the others, newest first.
fn libraries_in(directory: &Path) -> Result<Vec<PathBuf>, String> {
    let entries = std::fs::read_dir(directory).map_err(|error| match error.kind() {
        ErrorKind::NotFound => "there is no such directory".to_owned(),
        _ => format!("it cannot be read: {error}"),
    })?;
    let names = entries.filter_map(|entry| Some(entry.ok()?.file_name()));
    let mut libraries: Vec<_> = names.filter_map(|name| Some((version_in(&name)?, name))).collect();
    libraries.sort_by(|(one, _), (other, _)| match (one.is_empty(), other.is_empty()) {
        (false, false) => other.cmp(one),
        (one, other) => other.cmp(&one),
    });
    Ok(libraries.into_iter().map(|(_, name)| directory.join(name)).collect())
}

/// Parses the version in a file name. It is empty if there is none, and `None` if the name is not the library's.
fn version_in(name: &OsStr) -> Option<Vec<u32>> {
    match name.to_str()?.strip_prefix(FILE_NAME)? {
        "" => Some(Vec::new()),
        rest => rest.strip_prefix('.')?.split('.').map(|part| part.parse().ok()).collect(),
    }
}

/// Returns the version in a file's name. A symlink's target is preferred, since it is more precise than a link such as
/// `libonnxruntime.so.1`.
fn version_of(path: &Path) -> Option<String> {
    let in_name = |path: &Path| {
        let version = version_in(path.file_name()?)?;
        let parts: Vec<_> = version.iter().map(ToString::to_string).collect();
        (!parts.is_empty()).then(|| parts.join("."))
    };
    path.canonicalize().ok().and_then(|real| in_name(&real)).or_else(|| in_name(path))
}

/// Returns the directories of the loader's variable, those of its configuration, and the standard ones, without
/// duplicates.
fn system_directories(variable: Option<&OsStr>, settings: &[String], machine: &str) -> Vec<PathBuf> {
    let triple = format!("{machine}-linux-gnu");
    let usual = ["/usr/local/lib", "/usr/local/lib64", "/usr/lib", "/usr/lib64", "/lib", "/lib64"];
    let usual = usual.into_iter().flat_map(|directory| {
        let directory = PathBuf::from(directory);
        [directory.join(&triple), directory]
    });
    let of_settings = settings.iter().flat_map(|text| text.lines()).map(|line| {
        let line = line.split('#').next().unwrap_or_default();
        PathBuf::from(line.trim())
    });
    let named = variable.into_iter().flat_map(std::env::split_paths);
    let packaged = [PathBuf::from("/opt/onnxruntime/lib")];
    let mut seen = BTreeSet::new();
    let all = named.chain(of_settings).chain(usual).chain(packaged);
    // With a merged /usr, /lib is a symlink to /usr/lib, so search it only once.
    let once =
        |directory: &PathBuf| seen.insert(directory.canonicalize().unwrap_or_else(|_| directory.clone()));
    all.filter(|directory| directory.is_absolute()).filter(once).collect()
}

/// Returns the contents of the loader's configuration files, in the order in which it reads them.
fn loader_settings() -> Vec<String> {
    let Ok(entries) = std::fs::read_dir(LOADER_SETTINGS) else { return Vec::new() };
    let mut files: Vec<_> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
    files.retain(|file| file.is_file() && file.extension().is_some_and(|extension| extension == "conf"));
    files.sort();
    files.into_iter().filter_map(|file| std::fs::read_to_string(file).ok()).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{super::header::tests::library_for, *};

    const MACHINE: &str = std::env::consts::ARCH;

    /// A fake machine in a temporary directory.
    struct Machine {
        root: tempfile::TempDir,
        places: SearchPaths,
    }

    impl Machine {
        fn new() -> Self {
            let root = tempfile::tempdir().unwrap();
            let at = |name: &str| root.path().join(name);
            let system = vec![at("usr/local/lib"), at("usr/lib"), at("none")];
            let places = SearchPaths {
                binary: Some(at("bin")),
                cache: Some(at("cache")),
                python: true,
                system,
                ..SearchPaths::default()
            };
            for name in ["bin", "python/capi", "usr/local/lib", "usr/lib"] {
                fs::create_dir_all(at(name)).unwrap();
            }
            fs::create_dir_all(pin::directory(&at("cache"), Build::Cpu)).unwrap();
            Self { root, places }
        }

        fn at(&self, name: &str) -> PathBuf {
            self.root.path().join(name)
        }

        fn write_file(&self, name: &str, bytes: &[u8]) -> PathBuf {
            fs::write(self.at(name), bytes).unwrap();
            self.at(name)
        }

        fn find(&self) -> Result<RuntimeLibrary, NotFound> {
            self.places.search(|| Ok(vec![self.at("python/capi")]))
        }

        fn origin(&self) -> Origin {
            self.find().unwrap().origin
        }
    }

    #[test]
    fn the_order_is_named_variable_binary_cache_python_system() {
        let library = library_for(MACHINE);
        let mut machine = Machine::new();
        assert_eq!(machine.find().unwrap_err().searched.len(), 4);
        machine.write_file("usr/lib/libonnxruntime.so.1.17.0", &library);
        assert_eq!(machine.origin(), Origin::System);
        machine.write_file("python/capi/libonnxruntime.so.1.31.1", &library);
        assert_eq!(machine.origin(), Origin::Python);
        let cached =
            machine.write_file(&format!("cache/onnxruntime/{MACHINE}/libonnxruntime.so.1.32.0"), &library);
        assert_eq!((machine.origin(), machine.find().unwrap().path), (Origin::Cache, cached));
        machine.write_file("bin/libonnxruntime.so", &library);
        assert_eq!(machine.origin(), Origin::BesideBinary);
        machine.places.variable = Some(machine.write_file("variable.so", &library));
        assert_eq!(machine.origin(), Origin::Variable);
        machine.places.named = Some(machine.write_file("named.so", &library));
        assert_eq!(machine.origin(), Origin::Named);
    }

    #[test]
    fn python_is_not_started_if_an_earlier_place_has_the_library() {
        let machine = Machine::new();
        machine.write_file("bin/libonnxruntime.so", &library_for(MACHINE));
        let found = machine.places.search(|| panic!("asked")).unwrap();
        assert_eq!(found.searched, []);
    }

    #[test]
    fn an_unusable_explicit_path_has_no_fallback() {
        let mut machine = Machine::new();
        machine.write_file("bin/libonnxruntime.so", &library_for(MACHINE));
        for (name, why) in [("none.so", "there is no such file"), ("bin", "it is not a regular file")] {
            machine.places.named = Some(machine.at(name));
            let error = machine.find().unwrap_err();
            assert!(error.is_named());
            let searched = error.searched.into_iter().next().unwrap();
            let place = machine.at(name).display().to_string();
            assert_eq!(searched, SearchedPlace { origin: Origin::Named, place, why: why.into() });
        }
        machine.places.named = None;
        machine.places.variable = Some(machine.write_file("text.so", b"#!/bin/sh"));
        assert_eq!(machine.find().unwrap_err().searched[0].origin, Origin::Variable);
    }

    #[test]
    fn an_unusable_file_is_skipped_and_recorded() {
        let machine = Machine::new();
        let other = if MACHINE == "aarch64" { "x86_64" } else { "aarch64" };
        let wrong = machine.write_file("bin/libonnxruntime.so.1.32.0", &library_for(other));
        let right = machine.write_file("bin/libonnxruntime.so.1.31.1", &library_for(MACHINE));
        let found = machine.find().unwrap();
        assert_eq!((found.path, found.version.as_deref()), (right, Some("1.31.1")));
        assert_eq!(found.searched[0].place, wrong.display().to_string());
        assert_eq!(found.searched[0].why, format!("it is for {other}, this machine is {MACHINE}"));
    }

    #[test]
    fn the_newest_library_is_chosen_and_similar_names_are_ignored() {
        let machine = Machine::new();
        let library = library_for(MACHINE);
        for name in ["_providers_shared.so", ".dylib", ".so.1.9.0", ".so.1.10.0", ".so.old", ".so.1.11.0.bak"]
        {
            machine.write_file(&format!("bin/libonnxruntime{name}"), &library);
        }
        assert_eq!(machine.find().unwrap().version.unwrap(), "1.10.0");
        let chosen = machine.at("bin/libonnxruntime.so");
        std::os::unix::fs::symlink("libonnxruntime.so.1.9.0", &chosen).unwrap();
        let found = machine.find().unwrap();
        assert_eq!((found.path, found.version.unwrap()), (chosen, "1.9.0".into()));
    }

    #[test]
    fn every_place_is_reported_if_nothing_is_found() {
        let mut machine = Machine::new();
        machine.places.cache = None;
        let error = machine
            .places
            .search(|| Err(PythonError::Interpreter("there is no python3".into())))
            .unwrap_err();
        let reasons: Vec<_> =
            error.searched.iter().map(|searched| (searched.origin, &searched.why[..])).collect();
        assert_eq!(
            reasons,
            [
                (Origin::BesideBinary, "it has no libonnxruntime.so"),
                (Origin::Cache, NO_CACHE),
                (Origin::Python, "there is no python3"),
                (Origin::System, "no libonnxruntime.so"),
            ]
        );
        let system =
            format!("{}, {}", machine.at("usr/local/lib").display(), machine.at("usr/lib").display());
        assert_eq!(error.searched[3].place, system);
    }

    #[test]
    fn the_system_directories_include_the_loader_s_without_duplicates() {
        let settings = ["# a comment\n/opt/vendor/lib # ours\ninclude relative\n/usr/local/lib\n".to_owned()];
        let directories =
            system_directories(Some("/opt/mine:relative::/opt/mine".as_ref()), &settings, "m68k");
        assert_eq!(directories[0], Path::new("/opt/mine"));
        assert_eq!(directories[1], Path::new("/opt/vendor/lib"));
        assert!(directories.contains(&"/usr/local/lib/m68k-linux-gnu".into()));
        let once: BTreeSet<_> = directories.iter().collect();
        assert_eq!(once.len(), directories.len());
        assert!(directories.iter().all(|directory| directory.is_absolute()));
    }
}
