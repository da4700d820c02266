//! Settings written back as TOML: what a model is run with, and the sample file.
//!
//! A key is one [`Row`]: its value where it has one, the words for what holds where it has none, and what it means. The
//! sample, what `lineside models check` prints and docs/reference/model-toml.md come from the same rows, and the
//! structs are taken apart field by field, so that a new key without a row does not compile.

mod serving;

use std::fmt::Write as _;

use serde::Serialize;

pub use serving::sections;

/// A part of the file.
#[derive(Clone, Debug)]
pub struct Section {
    /// As in `[name]`; empty for the keys above all.
    pub name: &'static str,
    /// Whether the file would mean another thing without it: such a section is not merely its defaults.
    pub is_there: bool,
    pub about: &'static str,
    pub rows: Vec<Row>,
}

/// A key of a section, with its value and its default.
#[derive(Clone, Debug)]
pub struct Row {
    pub key: &'static str,
    /// In TOML.
    pub value: Option<String>,
    /// What holds without one.
    pub without: &'static str,
    /// A value, for who has none to begin with.
    pub(crate) example: &'static str,
    pub about: &'static str,
}

/// A key that always has a value.
pub fn row(key: &'static str, value: impl Serialize, about: &'static str) -> Row {
    Row { key, value: written(value), without: "", example: "", about }
}

/// A key that may have none.
pub fn open(
    key: &'static str,
    value: Option<String>,
    without: &'static str,
    example: &'static str,
    about: &'static str,
) -> Row {
    Row { key, value, without, example, about }
}

/// A value in TOML; `None` of an option has none there.
pub fn written(value: impl Serialize) -> Option<String> {
    toml::Value::try_from(value).ok().map(|value| value.to_string())
}

/// A number of the precision that it was written in.
pub fn float(number: f32) -> Option<String> {
    number.to_string().parse::<f64>().ok().and_then(written)
}

/// Like [`float`], for a list.
pub fn floats(numbers: &[f32]) -> Option<String> {
    let numbers: Option<Vec<_>> = numbers.iter().copied().map(float).collect();
    Some(format!("[{}]", numbers?.join(", ")))
}

/// What a model is run with: every key, those that have no value as a comment.
pub fn to_toml(sections: &[Section]) -> String {
    let mut text = String::new();
    for section in sections.iter().filter(|section| section.is_there) {
        head(&mut text, section, "");
        for Row { key, value, without, .. } in &section.rows {
            // Writing to a String cannot fail.
            let _ = match value {
                Some(value) => writeln!(text, "{key} = {value}"),
                None => writeln!(text, "# {key}: {without}"),
            };
        }
    }
    text
}

fn head(text: &mut String, section: &Section, mark: &str) {
    if !section.name.is_empty() {
        let gap = if text.is_empty() { "" } else { "\n" };
        let _ = writeln!(text, "{gap}{mark}[{}]", section.name);
    }
}

/// Widest line of the sample.
const COLUMNS_MAX: usize = 118;

/// The head of the sample.
const HEAD: &str = "\
# Settings of a model: <models>/NAME/model.toml for all versions of a model, <models>/NAME.toml beside NAME.onnx.
# Every key is optional. The value shown is the default, unless the comment names another: then it is an example.
# Durations look like 250us, 5ms, 1.5s, 2m or 1h. Unknown keys are rejected.
# `lineside models check DIR` finds errors and shows each model's effective settings. See docs/guides/tuning.md.
";

/// The sample file: every key with its default and what it means, from the sections of default settings.
pub fn sample(sections: Vec<Section>) -> String {
    let mut text = HEAD.to_owned();
    for section in sections {
        text.push('\n');
        comment(&mut text, section.about);
        // A section that is not merely its defaults is left to who wants it.
        let mark = if section.is_there { "" } else { "#" };
        if !section.name.is_empty() {
            let _ = writeln!(text, "{mark}[{}]", section.name);
        }
        for Row { key, value, without, example, about } in section.rows {
            let without = if without.is_empty() { String::new() } else { format!(" Default: {without}.") };
            comment(&mut text, &format!("{about}{without}"));
            let _ = match value {
                Some(value) if example.is_empty() => writeln!(text, "{mark}{key} = {value}"),
                _ => writeln!(text, "#{key} = {example}"),
            };
        }
    }
    text
}

/// Sentences as comments, no line wider than the documents are.
fn comment(text: &mut String, sentences: &str) {
    let mut line = "#".to_owned();
    for word in sentences.split_whitespace() {
        if line.len() + 1 + word.len() > COLUMNS_MAX {
            let _ = writeln!(text, "{line}");
            line = "#".to_owned();
        }
        line.push(' ');
        line.push_str(word);
    }
    let _ = writeln!(text, "{line}");
}
