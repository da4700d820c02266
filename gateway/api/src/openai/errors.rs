//! Errors in OpenAI's format.

use http::StatusCode;
use lineside_gateway_core::{
    errors::{PromptField, Rejection, invalid},
    upstream::is_context_fault,
};
use lineside_wire::FaultCode;
use schemars::JsonSchema;
use serde::Serialize;

/// Returns whether errors at this path use OpenAI's format, even if the path has no route.
pub fn is_ours(path: &str) -> bool {
    // No OpenAI client calls these, and a station's caller needs `executed` and `retryable`.
    let is_own = ["/v1/stations", "/v1/records", "/v1/login"].iter().any(|own| path.starts_with(own));
    path == "/v1" || path.starts_with("/v1/") && !is_own
}

/// An error in OpenAI's format. Every path that begins with /v1/ uses it, except those of stations, records and login.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OpenAiError")]
pub struct Body<'a> {
    error: Error<'a>,
    /// A copy of the message, for Replicate's client.
    detail: &'a str,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct Error<'a> {
    /// What happened, why, and what to do, for a person.
    message: &'a str,
    #[serde(rename = "type")]
    #[schemars(extend("enum" = KINDS))]
    kind: &'static str,
    param: Option<&'static str>,
    /// For example model_not_found.
    code: &'a str,
}

/// The error types that clients map to exceptions.
const KINDS: [&str; 5] =
    ["invalid_request_error", "authentication_error", "permission_error", "rate_limit_error", "server_error"];

const CONTEXT_CODE: &str = "context_length_exceeded";

/// Returns a function that records which `field` of a request holds its prompt.
pub(super) fn with_prompt_field(field: PromptField) -> impl FnOnce(Rejection) -> Rejection {
    move |mut rejection| {
        rejection.prompt_field = Some(field);
        rejection
    }
}

/// Encodes a rejection as JSON. The request id is in the response's headers.
pub fn error_body(rejection: &Rejection) -> Vec<u8> {
    let name = rejection.name();
    let lower = name.to_ascii_lowercase();
    let too_long = context_message(rejection);
    let code = match rejection.status {
        _ if too_long.is_some() => CONTEXT_CODE,
        StatusCode::UNAUTHORIZED => "invalid_api_key",
        // A client's rate limit, as opposed to an overloaded gateway.
        StatusCode::TOO_MANY_REQUESTS => "rate_limit_exceeded",
        _ => &lower,
    };
    let param = (name == FaultCode::ModelNotFound.name()).then_some("model");
    let param = param.or(rejection.prompt_field.filter(|_| too_long.is_some()).map(PromptField::name));
    let message = too_long.as_deref().unwrap_or(rejection.message());
    let error = Error { message, kind: kind(rejection.status), param, code };
    serde_json::to_vec(&Body { error, detail: message }).expect("texts are JSON")
}

/// For a prompt that exceeds the context, returns a message with the strings that clients match: OpenAI's opening words
/// for litellm, and the code for LangChain.
fn context_message(rejection: &Rejection) -> Option<String> {
    let message = rejection.message();
    // An upstream's error after status 200 counts as the caller's fault only if the prompt was too long.
    let is_from_upstream = message.starts_with("upstream ")
        && ["rejected the prompt as too long", "sent an error after status 200"]
            .iter()
            .any(|words| message.contains(words));
    if rejection.name() != FaultCode::InvalidParams.name()
        || !(is_from_upstream || is_context_fault(&invalid(message)))
    {
        return None;
    }
    // After the semicolon, a route's message gives the edge's context length, which is not the limit that was exceeded.
    let own = message.split(';').next().and_then(|own| own.split_once("context ends at "));
    let tokens = own.and_then(|(_, rest)| rest.split(':').next()?.parse::<u32>().ok());
    let length = tokens.map_or_else(|| "exceeded".to_owned(), |tokens| format!("{tokens} tokens"));
    Some(format!("This model's maximum context length is {length}: {message} ({CONTEXT_CODE})"))
}

/// Returns the error type for a status.
fn kind(status: StatusCode) -> &'static str {
    match status {
        StatusCode::UNAUTHORIZED => "authentication_error",
        StatusCode::FORBIDDEN => "permission_error",
        StatusCode::TOO_MANY_REQUESTS => "rate_limit_error",
        status if status.is_client_error() => "invalid_request_error",
        _ => "server_error",
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::Fault;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn error_has_the_fields_that_clients_read() {
        let body = |code| {
            let rejection = Rejection::from(Fault::new(code, "words"));
            serde_json::from_slice::<Value>(&error_body(&rejection)).expect("JSON")["error"].take()
        };
        let error = |kind: &str, param: Option<&str>, code: &str| json!({"message": "words", "type": kind, "param": param, "code": code});
        let expected = [
            (FaultCode::ModelNotFound, error("invalid_request_error", Some("model"), "model_not_found")),
            (FaultCode::RateLimited, error("rate_limit_error", None, "rate_limit_exceeded")),
            (FaultCode::PermissionDenied, error("permission_error", None, "permission_denied")),
            (FaultCode::Busy, error("server_error", None, "busy")),
        ];
        for (code, expected) in expected {
            assert_eq!(body(code), expected);
        }
    }

    #[test]
    fn a_prompt_that_is_too_long_has_the_code_and_words_of_openai() {
        let error = |message: &str| {
            let rejection = with_prompt_field(PromptField::Messages)(invalid(message).into());
            serde_json::from_slice::<Value>(&error_body(&rejection)).expect("JSON")["error"].take()
        };
        for (message, length) in [
            ("the prompt has 900 tokens, and the model's context ends at 512: shorten it", "512 tokens"),
            ("upstream hq rejected the prompt as too long (status 400): no", "exceeded"),
        ] {
            let expected = json!({
                "message": format!("This model's maximum context length is {length}: {message} (context_length_exceeded)"),
                "type": "invalid_request_error", "param": "messages", "code": "context_length_exceeded",
            });
            assert_eq!(error(message), expected);
        }
        let other = error("upstream hq rejected the request (status 400): no");
        assert_eq!((&other["code"], &other["param"]), (&json!("invalid_params"), &Value::Null));
    }

    #[test]
    fn only_openai_paths_use_its_error_format() {
        assert!(is_ours("/v1") && is_ours("/v1/models") && is_ours("/v1/chat/completions"));
        assert!(!is_ours("/v2/models") && !is_ours("/v10/models") && !is_ours("/"));
    }
}
