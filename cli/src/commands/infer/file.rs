//! `lineside infer MODEL FILE`: sends an image, a text or a table as the input of the model's task.

use std::path::Path;

use anyhow::anyhow;
use lineside_client::InferRequest;
use lineside_disk::text;
use lineside_wire::{InputMedia, ModelInfo, ModelState, Task, TaskSpec};
use serde::Deserialize;

use super::{describe_inputs, inputs};
use crate::exit::{Exit, Failure};

/// The task that receives the file as its input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileKind(pub(super) &'static TaskSpec);

impl FileKind {
    /// # Errors
    /// The model has no task.
    pub(super) fn of(model: &ModelInfo, file: &Path) -> Result<Self, Failure> {
        // A model that is not loaded may not list its tasks.
        let is_unknown = model.state != ModelState::Ready && model.tasks.is_empty();
        let predicts = TaskSpec::of(model, Task::Predict).or(is_unknown.then_some(TaskSpec::PREDICT));
        // A model that takes both images and texts embeds a file that has a text extension.
        let is_text = |spec: &&TaskSpec| spec.takes_image() && content_type(file).is_some();
        let embeds = TaskSpec::of(model, Task::Embed).filter(|_| predicts.as_ref().is_none_or(is_text));
        embeds.or(predicts).map(Self).ok_or_else(|| {
            let rejection = model.engine.as_ref().map(|engine| engine.task_rejection.clone());
            let why = rejection.filter(|why| !why.is_empty());
            let why = why
                .unwrap_or_else(|| format!("its model.toml has no {} section", TaskSpec::sections(|_| true)));
            let remedy = format!(
                "give it a task in its model.toml, or send tensors with --input: {}",
                describe_inputs(model)
            );
            Failure::new(Exit::Usage, format!("{} does not accept files", model.name), why, remedy)
        })
    }

    /// Returns the accepted formats, as the remedy for a rejected file.
    pub(super) fn formats(self) -> String {
        match self.0.media {
            InputMedia::Image => "send a complete JPEG, PNG, BMP or TIFF file".to_owned(),
            InputMedia::Text => r#"send a .txt file, or a .json file such as {"texts": ["…"]}"#.to_owned(),
            InputMedia::Json => format!("send a .json file such as {}", self.0.example),
            InputMedia::Table => "send a .csv file, or a .json file with records".to_owned(),
        }
    }

    /// Adds the file and the task to the request.
    pub(super) fn attach(self, request: InferRequest, file: &Path) -> Result<InferRequest, Failure> {
        let unreadable = |why: String| Failure::new(Exit::Usage, "cannot read the file", why, self.formats());
        let bytes = inputs::read(file).map_err(|error| unreadable(error.to_string()))?;
        Ok(match (self.0.task, content_type(file)) {
            _ if self.0.takes_image() => {
                request.task(Task::Predict).input_strings(Task::IMAGE, &[1], &[bytes])
            }
            (Task::Embed, media) => {
                let texts = texts(bytes, media == Some(JSON))
                    .map_err(|why| unreadable(format!("{} {why}", file.display())))?;
                request.task(Task::Embed).input_strings(Task::TEXT, &[texts.len() as u64], &texts)
            }
            (Task::Predict, media) => {
                let request = request.task(Task::Predict).input_strings(Task::DOCUMENT, &[1], &[bytes]);
                // Spreadsheets also save tables as .txt, so that extension does not determine a table's content type.
                match media.filter(|media| self.0.media != InputMedia::Table || *media != PLAIN) {
                    Some(media) => request.parameter(Task::CONTENT_TYPE, media),
                    None => request,
                }
            }
        })
    }
}

const JSON: &str = "application/json";
const PLAIN: &str = "text/plain";

fn content_type(file: &Path) -> Option<&'static str> {
    match file.extension()?.to_str()?.to_ascii_lowercase().as_str() {
        "json" => Some(JSON),
        "csv" => Some("text/csv"),
        "txt" => Some(PLAIN),
        _ => None,
    }
}

/// Returns the texts to embed: the whole file, or the strings that a JSON file lists.
fn texts(bytes: Vec<u8>, is_json: bool) -> anyhow::Result<Vec<String>> {
    #[derive(Deserialize)]
    #[serde(untagged, deny_unknown_fields)]
    enum Texts {
        One(String),
        Many(Vec<String>),
        Named {
            #[serde(alias = "text", alias = "input")]
            texts: Box<Texts>,
        },
    }

    let text = text::read(bytes)?;
    if !is_json {
        return Ok(vec![text]);
    }
    let mut texts = serde_json::from_str(&text).map_err(|_| {
        anyhow!("is not a JSON array of strings, or an object with only `text`, `texts` or `input`")
    })?;
    loop {
        match texts {
            Texts::One(text) => return Ok(vec![text]),
            Texts::Many(texts) => return Ok(texts),
            Texts::Named { texts: inner } => texts = *inner,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_json_file_lists_texts_and_any_other_is_one() {
        for json in [r#"["a"]"#, r#"{"text":"a"}"#, r#"{"texts":["a"]}"#, r#"{"input":["a"]}"#] {
            assert_eq!(texts(json.into(), true).unwrap(), ["a"], "{json}");
        }
        assert!(texts(r#"{"input":"a","dimensions":8}"#.into(), true).is_err());
        assert_eq!(texts("a\r\nb".into(), false).unwrap(), ["a\nb"]);
    }
}
