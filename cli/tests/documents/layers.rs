//! Checks the rules of ARCHITECTURE.md that hold inside each crate.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use super::{
    pages,
    source::{self, Module},
};

/// The maximum number of top-level modules in one import cycle.
const CYCLE_MAX: usize = 4;

/// The maximum number of files in the modules of one import cycle. Two modules can span most of a crate, if one is a
/// large folder.
const CYCLE_FILES_MAX: usize = 32;

/// Stands for the items that a crate's root defines itself.
const ROOT: &str = "crate";

/// The top-level modules that each top-level module imports.
type Imports = BTreeMap<String, BTreeSet<String>>;

fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn crates() -> Vec<String> {
    let manifest = pages::read("Cargo.toml");
    let libraries =
        manifest.lines().filter_map(|line| line.split_once(" = { path = \"")?.1.split('"').next());
    libraries.chain(["cli", "tests", "tests/bench"]).map(str::to_owned).collect()
}

/// The top-level module that a file belongs to.
fn top_level(module: &Module) -> &str {
    module.path.first().map_or(ROOT, String::as_str)
}

/// Follows `crate::` and `super::` paths, and traces the root's re-exports to their modules.
fn imports(modules: &[Module]) -> Imports {
    let name = |module: &Module| top_level(module).to_owned();
    let mut imports: Imports = modules.iter().map(|module| (name(module), BTreeSet::new())).collect();
    // The module that defines each name in the root; `None` for a name from another crate.
    let mut origins: BTreeMap<_, _> = imports.keys().map(|name| (name.clone(), Some(name.clone()))).collect();
    let (mut rest, mut own_code) = (&modules[0].tokens[..], Vec::new());
    while let Some(token) = rest.split_off_first() {
        match token.as_str() {
            "use" if rest[0] != "<" => {
                for (path, local) in source::paths(&mut rest, &[]) {
                    let first = path.into_iter().find(|name| name != "self" && name != "crate");
                    origins.entry(local).or_insert(first.filter(|name| imports.contains_key(name)));
                }
            }
            "mod" => rest = &rest[1..],
            _ if token.starts_with(char::is_uppercase)
                || rest.first().is_some_and(|next| next == "::" || next == "(") =>
            {
                own_code.push(token);
            }
            _ => {}
        }
    }
    imports.insert(
        ROOT.to_owned(),
        own_code.into_iter().filter_map(|token| origins.get(token)?.clone()).collect(),
    );
    for module in &modules[1..] {
        let mut rest = &module.tokens[..];
        while let [first, second, ..] = rest {
            if !matches!((first.as_str(), second.as_str()), ("crate" | "super", "::")) {
                rest = &rest[1..];
                continue;
            }
            for (path, _) in source::paths(&mut rest, &[]) {
                let super_count = path.iter().take_while(|name| *name == "super").count();
                if super_count == 0 || super_count == module.path.len() {
                    let origin =
                        origins.get(&path[super_count.max(1)]).cloned().unwrap_or(Some(ROOT.to_owned()));
                    imports.entry(name(module)).or_default().extend(origin);
                }
            }
        }
    }
    imports
}

/// The sets of two or more modules that all reach each other.
fn cycles(imports: &Imports) -> BTreeSet<Vec<&str>> {
    let reachable = |from| {
        let (mut seen, mut next) = (BTreeSet::new(), vec![from]);
        while let Some(module) = next.pop() {
            if seen.insert(module) {
                next.extend(imports[module].iter().map(String::as_str));
            }
        }
        (from, seen)
    };
    let reach: BTreeMap<&str, _> = imports.keys().map(String::as_str).map(reachable).collect();
    let cycle = |(from, seen): (&&str, &BTreeSet<_>)| {
        seen.iter().copied().filter(|to| reach[to].contains(from)).collect::<Vec<_>>()
    };
    reach.iter().map(cycle).filter(|cycle| cycle.len() > 1).collect()
}

