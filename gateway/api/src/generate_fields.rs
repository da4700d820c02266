//! Text generation in the format of Triton's generate extension: `text_input` in, `text_output` out.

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

/// This API's fields, in addition to the common generation options.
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

/// A complete response, or one event of a stream.
#[derive(Serialize)]
struct Response<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<&'a str>,
    model_name: &'a str,
    model_version: ModelVersion,
    text_output: &'a str,
}

/// The fields that every event repeats.
struct Head {
    id: Option<String>,
    model: String,
    version: ModelVersion,
}

impl Head {
    fn json(&self, text: &str) -> Vec<u8> {
        let Self { id, model, version } = self;
        let response =
            Response { id: id.as_deref(), model_name: model, model_version: *version, text_output: text };
        serde_json::to_vec(&response).expect("texts are JSON")
    }
}

/// Handles a generation request. With `is_stream`, the response is a stream of server-sent events.
pub(crate) async fn handle(
    inference: Inference<'_>,
    model: &LanguageModel,
    (body, reservation): (Bytes, Reservation),
    is_stream: bool,
) -> Result<HttpResponse, Rejection> {
    let body = repair_surrogates(body);
    let to_fault = |fault| encoding::or_encoding(&body, fault);
    let make = |options: &GenerationOptions, prompt: &Prompt<'_>| {
        Ok((GenerationRequest::new(model, options, prompt)?, options.ignored.clone()))
    };
    let (id, (request, ignored)) = read(&body, make).map_err(to_fault)?;
    let head = Head { id, model: model.name.as_str().to_owned(), version: model.version };
    let generation = inference.ignoring(&ignored).generate(request).await?;
    drop((body, reservation));
    let flight = generation.flight();
    let response = if is_stream {
        HttpResponse::events(stream::unfold(Some((head, generation)), next_event))
    } else {
        HttpResponse::text(StatusCode::OK, "application/json", head.json(&generation.whole().await?.text))
    };
    Ok(response.by(flight))
}

/// Parses a request, and returns its id and the result of `make`. Options may be at the top level or in `parameters`.
fn read<T>(
    body: &[u8],
    make: impl FnOnce(&GenerationOptions, &Prompt<'_>) -> Result<T, Fault>,
) -> Result<(Option<String>, T), Fault> {
    let to_fault = |error| {
        invalid(format!("the body is not a generation request: {error}; write {{\"text_input\": \"...\"}}"))
    };
    let Request { text_input, id, parameters } = serde_json::from_slice(body).map_err(to_fault)?;
    let mut fields: Object<'_, FIELDS_MAX> = serde_json::from_slice(body).map_err(to_fault)?;
    fields.0.extend(parameters.unwrap_or_default().0);
    // Keep the keys, so that they still count towards the limit on fields.
    for name in ["text_input", "parameters"] {
        fields.0.insert(name.to_owned(), RawValue::NULL);
    }
    let options = serde_json::to_vec(&fields.0).expect("it was JSON");
    let options = GenerationOptions::read(&[OWN_FIELDS, PROMPT_FIELDS], &options, false)?;
    // An array of one string is also accepted.
    let only: Option<[&RawValue; 1]> = serde_json::from_str(text_input.get()).ok();
    let prompt = only.map_or(text_input, |[only]| only);
    if !prompt.get().starts_with('"') {
        return Err(invalid("text_input must be a string"));
    }
    Ok((id, make(&options, &Prompt::Text { prompt })?))
}

/// Returns the next event of the stream, and the state for the one after it.
async fn next_event(state: Option<(Head, Generation)>) -> Option<(Vec<u8>, Option<(Head, Generation)>)> {
    let (head, mut generation) = state?;
    loop {
        match generation.next().await {
            Ok(None) => return None,
            // An incomplete UTF-8 character, or the end of the generation.
            Ok(Some(item)) if item.text.is_empty() => {}
            Ok(Some(item)) => return Some((event(&head.json(&item.text)), Some((head, generation)))),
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
    fn options_are_read_from_the_top_level_and_from_parameters() {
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
