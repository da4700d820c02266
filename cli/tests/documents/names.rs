//! Checks that the messages that the manual quotes exist in the code.

use super::pages;

/// The source of all crates, with continued string literals joined.
fn code() -> String {
    let files = pages::with_extensions(&["rs"]);
    let source: String =
        files.iter().filter(|file| file.path.contains("/src/")).map(|file| file.text.as_str()).collect();
    source.split("\\\n").map(str::trim_start).collect()
}

/// The code spans in the first column of a page's tables.
fn first_column(page: &str) -> Vec<&str> {
    page.lines()
        .filter_map(|line| line.strip_prefix("| ")?.split(" | ").next())
        .flat_map(|cell| cell.split('`').skip(1).step_by(2))
        .collect()
}

#[test]
fn messages_quoted_in_troubleshooting_exist() {
    let (page, code) = (pages::read("docs/operations/troubleshooting.md"), code());
    let mut messages = first_column(&page);
    // Single words are states and commands, and ADDRESS is a placeholder.
    messages.retain(|span| span.contains(' ') && !span.contains("ADDRESS"));
    assert!(10 < messages.len(), "{messages:?}");
    for message in messages {
        assert!(code.contains(message), "the manual quotes an unknown message: {message}");
    }
}
