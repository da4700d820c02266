//! What lies beside a model of Sentence Transformers: how long its texts may be, and how their tokens become one vector.
//!
//! The library writes these files into every model's directory, and who copies a model copies them along. Without them a
//! model gives vectors that look right and are others than in training.

use lineside_node_repository::settings::{Folder, SettingError};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};

use super::TOKENS_MAX;
use crate::embed::settings::Pooling;

/// With the longest text. Its name is that of the first model that the library had.
pub(crate) const LENGTH_FILE: &str = "sentence_bert_config.json";

/// With the tokenizer's own limit, where newer releases of the library write the longest text.
pub(crate) const TOKENIZER_FILE: &str = "tokenizer_config.json";

/// With the way of pooling.
pub(crate) const POOLING_FILE: &str = "1_Pooling/config.json";

/// Largest of these files, in bytes: the second one lists tokens that were added.
const BYTES_MAX: u64 = 8 << 20;

/// How the key of each way of pooling begins that is true or false.
const WAY: &str = "pooling_mode_";

/// What the files of Sentence Transformers say of a model.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ModelFolder {
    pub(super) tokens_max: Option<u32>,
    /// The same, where the tokenizer's own file says nothing.
    pub(super) tokenizer_max: Option<u32>,
    pub(super) pooling: Option<Pooling>,
}

/// Where there is no limit, the second one is a number of thirty digits.
#[derive(Default, Deserialize)]
struct Length {
    max_seq_length: Option<f64>,
    model_max_length: Option<f64>,
}

impl ModelFolder {
    /// Reads the files that are there. `pools` is false where the settings say how to pool, or the model does it.
    ///
    /// # Errors
    /// One cannot be read, or wants what is not done here.
    pub(super) fn read(folder: &Folder, pools: bool) -> Result<Self, SettingError> {
        let length = |file| read::<Length>(folder, file, "embed.max_tokens").map(Option::unwrap_or_default);
        let is_length = |length: &f64| (1.0..=f64::from(TOKENS_MAX)).contains(length);
        let whole = |length: Option<f64>| length.filter(is_length).map(|length| length as u32);
        let ways = if pools { read(folder, POOLING_FILE, "embed.pooling")? } else { None };
        let pooling = ways.map_or(Ok(None), |ways| pooling(&ways));
        let pooling = pooling
            .map_err(|reason| SettingError::new("embed.pooling", format!("{POOLING_FILE}: {reason}")))?;
        Ok(Self {
            tokens_max: whole(length(LENGTH_FILE)?.max_seq_length),
            tokenizer_max: whole(length(TOKENIZER_FILE)?.model_max_length),
            pooling,
        })
    }
}

fn read<T: DeserializeOwned>(
    folder: &Folder,
    file: &str,
    key: &'static str,
) -> Result<Option<T>, SettingError> {
    let text = folder.find(file, BYTES_MAX).map_err(|reason| SettingError::new(key, reason))?;
    let read = text.map(|text| serde_json::from_str(&text)).transpose();
    read.map_err(|error| SettingError::new(key, format!("{file}: {error}")))
}

/// The way of pooling: the word of `pooling_mode`, in older files the one of `pooling_mode_cls_token` and others that is
/// true. Of several, the vectors would be put one behind the other.
fn pooling(ways: &Map<String, Value>) -> Result<Option<Pooling>, String> {
    let named = match ways.get("pooling_mode") {
        Some(Value::Array(names)) => names.iter().filter_map(Value::as_str).collect(),
        Some(name) => name.as_str().into_iter().collect(),
        None => {
            let old = ways.iter().filter(|(_, is_on)| **is_on == Value::Bool(true));
            old.filter_map(|(key, _)| key.strip_prefix(WAY)).collect::<Vec<_>>()
        }
    };
    match named[..] {
        [] => Ok(None),
        ["mean" | "mean_tokens"] => Ok(Some(Pooling::Mean)),
        ["cls" | "cls_token"] => Ok(Some(Pooling::Cls)),
        ["max" | "max_tokens"] => Ok(Some(Pooling::Max)),
        ["lasttoken"] => Ok(Some(Pooling::LastToken)),
        _ => Err(format!(
            "{} is not done here: export the model with its pooling, or set pooling",
            named.join(" with ")
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn told(length: &str, pooling: &str) -> Result<ModelFolder, String> {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir_all(home.path().join("1_Pooling")).unwrap();
        fs::write(home.path().join(LENGTH_FILE), length).unwrap();
        fs::write(home.path().join(POOLING_FILE), pooling).unwrap();
        let folder =
            Folder::new(home.path(), &home.path().join("model.onnx"), "model.toml".as_ref()).unwrap();
        ModelFolder::read(&folder, true).map_err(|wrong| format!("{}: {}", wrong.key, wrong.reason))
    }

    #[test]
    fn both_files_are_read_as_the_library_writes_them() {
        let pooling = |way: &str| {
            let others = r#""word_embedding_dimension": 384, "pooling_mode_max_tokens": false"#;
            told(
                r#"{"max_seq_length": 256, "do_lower_case": false}"#,
                &format!("{{{others}, \"{way}\": true}}"),
            )
        };
        let expected =
            |pooling| Ok(ModelFolder { tokens_max: Some(256), tokenizer_max: None, pooling: Some(pooling) });
        assert_eq!(pooling("pooling_mode_mean_tokens"), expected(Pooling::Mean));
        assert_eq!(pooling("pooling_mode_cls_token"), expected(Pooling::Cls));
        assert_eq!(pooling("pooling_mode_lasttoken"), expected(Pooling::LastToken));
        let newer =
            |way: &str| told("{}", &format!(r#"{{"embedding_dimension": 32, "pooling_mode": {way}}}"#));
        assert_eq!(newer("\"cls\"").unwrap().pooling, Some(Pooling::Cls));
        assert!(newer("[\"cls\", \"max\"]").unwrap_err().contains("cls with max is not done here"));
        let other = pooling("pooling_mode_weightedmean_tokens").unwrap_err();
        assert!(
            other.starts_with("embed.pooling: 1_Pooling/config.json: weightedmean_tokens is not done here"),
            "{other}"
        );
        assert!(told("{", "{}").unwrap_err().starts_with("embed.max_tokens: sentence_bert_config.json: "));
        assert_eq!(told("{}", "{}"), Ok(ModelFolder::default()));
    }
}