/// The cycles with too many modules or files.
fn large_cycles<'a>(modules: &[Module], imports: &'a Imports) -> Vec<Vec<&'a str>> {
    let files = |name: &str| modules.iter().filter(|module| top_level(module) == name).count();
    let is_large = |cycle: &Vec<&str>| {
        cycle.len() > CYCLE_MAX || cycle.iter().copied().map(files).sum::<usize>() > CYCLE_FILES_MAX
    };
    cycles(imports).into_iter().filter(is_large).collect()
}

#[test]
fn no_import_cycle_is_large() {
    let mut large = Vec::new();
    for folder in crates() {
        let modules = source::modules(&workspace().join(&folder));
        let imports = imports(&modules);
        for cycle in large_cycles(&modules, &imports) {
            let within = |module: &&str| {
                imports[*module].iter().filter(|to| cycle.contains(&to.as_str())).collect::<Vec<_>>()
            };
            large.extend(cycle.iter().map(|module| format!("{folder}: {module} -> {:?}", within(module))));
        }
    }
    assert!(large.is_empty(), "move the shared types of these cycles down:\n{}", large.join("\n"));
}

#[test]
fn a_cycle_is_found_through_every_kind_of_path() {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir_all(folder.path().join("src/d")).unwrap();
    for (file, code) in [
        (
            "lib.rs",
            "mod a; mod b; mod c; mod d; mod e; pub use self::c::{Inner as C}; pub fn start() { a::run() }",
        ),
        ("a.rs", "use crate::{b::{self, B}, e::E};"),
        ("b.rs", "fn quote<'a>(_: &'a str) -> char { '\"' } fn make() -> crate::C { todo!() }"),
        ("c.rs", "use super::d::D;"),
        ("d.rs", "mod below;"),
        ("d/below.rs", "use super::super::start;"),
        ("e.rs", "// crate::a\nconst A: &str = r#\"\" crate::a\"#; #[cfg(test)] mod tests { use crate::a; }"),
    ] {
        fs::write(folder.path().join("src").join(file), code).unwrap();
    }
    let modules = source::modules(folder.path());
    assert_eq!(large_cycles(&modules, &imports(&modules)), [["a", "b", "c", ROOT, "d"]]);
}

#[test]
fn a_cycle_of_two_modules_is_large_if_they_have_many_files() {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir_all(folder.path().join("src/commands")).unwrap();
    let write = |file: &str, code: &str| fs::write(folder.path().join("src").join(file), code).unwrap();
    write("lib.rs", "mod args; mod commands; use args::Flags;");
    write("args.rs", "use crate::commands;");
    let mut declarations = Vec::new();
    for files in 3..=CYCLE_FILES_MAX + 1 {
        declarations.push(format!("mod c{files};"));
        write("commands.rs", &declarations.concat());
        write(&format!("commands/c{files}.rs"), "use crate::Flags;");
        let modules = source::modules(folder.path());
        assert_eq!(large_cycles(&modules, &imports(&modules)).len(), usize::from(files > CYCLE_FILES_MAX));
    }
}

#[test]
fn pure_modules_read_no_clock() {
    let modules = crates().into_iter().flat_map(|folder| source::modules(&workspace().join(folder)));
    let pure: Vec<_> = modules.filter(|module| module.header.contains("Pure.")).collect();
    let reads_clock = |module: &&Module| {
        module.tokens.windows(3).any(|window| window[0] == "wall_clock" || window == ["Instant", "::", "now"])
    };
    assert!(pure.len() > 50, "{} pure modules", pure.len());
    assert_eq!(
        pure.iter().filter(reads_clock).map(|module| &module.file).collect::<Vec<_>>(),
        Vec::<&PathBuf>::new()
    );
}

#[test]
fn only_the_demo_and_the_load_tests_use_the_lab() {
    let modules = source::modules(&workspace().join("cli"));
    let users = modules.iter().filter(|module| module.tokens.iter().any(|token| token == "lineside_lab"));
    let is_allowed = |name: &String| ["demo", "bench", "torture", "lab"].contains(&name.as_str());
    let others: Vec<_> =
        users.filter(|module| !module.path.iter().any(is_allowed)).map(|module| &module.file).collect();
    assert_eq!(others, Vec::<&PathBuf>::new());
}
