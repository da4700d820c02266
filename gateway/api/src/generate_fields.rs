//! Texts as Triton's generate extension has them: `text_input` in, `text_output` out.

use bytes::Bytes;
use futures_util::stream;
use http::StatusCode;
use lineside_gateway_core::{
    errors::{Rejection, invalid},
    inference::{
        FIELDS_MAX, Field, Generation, GenerationOptions, GenerationRequest, Inference, LanguageModel,
        PROMPT_FIELDS, Prompt,
    },
    json::{bounded::Object, encoding, lenient::repair_surrogates},
    transport::{
        body::Reservation,
        response::{HttpResponse, event},
    },
};
use lineside_wire::{Fault, ModelVersion};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The fields beside the options of every generation.
const OWN_FIELDS: &[Field] = &[
    Field::honoured("id"),
    Field::honoured("parameters"),
    Field::ignored("stream", "the path decides"),
    Field::rejected("version", &[], "name it in the path"),
];

#[derive(Deserialize)]
struct Request<'a> {
    #[serde(borrow)]
    text_input: &'a RawValue,
    #[serde(default)]
    id: Option<String>,
    #[serde(default, borrow)]
    parameters: Option<Object<'a, FIELDS_MAX>>,
}

/// An answer, or a part of it.
#[derive(Serialize)]
struct Written<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<&'a str>,
    model_name: &'a str,
    model_version: ModelVersion,
    text_output: &'a str,
}

/// Who answers, in every part.
struct Head {
    id: Option<String>,
    model: String,
    version: ModelVersion,
}

impl Head {
    fn json(&self, text: &str) -> Vec<u8> {
        let Self { id, model, version } = self;
        let written =
            Written { id: id.as_deref(), model_name: model, model_version: *version, text_output: text };
        serde_json::to_vec(&written).expect("texts are JSON")
    }
}

/// Answers a request for a text by its fields, as events where that is wanted.
pub(crate) async fn answer(
    inference: Inference<'_>,
    model: &LanguageModel,
    (body, room): (Bytes, Reservation),
    is_stream: bool,
) -> Result<HttpResponse, Rejection> {
    let body = repair_surrogates(body);
    let wrong = |fault| encoding::or_encoding(&body, fault);
    let make = |options: &GenerationOptions, prompt: &Prompt<'_>| {
        Ok((GenerationRequest::new(model, options, prompt)?, options.ignored.clone()))
    };
    let (id, (request, ignored)) = read(&body, make).map_err(wrong)?;
    let head = Head { id, model: model.name.as_str().to_owned(), version: model.version };
    let text = inference.ignoring(&ignored).generate(request).await?;
    drop((body, room));
    let flight = text.flight();
    let answer = if is_stream {
        HttpResponse::events(stream::unfold(Some((head, text)), next))
    } else {
        HttpResponse::text(StatusCode::OK, "application/json", head.json(&text.whole().await?.text))
    };
    Ok(answer.by(flight))
}

/// Reads the fields; options stand beside the text or among the parameters.
fn read<T>(
    body: &[u8],
    make: impl FnOnce(&GenerationOptions, &Prompt<'_>) -> Result<T, Fault>,
) -> Result<(Option<String>, T), Fault> {
    let wrong = |error| {
        invalid(format!("the body is not a generation request: {error}; write {{\"text_input\": \"...\"}}"))
    };
    let Request { text_input, id, parameters } = serde_json::from_slice(body).map_err(wrong)?;
    let mut fields: Object<'_, FIELDS_MAX> = serde_json::from_slice(body).map_err(wrong)?;
    fields.0.extend(parameters.unwrap_or_default().0);
    // Their names stay, so that a request with too many fields still has too many.
    for name in ["text_input", "parameters"] {
        fields.0.insert(name.to_owned(), RawValue::NULL);
    }
    let options = serde_json::to_vec(&fields.0).expect("it was JSON");
    let options = GenerationOptions::read(&[OWN_FIELDS, PROMPT_FIELDS], &options, false)?;
    // A tensor of one element is a text, too.
    let only: Option<[&RawValue; 1]> = serde_json::from_str(text_input.get()).ok();
    let prompt = only.map_or(text_input, |[only]| only);
    if !prompt.get().starts_with('"') {
        return Err(invalid("text_input must be a string"));
    }
    Ok((id, make(&options, &Prompt::Text { prompt })?))
}

/// The next part of a text, as an event.
async fn next(state: Option<(Head, Generation)>) -> Option<(Vec<u8>, Option<(Head, Generation)>)> {
    let (head, mut text) = state?;
    loop {
        match text.next().await {
            Ok(None) => return None,
            // A letter that is not whole yet, or the end.
            Ok(Some(item)) if item.text.is_empty() => {}
            Ok(Some(item)) => return Some((event(&head.json(&item.text)), Some((head, text)))),
            Err(fault) => {
                #[derive(Serialize)]
                struct Error {
                    error: String,
                }
                let error = serde_json::to_vec(&Error { error: fault.message }).expect("texts are JSON");
                return Some((event(&error), None));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_stand_beside_the_text_or_among_the_parameters() {
        let params = |json: &str| {
            read(json.as_bytes(), |options, prompt| {
                let Prompt::Text { prompt } = prompt else { panic!("a conversation") };
                Ok(((options.max_tokens, options.sampling.temperature), prompt.get().to_owned()))
            })
        };
        let (id, (options, prompt)) = params(
            r#"{"id": "7", "text_input": ["a"], "max_tokens": 3, "parameters": {"temperature": 0.5}}"#,
        )
        .unwrap();
        assert_eq!((id.as_deref(), options), (Some("7"), (Some(3), Some(0.5))));
        assert_eq!(prompt, r#""a""#);
        assert!(params(r#"{"text_input": 7}"#).unwrap_err().message.contains("must be a string"));
        assert!(params(r#"{"prompt": "a"}"#).unwrap_err().message.contains("text_input"));
        let rejected = params(r#"{"text_input": "a", "parameters": {"ignore_eos": true}}"#).unwrap_err();
        assert!(rejected.message.starts_with("ignore_eos is not supported"), "{rejected}");
    }
}
