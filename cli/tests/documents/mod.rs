//! Checks the documentation against the product: links resolve, and references are current. `tests/manual` runs the
//! examples.

mod architecture;
mod commands;
mod layers;
mod links;
mod names;
mod pages;
mod references;
mod shell;
mod source;

use pages::Page;

const COLUMNS_MAX: usize = 120;

#[test]
fn lines_fit_120_columns() {
    for Page { path, text } in pages::markdown() {
        // The protocol specification has long hex examples.
        let is_manual = path.starts_with("docs/") && !path.to_lowercase().ends_with("protocol.md");
        if !(is_manual || path == "README.md" || path == "CHANGELOG.md") {
            continue;
        }
        // A table row cannot be wrapped.
        for (index, line) in text.lines().enumerate().filter(|(_, line)| !line.starts_with('|')) {
            let columns = line.chars().count();
            assert!(columns <= COLUMNS_MAX, "{path}:{}: {columns} columns", index + 1);
        }
    }
}
