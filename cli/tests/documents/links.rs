//! Checks links between pages, and the paths of pages that the code names.

use std::{collections::BTreeMap, fs, path::Path};

use super::pages::{self, Page};

/// Files whose messages and comments can name a page. The empty string selects scripts and the justfile.
const SOURCE_EXTENSIONS: [&str; 12] =
    ["", "conf", "html", "js", "json", "py", "rs", "service", "sh", "toml", "txt", "yml"];

#[test]
fn links_and_anchors_resolve() {
    let mut checked = 0;
    let mut broken = Vec::new();
    for Page { path, text } in pages::markdown() {
        for target in links(&text) {
            checked += 1;
            if !resolves(&pages::root().join(&path), target) {
                broken.push(format!("{path}: {target}"));
            }
        }
    }
    assert!(200 < checked, "only {checked} links were found");
    assert!(broken.is_empty(), "broken links: {broken:#?}");
}

#[test]
fn pages_named_in_code_exist() {
    let mut checked = 0;
    let mut broken = Vec::new();
    for Page { path, text } in pages::with_extensions(&SOURCE_EXTENSIONS) {
        for target in named_pages(&text) {
            checked += 1;
            if !resolves(&pages::root().join("README.md"), target) {
                broken.push(format!("{path}: {target}"));
            }
        }
    }
    assert!(10 < checked, "only {checked} paths were found");
    assert!(broken.is_empty(), "missing pages: {broken:#?}");
}

#[test]
fn index_links_to_every_page() {
    let index = pages::read("docs/README.md");
    let listed = links(&index);
    for page in pages::markdown() {
        if let Some(path) = page.path.strip_prefix("docs/") {
            assert!(path == "README.md" || listed.contains(&path), "the index does not link to {path}");
        }
    }
}

/// Whether `target`, as a link in the file `from`, names an existing file and heading.
fn resolves(from: &Path, target: &str) -> bool {
    let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
    let file = if path.is_empty() { from.to_owned() } else { from.with_file_name(path) };
    if anchor.is_empty() {
        return file.exists();
    }
    fs::read_to_string(file).is_ok_and(|text| anchors(&text).iter().any(|known| known == anchor))
}

/// The lines outside fenced code blocks.
fn prose(markdown: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    markdown.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// The targets of relative links and images.
fn links(markdown: &str) -> Vec<&str> {
    prose(markdown)
        .flat_map(|line| line.split("](").skip(1))
        .filter_map(|rest| rest.split_once(')').map(|(target, _)| target))
        .filter(|target| !target.contains("://"))
        .collect()
}

/// The anchors that GitHub generates for the headings.
fn anchors(markdown: &str) -> Vec<String> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let mut anchors = Vec::new();
    for line in prose(markdown).filter(|line| line.starts_with('#')) {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let anchor: String = title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect();
        let count = counts.entry(anchor.clone()).or_default();
        anchors.push(if *count == 0 { anchor } else { format!("{anchor}-{count}") });
        *count += 1;
    }
    anchors
}

/// The paths of Markdown files under `docs/` that a source file mentions, with their anchors.
fn named_pages(source: &str) -> Vec<&str> {
    source
        .split(|c: char| !(c.is_ascii_alphanumeric() || "/.#-_".contains(c)))
        .map(|word| word.trim_start_matches(['.', '/']).trim_end_matches('.'))
        .filter(|word| word.starts_with("docs/") && word.contains(".md"))
        .collect()
}

#[test]
fn anchors_drop_punctuation_and_number_duplicates() {
    let markdown = "# `model.toml`\n```sh\n# comment\n```\n## One hop: a to b\n## Errors\n### Errors\n";
    assert_eq!(anchors(markdown), ["modeltoml", "one-hop-a-to-b", "errors", "errors-1"]);
}

#[test]
fn links_exclude_code_blocks_and_external_urls() {
    let markdown = "[a](a.md#b), ![c](c.png), [d](https://example.com)\n```\nlist[0](argument)\n```\n";
    assert_eq!(links(markdown), ["a.md#b", "c.png"]);
}

#[test]
fn missing_file_or_heading_does_not_resolve() {
    let from = pages::root().join("docs/README.md");
    assert!(resolves(&from, "#glossary") && resolves(&from, "../README.md#limits"));
    assert!(!resolves(&from, "#absent") && !resolves(&from, "absent.md"));
}
