//! Writes the `images` of one of Ollama's messages as OpenAI's content parts. Pure.

use serde_json::{
    Value, json,
    value::{RawValue, to_raw_value},
};

/// How files begin in base64, with their media types.
const FORMATS: [(&str, &str); 6] = [
    ("/9j/", "image/jpeg"),
    ("iVBORw0KGgo", "image/png"),
    ("R0lGOD", "image/gif"),
    ("UklGR", "image/webp"),
    ("Qk", "image/bmp"),
    ("SUkq", "image/tiff"),
];

/// Returns the content with the images before it, where Ollama puts them.
pub(super) fn content_with(
    content: Option<&RawValue>,
    images: &[String],
) -> Result<Box<RawValue>, &'static str> {
    let mut parts = Vec::new();
    for image in images {
        parts.push(json!({"type": "image_url", "image_url": {"url": data_url(image.trim())?}}));
    }
    match content.map(|json| serde_json::from_str(json.get())) {
        None => {}
        Some(Ok(Value::String(text))) => {
            parts.extend((!text.is_empty()).then(|| json!({"type": "text", "text": text})));
        }
        Some(Ok(Value::Array(more))) => parts.extend(more),
        Some(_) => return Err("the content of a message must be a string or a list of parts"),
    }
    Ok(to_raw_value(&parts).expect("a value is JSON"))
}

fn data_url(image: &str) -> Result<String, &'static str> {
    if image.starts_with("data:") {
        return Ok(image.to_owned());
    }
    let (_, media) = FORMATS
        .iter()
        .find(|(beginning, _)| image.starts_with(beginning))
        .ok_or("each of `images` must be a JPEG, PNG, GIF, WebP, BMP or TIFF file in base64")?;
    // Encoders for mail break their lines, which a URL must not.
    Ok(format!("data:{media};base64,{}", image.replace(['\r', '\n'], "")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_become_data_urls_before_the_text() {
        let text = to_raw_value("Colour?").unwrap();
        let content = content_with(Some(&text), &["/9j/4A\r\nAQ".to_owned()]).unwrap();
        let image = json!({"type": "image_url", "image_url": {"url": "data:image/jpeg;base64,/9j/4AAQ"}});
        let expected = json!([image, {"type": "text", "text": "Colour?"}]);
        assert_eq!(serde_json::from_str::<Value>(content.get()).unwrap(), expected);
        assert!(content_with(None, &["part.png".to_owned()]).is_err());
    }
}
