//! Checks ARCHITECTURE.md against the manifests and the files.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use super::pages;

/// The direct dependencies of each crate, by folder.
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

fn reachable(graph: &Graph, from: &str) -> BTreeSet<String> {
    graph[from].iter().flat_map(|next| reachable(graph, next).into_iter().chain([next.clone()])).collect()
}

#[test]
fn picture_is_the_crate_graph() {
    let graph = manifests();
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
    assert!(expected.len() > 20, "the manifests were not read: {expected:?}");
    assert_eq!(drawn.symmetric_difference(&expected).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn named_paths_exist() {
    let page = pages::read("ARCHITECTURE.md");
    let quoted = page
        .lines()
        .filter(|line| !line.starts_with("```"))
        .flat_map(|line| line.split('`').skip(1).step_by(2));
    let paths: Vec<_> = quoted.filter(|text| text.contains('/')).collect();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    assert!(paths.len() > 50, "{paths:?}");
    assert_eq!(paths.into_iter().filter(|path| !root.join(path).exists()).collect::<Vec<_>>(), [""; 0]);
}
