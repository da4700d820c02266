//! `lineside infer MODEL FILE`: an image, a text or a table becomes the input of the model's task.

use std::path::Path;

use lineside_client::InferRequest;
use lineside_disk::text;
use lineside_wire::{ModelInfo, ModelState, Task, TaskInfo};
use serde::Deserialize;

use super::{inputs, takes};
use crate::exit::{Exit, Failure};

/// What a model takes a file as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileKind {
    Image,
    /// Texts to classify.
    Text,
    Rerank,
    Table,
    /// Texts to embed.
    Embed,
}

impl FileKind {
    /// # Errors
    /// The model has no task.
    pub(super) fn of(model: &ModelInfo, file: &Path) -> Result<Self, Failure> {
        let mut tasks = model.engine.iter().flat_map(|engine| &engine.tasks);
        let listed = tasks.find_map(|task| match task.section.as_str() {
            TaskInfo::CLASSIFY => Some(Self::Text),
            TaskInfo::RERANK => Some(Self::Rerank),
            TaskInfo::TABLE => Some(Self::Table),
            _ => None,
        });
        // A model that is not loaded may not list its tasks.
        let is_unknown = model.state != ModelState::Ready && model.tasks.is_empty();
        let predicts = model.tasks.contains(&Task::Predict) || is_unknown;
        let embeds = model.tasks.contains(&Task::Embed) && (!predicts || content_type(file).is_some());
        listed.or(embeds.then_some(Self::Embed)).or(predicts.then_some(Self::Image)).ok_or_else(|| {
            let rejection = model.engine.as_ref().map(|engine| engine.task_rejection.as_str());
            let why = rejection.filter(|why| !why.is_empty()).unwrap_or(
                "its model.toml has no [predict], [classify], [rerank], [table] or [embed] section",
            );
            let remedy =
                format!("give it a task in its model.toml, or send tensors with --input: {}", takes(model));
            Failure::new(Exit::Usage, format!("{} does not accept files", model.name), why, remedy)
        })
    }

    /// The remedy when a file is rejected.
    pub(super) const fn formats(self) -> &'static str {
        match self {
            Self::Image => "send a complete JPEG, PNG, BMP or TIFF file",
            Self::Text | Self::Embed => r#"send a .txt file, or a .json file such as {"texts": ["…"]}"#,
            Self::Rerank => r#"send a .json file such as {"query": "…", "documents": ["…"]}"#,
            Self::Table => "send a .csv file, or a .json file with records",
        }
    }

    /// Makes the request one for this file.
    pub(super) fn attach(self, request: InferRequest, file: &Path) -> Result<InferRequest, Failure> {
        let unreadable = |why: String| Failure::new(Exit::Usage, "cannot read the file", why, self.formats());
        let bytes = inputs::read(file).map_err(unreadable)?;
        Ok(match (self, content_type(file)) {
            (Self::Image, _) => request.task(Task::Predict).input_strings(Task::IMAGE, &[1], &[bytes]),
            (Self::Embed, media) => {
                let texts = texts(bytes, media == Some(JSON))
                    .map_err(|why| unreadable(format!("{} {why}", file.display())))?;
                request.task(Task::Embed).input_strings(Task::TEXT, &[texts.len() as u64], &texts)
            }
            (Self::Text | Self::Rerank | Self::Table, media) => {
                let request = request.task(Task::Predict).input_strings(Task::DOCUMENT, &[1], &[bytes]);
                // Spreadsheets save tables as .txt too.
                match media.filter(|media| self != Self::Table || *media != PLAIN) {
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

/// The texts to embed: the whole file, or those that its JSON lists.
fn texts(bytes: Vec<u8>, is_json: bool) -> Result<Vec<String>, String> {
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

    let text = text::read(bytes).map_err(|error| error.to_string())?;
    if !is_json {
        return Ok(vec![text]);
    }
    let mut texts = serde_json::from_str(&text)
        .map_err(|_| "is not a JSON array of strings, or an object with only `text`, `texts` or `input`")?;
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
