//! Finds images in a conversation. Nodes read only text, so an image goes to a route's upstream or is rejected. Pure.

use lineside_wire::{Fault, ModelName};
use memchr::memmem;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::value::RawValue;

use crate::errors::invalid;

#[derive(Deserialize)]
struct Document<'a> {
    #[serde(default, borrow)]
    messages: Vec<Message<'a>>,
}

#[derive(Deserialize)]
struct Message<'a> {
    #[serde(borrow)]
    content: Option<&'a RawValue>,
    /// Ollama's spelling.
    images: Option<Vec<IgnoredAny>>,
    /// Spellings that no upstream reads.
    #[serde(alias = "image_url", alias = "image_data")]
    image: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct Part {
    image_url: Option<IgnoredAny>,
}

/// Returns whether a prompt document has an image.
///
/// # Errors
/// An image is in a place from which it would be dropped.
pub(super) fn has_images(document: &[u8]) -> Result<bool, Fault> {
    if memmem::find(document, b"\"image").is_none() {
        return Ok(false);
    }
    // The node reports a malformed document.
    let Ok(Document { messages }) = serde_json::from_slice(document) else { return Ok(false) };
    if messages.iter().any(|message| message.image.is_some()) {
        return Err(invalid(
            "an image beside a message's content is not supported: send a part of type image_url",
        ));
    }
    let has_image = |message: &Message<'_>| {
        let parts = message.content.and_then(|json| serde_json::from_str::<Vec<Part>>(json.get()).ok());
        message.images.as_ref().is_some_and(|images| !images.is_empty())
            || parts.is_some_and(|parts| parts.iter().any(|part| part.image_url.is_some()))
    };
    Ok(messages.iter().any(has_image))
}

/// The fault for images that no upstream accepts.
pub(super) fn text_only(model: &ModelName) -> Fault {
    invalid(format!(
        "images are not supported: {model} accepts only text here, and only a route's upstream for `missing` or \
         `failed` takes them; send images for other models to /v2/models/MODEL/predict"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_found_or_rejected_in_every_spelling() {
        let found = |message: &str| {
            has_images(format!(r#"{{"messages": [{{"role": "user", {message}}}]}}"#).as_bytes())
        };
        assert_eq!(found(r#""content": "a", "images": ["aGk="]"#), Ok(true));
        assert_eq!(found(r#""content": [{"type": "image_url", "image_url": {"url": "data:"}}]"#), Ok(true));
        assert_eq!(found(r#""content": "an \"image_url\"", "images": []"#), Ok(false));
        assert!(found(r#""content": "a", "image": "aGk=""#).is_err());
        assert!(found(r#""content": "a", "image_url": "data:""#).is_err());
    }
}
