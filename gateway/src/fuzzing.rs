//! Entry points for the fuzz targets. They are not public API.

#![doc(hidden)]

mod oip;

use std::{
    future::ready,
    sync::atomic::{AtomicUsize, Ordering},
};

use bytes::Bytes;
use futures_util::FutureExt;
use lineside_gateway_api::{
    openai::{CompletionRequest, EmbeddingsRequest, ResponsesRequest},
    predict::PredictRequest,
    rerank::RerankRequest,
};
use lineside_gateway_core::{
    admission::egress::mark,
    endpoints::RerankApi,
    json::{encoding, lenient::repair_surrogates},
    routing::truncated_format,
};
use lineside_gateway_jobs::rpc::JobMethod;
use lineside_gateway_rpc::{
    jsonrpc::{Call, Document, Outcome, params},
    methods::{generation, json, table},
};
use lineside_wire::{BATCH_ENTRIES_MAX, gateway_method, method};
use serde_json::value::RawValue;

pub use oip::{oip, parse_fp32};

/// Fuzzes the body parser of `POST /v1/responses`.
pub fn responses(bytes: &[u8]) {
    drop(ResponsesRequest::parse(bytes));
}

/// Fuzzes the body parser of `POST /api/generate`.
pub fn ollama(bytes: &[u8]) {
    lineside_gateway_api::ollama::fuzz(bytes);
}

/// Fuzzes the checks on a body that may leave the cluster.
pub fn egress(bytes: &[u8]) {
    std::hint::black_box((mark::in_body(bytes), truncated_format(bytes)));
}

/// Fuzzes the parser of batch input files.
pub fn batch_file(bytes: &[u8]) {
    drop(lineside_gateway_jobs::batch_file::read(bytes, |_| Ok(())));
}

/// Fuzzes the body parsers of `POST /v1/chat/completions` and `/v1/completions`.
pub fn completions(bytes: &[u8]) {
    let body = repair_surrogates(Bytes::copy_from_slice(bytes));
    drop((CompletionRequest::chat(&body), CompletionRequest::text(&body)));
}

/// Fuzzes JSON-RPC, with methods that only decode their params.
///
/// # Panics
/// A call is lost or handled twice, a response is not JSON, or an id is not echoed verbatim.
pub fn jsonrpc(bytes: &[u8]) {
    let document = Document::read(&Bytes::copy_from_slice(bytes));
    let is_batch = matches!(document, Document::Batch(_));
    let is_rejected = matches!(document, Document::Refused(_));
    let entries = document.entries();
    // The converse fails for half a surrogate pair in a name of the envelope.
    let is_json = serde_json::from_slice::<&RawValue>(bytes.trim_prefix(encoding::MARK)).is_ok();
    assert!(is_json || is_rejected, "invalid JSON was accepted");
    assert!(entries.len() <= BATCH_ENTRIES_MAX);
    let calls = entries.iter().filter(|entry| entry.is_ok()).count();
    let mut expected: Vec<String> = entries
        .iter()
        .filter_map(|entry| match entry {
            Ok(call) => call.id.as_ref().map(|id| id.get().to_owned()),
            Err((_, id)) => Some(id.as_deref().map_or("null", RawValue::get).to_owned()),
        })
        .collect();
    if is_rejected {
        expected.push("null".to_owned());
    }
    let handled = AtomicUsize::new(0);
    let response = document.answer(|call| {
        handled.fetch_add(1, Ordering::Relaxed);
        ready(dispatch(&call))
    });
    let response = response.now_or_never().expect("no method waits");
    assert_eq!(
        handled.load(Ordering::Relaxed),
        calls,
        "each call is handled once, whatever becomes of its answer"
    );
    let actual = response.map_or_else(Vec::new, |json| ids(&json, is_batch));
    assert_eq!(actual, expected);
}

/// Decodes a call's params as its method would.
fn dispatch(call: &Call) -> Outcome {
    let text = || call.params.clone().unwrap_or_default();
    match &*call.method {
        method::INFER => drop(json::inference(call.params.as_deref())?),
        method::GENERATE_TEXT => drop(generation::text(call.params.as_deref())?.2.prompt()?),
        gateway_method::PREDICT => drop(PredictRequest::parse::<json::Extra>(&text())?),
        gateway_method::EMBED => drop(EmbeddingsRequest::parse(&text())?),
        gateway_method::RERANK => drop(RerankRequest::parse(&text(), RerankApi::CohereV2)?),
        method::JOBS_WATCH => drop(JobMethod::Watch.read(params(call.params.as_deref())?)?),
        method::JOBS_LIST => drop(JobMethod::List.read(params(call.params.as_deref())?)?),
        other => table::check_params(other, call.params.as_deref())?,
    }
    Ok(call.params.as_deref().unwrap_or(b"null").to_vec())
}

/// Validates each response, and returns their ids verbatim.
fn ids(json: &[u8], is_batch: bool) -> Vec<String> {
    #[derive(serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Response<'a> {
        jsonrpc: &'a str,
        #[serde(default, borrow)]
        result: Option<&'a RawValue>,
        #[serde(default, borrow)]
        error: Option<&'a RawValue>,
        #[serde(borrow)]
        id: &'a RawValue,
    }
    let responses: Vec<Response<'_>> = if is_batch {
        serde_json::from_slice(json).expect("a batch is answered by an array")
    } else {
        vec![serde_json::from_slice(json).expect("a request is answered by an object")]
    };
    assert!(!responses.is_empty(), "an empty array is no answer");
    let id = |response: Response<'_>| {
        assert_eq!(response.jsonrpc, "2.0");
        // A null result deserialises as `None`, so both may be absent.
        assert!(response.error.is_none() || response.result.is_none());
        response.id.get().to_owned()
    };
    responses.into_iter().map(id).collect()
}
