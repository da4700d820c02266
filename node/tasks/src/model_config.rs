//! The JSON files that Hugging Face's libraries write beside a model, and `config.json` among them.

use std::collections::BTreeMap;

use lineside_node_repository::settings::{Folder, SettingError};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};

pub(crate) const CONFIG_FILE: &str = "config.json";

/// Largest of these files, in bytes: a tokenizer's configuration lists every added token.
const BYTES_MAX: u64 = 16 << 20;

/// Reads a JSON file that may be missing. `key` is the setting that an error is reported for.
///
/// # Errors
/// The file exists and cannot be read as a `T`.
pub(crate) fn read_json<T: DeserializeOwned>(
    folder: &Folder,
    file: &str,
    key: &'static str,
) -> Result<Option<T>, SettingError> {
    let text = folder.find(file, BYTES_MAX).map_err(|reason| SettingError::new(key, reason.to_string()))?;
    let read = text.map(|text| parse(&text)).transpose();
    read.map_err(|error| SettingError::new(key, format!("{file}: {error}")))
}

fn parse<T: DeserializeOwned>(text: &str) -> serde_json::Result<T> {
    let mut value: Value = serde_json::from_str(text)?;
    accept_whole_floats(&mut value);
    // Only the text gives an error its line.
    serde_json::from_value(value).or_else(|_| serde_json::from_str(text))
}

/// Turns `224.0` into `224`, as programs often have one type for all numbers. The parser limits the depth.
fn accept_whole_floats(value: &mut Value) {
    if let Some(number) = value.as_f64() {
        if number.fract() == 0.0 && (0.0..=f64::from(u32::MAX)).contains(&number) {
            *value = Value::from(number as u32);
        }
    } else if let Some(array) = value.as_array_mut() {
        array.iter_mut().for_each(accept_whole_floats);
    } else if let Some(object) = value.as_object_mut() {
        object.values_mut().for_each(accept_whole_floats);
    }
}

/// `config.json` of transformers or timm.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ModelConfig {
    architectures: Option<Vec<String>>,
    id2label: Option<BTreeMap<String, String>>,
    pub(crate) model_type: Option<String>,
    pub(crate) problem_type: Option<String>,
    /// All other keys.
    #[serde(flatten)]
    pub(crate) rest: Map<String, Value>,
}

impl ModelConfig {
    /// `None` where the model has no such file.
    ///
    /// # Errors
    /// It cannot be read.
    pub(crate) fn read(folder: &Folder, key: &'static str) -> Result<Option<Self>, SettingError> {
        read_json(folder, CONFIG_FILE, key)
    }

    /// The model's class, whose end names the task: `ViTForImageClassification`. Empty where the file names none.
    pub(crate) fn architecture(&self) -> &str {
        self.architectures.iter().flatten().next().map_or("", String::as_str)
    }

    /// The labels in the order of the scores; none where the file has none.
    ///
    /// # Errors
    /// A key of `id2label` is no index, or an index is missing.
    pub(crate) fn labels(&self, key: &'static str) -> Result<Vec<String>, SettingError> {
        let Some(names) = &self.id2label else { return Ok(Vec::new()) };
        // The keys are strings, which sort "10" before "2".
        let label = |index: usize| {
            let missing =
                || format!("{CONFIG_FILE}: id2label has {} labels, but none for index {index}", names.len());
            names.get(&index.to_string()).cloned().ok_or_else(|| SettingError::new(key, missing()))
        };
        (0..names.len()).map(label).collect()
    }
}
