//! Checks ARCHITECTURE.md against the manifests and the files.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use super::pages;

/// The direct dependencies of each crate or folder.
type Graph = BTreeMap<String, BTreeSet<String>>;

fn manifests() -> Graph {
    let workspace = pages::read("Cargo.toml");
    let folders: BTreeMap<&str, &str> = workspace
        .lines()
        .filter_map(|line| line.split_once(" = { path = \""))
        .map(|(name, rest)| (name, rest.split('"').next().expect("a path")))
        .collect();
    let dependencies = |folder: &str| {
        let manifest = pages::read(&format!("{folder}/Cargo.toml"));
        let lines = manifest.lines().skip_while(|line| *line != "[dependencies]").skip(1);
        let names =
            lines.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split(['.', ' ']).next());
        names.filter_map(|name| folders.get(name)).map(|folder| (*folder).to_owned()).collect()
    };
    folders.values().chain(&["cli"]).map(|folder| ((*folder).to_owned(), dependencies(folder))).collect()
}

/// Joins the crates of each top-level folder.
fn folders() -> Graph {
    let top = |folder: &String| folder.split('/').next().expect("a folder").to_owned();
    let mut graph = Graph::new();
    for (from, direct) in &manifests() {
        graph.entry(top(from)).or_default().extend(direct.iter().map(top).filter(|to| *to != top(from)));
    }
    graph
}

fn reachable(graph: &Graph, from: &str) -> BTreeSet<String> {
    let (mut found, mut open) = (BTreeSet::new(), Vec::from_iter(&graph[from]));
    while let Some(next) = open.pop() {
        if found.insert(next.clone()) {
            open.extend(&graph[next]);
        }
    }
    assert!(!found.contains(from), "{from} depends on itself, through some of {found:?}");
    found
}

#[test]
fn picture_is_the_graph_of_folders() {
    let graph = folders();
    let mut expected = BTreeSet::new();
    for (folder, direct) in &graph {
        let indirect: BTreeSet<_> = direct.iter().flat_map(|next| reachable(&graph, next)).collect();
        expected.extend(direct.difference(&indirect).map(|next| format!("{folder} --> {next}")));
    }
    let page = pages::read("ARCHITECTURE.md");
    let mut drawn = BTreeSet::new();
    for line in page.lines().filter(|line| line.contains(" --> ")) {
        let steps: Vec<_> = line.trim().split(" --> ").collect();
        for pair in steps.windows(2) {
            for from in pair[0].split(" & ") {
                drawn.extend(pair[1].split(" & ").map(|to| format!("{from} --> {to}")));
            }
        }
    }
    assert!(expected.len() > 10, "the manifests were not read: {expected:?}");
    assert_eq!(drawn.symmetric_difference(&expected).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn named_paths_exist() {
    let mut texts = Vec::from(
        ["ARCHITECTURE.md", "docs/internals/extending.md"].map(|page| (String::new(), pages::read(page))),
    );
    for folder in manifests().into_keys().filter(|folder| folder != "cli") {
        let source = pages::read(&format!("{folder}/src/lib.rs"));
        let files = source
            .lines()
            .skip_while(|line| *line != "//! # Files")
            .take_while(|line| line.starts_with("//!"));
        texts.push((format!("{folder}/src"), Vec::from_iter(files).join("\n")));
    }
    let (root, mut count) = (Path::new(env!("CARGO_MANIFEST_DIR")).join(".."), 0);
    for (folder, text) in &texts {
        let lines = text.lines().filter(|line| !line.starts_with("```"));
        let quoted = lines.flat_map(|line| line.split('`').skip(1).step_by(2));
        for path in
            quoted.filter(|text| text.ends_with(".rs") || text.contains('/') && !text.starts_with('/'))
        {
            let is_there = [root.join(folder).join(path), root.join(path)].iter().any(|path| path.exists());
            assert!(is_there || path == "lib.rs", "{folder}: {path}");
            count += 1;
        }
    }
    assert!(count > 100, "{count}");
}
