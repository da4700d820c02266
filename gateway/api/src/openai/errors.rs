//! Errors in OpenAI's format.

use http::StatusCode;
use lineside_gateway_core::errors::{PromptField, Rejection};
use lineside_wire::{FaultCause, FaultCode};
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
    let Some(FaultCause::ContextOverflow(tokens)) = rejection.cause else { return None };
    let message = rejection.message();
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
        let error = |fault: Fault| {
            let rejection = with_prompt_field(PromptField::Messages)(fault.into());
            serde_json::from_slice::<Value>(&error_body(&rejection)).expect("JSON")["error"].take()
        };
        for (message, tokens, length) in [
            ("the prompt has 900 tokens, and the model's context ends at 512: shorten it", 512, "512 tokens"),
            ("upstream hq rejected the prompt as too long (status 400): no", 0_u32, "exceeded"),
        ] {
            let expected = json!({
                "message": format!("This model's maximum context length is {length}: {message} (context_length_exceeded)"),
                "type": "invalid_request_error", "param": "messages", "code": "context_length_exceeded",
            });
            assert_eq!(
                error(Fault::caused_by(FaultCause::ContextOverflow(tokens.try_into().ok()), message)),
                expected
            );
        }
        let other =
            error(Fault::new(FaultCode::InvalidParams, "upstream hq rejected the request (status 400): no"));
        assert_eq!((&other["code"], &other["param"]), (&json!("invalid_params"), &Value::Null));
    }

    #[test]
    fn only_openai_paths_use_its_error_format() {
        assert!(is_ours("/v1") && is_ours("/v1/models") && is_ours("/v1/chat/completions"));
        assert!(!is_ours("/v2/models") && !is_ours("/v10/models") && !is_ours("/"));
    }
}
