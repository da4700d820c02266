//! Reads the settings that earlier releases stored.

use std::path::Path;

use serde_json::{Map, Value};

/// Whether a pushed `path` is missing where it is `located`, and is in the working directory, where releases up to
/// 0.2.0 looked for it.
pub(crate) fn is_in_working_directory(path: &Path, located: &Path) -> bool {
    path.is_relative() && !located.exists() && path.exists()
}

/// Gives a station's revision the delay that the `later` one states for the same HTTP camera. Up to 0.7.0 a station
/// could state none. Restored like that, it would pass no part.
pub(crate) fn inherit_camera_delay(keys: &mut Map<String, Value>, later: &Map<String, Value>) {
    const DELAY: &str = "camera_delay";
    if let Some(delay) = later.get(DELAY).filter(|_| keys.get("camera") == later.get("camera"))
        && keys.get("camera").and_then(Value::as_str).is_some_and(|url| url.starts_with("http"))
        && keys.get("camera_allow_frozen") != Some(&Value::Bool(true))
    {
        keys.entry(DELAY).or_insert_with(|| delay.clone());
    }
}
