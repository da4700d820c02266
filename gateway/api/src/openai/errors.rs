//! Refusals in the form that OpenAI's clients read.

use http::StatusCode;
use lineside_gateway_core::errors::Rejection;
use lineside_wire::FaultCode;
use schemars::JsonSchema;
use serde::Serialize;

/// Whether refusals at this path have this form, also where nothing is served.
pub fn is_ours(path: &str) -> bool {
    path == "/v1" || path.starts_with("/v1/")
}

/// Why there is no answer, in OpenAI's form: at every path that begins with /v1/.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OpenAiError")]
pub struct Body<'a> {
    error: Error<'a>,
    /// The message once more, where Replicate's client looks for it.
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

/// The coarse kinds that clients make their exceptions of.
const KINDS: [&str; 5] =
    ["invalid_request_error", "authentication_error", "permission_error", "rate_limit_error", "server_error"];

/// The body of a refusal as JSON. Its id is in the answer's head.
pub fn error_body(rejection: &Rejection) -> Vec<u8> {
    let name = rejection.name();
    let lower = name.to_ascii_lowercase();
    let code = match rejection.status {
        StatusCode::UNAUTHORIZED => "invalid_api_key",
        // The limit of a client, not the one of the gateway.
        StatusCode::TOO_MANY_REQUESTS => "rate_limit_exceeded",
        _ => &lower,
    };
    let param = (name == FaultCode::ModelNotFound.name()).then_some("model");
    let error = Error { message: rejection.message(), kind: kind(rejection.status), param, code };
    serde_json::to_vec(&Body { error, detail: rejection.message() }).expect("texts are JSON")
}

/// The coarse kind that clients make their exceptions of.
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
    fn a_refusal_has_the_members_that_clients_look_for() {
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
    fn only_paths_of_that_api_answer_so() {
        assert!(is_ours("/v1") && is_ours("/v1/models") && is_ours("/v1/chat/completions"));
        assert!(!is_ours("/v2/models") && !is_ours("/v10/models") && !is_ours("/"));
    }
}
