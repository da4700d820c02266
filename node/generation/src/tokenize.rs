//! `/tokenize` and `/detokenize` in the forms of llama.cpp and vLLM: a JSON request to a JSON response. Pure.

use bytes::Bytes;
use lineside_wire::Fault;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Value, json};

use crate::{
    conversation::Encoder,
    preprocessor::Preprocessor,
    request::{PROMPT_BYTES_MAX, invalid},
};

/// The maximum number of tokens in a request or a response: twice the longest common context, since clients count
/// tokens to decide what to cut.
const TOKENS_MAX: usize = 256 << 10;

#[derive(Deserialize)]
struct Request {
    /// llama.cpp's name for the text.
    content: Option<String>,
    /// vLLM's name for the text.
    prompt: Option<String>,
    messages: Option<IgnoredAny>,
    tokens: Option<Vec<u32>>,
    #[serde(alias = "add_special_tokens")]
    add_special: Option<bool>,
    parse_special: Option<bool>,
    with_pieces: Option<bool>,
    return_token_strs: Option<bool>,
}

/// # Errors
/// The request is invalid.
pub(super) fn respond(
    preprocessor: &Preprocessor,
    json: &Bytes,
    is_cancelled: &dyn Fn() -> bool,
) -> Result<Vec<u8>, Fault> {
    if json.len() > PROMPT_BYTES_MAX {
        return Err(invalid(format!(
            "the request has {} bytes: at most {PROMPT_BYTES_MAX} are allowed",
            json.len()
        )));
    }
    let request: Request =
        serde_json::from_slice(json).map_err(|error| invalid(format!("invalid request body: {error}")))?;
    if request.parse_special == Some(false) || request.return_token_strs == Some(true) {
        return Err(invalid("parse_special: false and return_token_strs are not supported: leave them out"));
    }
    let tokenizer = &*preprocessor.tokenizer;
    let encoder = Encoder {
        tokenizer,
        syntax: preprocessor.reasoning,
        is_reasoning_off: false,
        context: TOKENS_MAX,
        is_cancelled,
    };
    let tokens = match (request.content, request.prompt, request.messages, request.tokens) {
        // The two servers have opposite defaults.
        (Some(text), None, None, None) => encoder.text(&text, request.add_special.unwrap_or(false))?,
        (None, Some(text), None, None) => encoder.text(&text, request.add_special.unwrap_or(true))?,
        (None, None, Some(_), None) if request.add_special != Some(true) => {
            preprocessor.prompt(json.clone(), TOKENS_MAX, is_cancelled)?
        }
        (None, None, Some(_), None) => {
            return Err(invalid(
                "add_special does not apply to messages: the chat template writes special tokens",
            ));
        }
        (None, None, None, Some(tokens)) => return detokenize(preprocessor, &tokens),
        _ => return Err(invalid("send exactly one of content, prompt, messages and tokens")),
    };
    let tokens = tokens.filter(|tokens| tokens.len() <= TOKENS_MAX).ok_or_else(too_long)?;
    let token = |id: &u32| {
        if request.with_pieces != Some(true) {
            return json!(id);
        }
        // A partial character cannot be a JSON string, so it is sent as a list of bytes.
        let bytes = tokenizer.partial_character(*id);
        let piece = if bytes.is_empty() { json!(tokenizer.visible_piece(*id)) } else { json!(bytes) };
        json!({"id": id, "piece": piece})
    };
    let mut response = json!({"count": tokens.len(), "max_model_len": preprocessor.cache.context});
    response["tokens"] = tokens.iter().map(token).collect();
    Ok(serialized(&response))
}

fn detokenize(preprocessor: &Preprocessor, tokens: &[u32]) -> Result<Vec<u8>, Fault> {
    if tokens.len() > TOKENS_MAX {
        return Err(too_long());
    }
    preprocessor.check_tokens(tokens)?;
    let text = preprocessor.tokenizer.decode_visible(tokens);
    Ok(serialized(&json!({"content": text, "prompt": text})))
}

fn serialized(response: &Value) -> Vec<u8> {
    response.to_string().into_bytes()
}

fn too_long() -> Fault {
    invalid(format!("the text has more than {TOKENS_MAX} tokens: send it in parts"))
}
