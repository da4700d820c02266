//! The table of HTTP endpoints, and the matching of paths against it. Pure.
//!
//! The table has a row for each path and verb of HTTP/1.1 and HTTP/2, with its handler, permission, metrics label and
//! OpenAPI description. gRPC has its own paths.

pub mod health;
mod infer;
mod jobs;
mod memory;
mod models;
mod ollama;
mod operation;
mod records;
mod server;
mod stations;

use std::{borrow::Cow, sync::LazyLock};

use http::{Method, StatusCode};

use crate::{
    errors::{Rejection, shown_name},
    transport::query::decoded,
};
pub use jobs::JobAction;
pub use ollama::OllamaAction;
use operation::{BINARY, EVENTS, FORM, JSON, TEXT};
pub use operation::{Content, Operation, Verb};
pub use records::RecordAction;
pub use stations::CommissioningAction;

/// The handler of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    Infer,
    Predict,
    Generate,
    GenerateStream,
    Embeddings,
    Rerank(RerankApi),
    ChatCompletions,
    Completions,
    Responses,
    Tokenize,
    OpenAiModels,
    OpenAiModel,
    Ollama(OllamaAction),
    Jobs(JobAction),
    Stations,
    StationTrigger,
    StationSwitch,
    StationImage,
    Commissioning(CommissioningAction),
    Login,
    Records(RecordAction),
    Rpc,
    RpcSocket,
    Models,
    ModelMetadata,
    ModelReady,
    ModelConfig,
    Statistics,
    RepositoryIndex,
    RepositoryLoad,
    RepositoryUnload,
    RepositoryPush,
    /// Liveness of the process, regardless of the cluster's state.
    Live,
    /// Readiness for new work. `?verbose` lists each check.
    Ready,
    /// Liveness and readiness, with the reason and every check.
    Health,
    Metrics,
    ServerMetadata,
    Logging,
    SharedMemory(MemoryAction),
    OpenApi,
    Docs,
    /// The web UI and its files.
    Page,
}

/// The format of a rerank request and its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RerankApi {
    /// Cohere's first version, and Jina's.
    CohereV1,
    CohereV2,
    /// Hugging Face's Text Embeddings Inference.
    Tei,
}

/// An operation on shared memory regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryAction {
    Status,
    Register,
    Unregister,
}

/// Returns all operations, in the order of the OpenAPI document.
pub fn operations() -> impl Iterator<Item = &'static Operation> {
    let model_operations =
        infer::OPERATIONS.iter().chain(ollama::OPERATIONS).chain(jobs::OPERATIONS).chain(models::OPERATIONS);
    model_operations
        .chain(stations::OPERATIONS)
        .chain(records::OPERATIONS)
        .chain(memory::OPERATIONS)
        .chain(server::OPERATIONS)
}

/// The label of requests that match no route.
pub const NO_ROUTE: &str = "none";

/// The label of gRPC calls.
pub const GRPC: &str = "grpc";

/// The labels of JSON-RPC over HTTP and over WebSocket.
pub const RPC: &str = "rpc";
pub const RPC_SOCKET: &str = "rpc_socket";

/// The route name of calls over QUIC, which the HTTP metrics do not count.
pub const QUIC: &str = "quic";

/// The route name of stations' inferences.
pub const STATION: &str = "station";

/// All route labels of the metrics: a closed set, whatever paths are requested.
pub(crate) static LABELS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let mut labels: Vec<_> = operations().map(|operation| operation.label).chain([GRPC, NO_ROUTE]).collect();
    // The rows of one path are adjacent.
    labels.dedup();
    labels
});

/// A matched operation, and the model in its path.
#[derive(Clone, Debug)]
pub struct Route<'a> {
    pub operation: &'static Operation,
    pub target: Option<Target<'a>>,
}

/// The model and version in a path, not yet validated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Target<'a> {
    pub model: Cow<'a, str>,
    pub version: Option<Cow<'a, str>>,
}

impl<'a> Route<'a> {
    /// Finds the route for a method and path. A trailing slash is ignored.
    pub fn find(method: &Method, path: &'a str) -> Result<Self, Rejection> {
        if *method == Method::POST
            && let Some(model) = kserve_v1_model(path)
        {
            return Err(kserve_v1_rejection(&decoded(model)));
        }
        let (first, target) = match_path(path).ok_or_else(|| {
            let text = if path.starts_with("/v1/responses/") {
                "only POST /v1/responses is served: a stored response can be continued with previous_response_id, \
                 but not retrieved, cancelled or deleted; store: false keeps one from being stored"
            } else if path.starts_with("/v1/conversations") {
                "conversations are not served: continue a response with previous_response_id, or send the whole \
                 conversation in input"
            } else if matches!(path, "/api/pull" | "/api/push" | "/api/create" | "/api/copy" | "/api/delete")
            {
                // `ollama run` also pulls, if it does not find the model.
                "Ollama's API cannot add or remove models here: use `lineside models`; `ollama list` shows \
                 those that are served"
            } else {
                "unknown path; GET /docs lists the endpoints"
            };
            Rejection::new(StatusCode::NOT_FOUND, "NOT_FOUND", text)
        })?;
        if first.verb.takes(method) {
            return Ok(Self { operation: first, target });
        }
        let same_path = || operations().filter(|operation| operation.label == first.label);
        match same_path().find(|operation| operation.verb.takes(method)) {
            Some(operation) => Ok(Self { operation, target }),
            None => {
                let allow: Vec<_> = same_path().map(|operation| operation.verb.allow()).collect();
                Err(Rejection::wrong_method(allow.join(", ")))
            }
        }
    }

    /// The model in the route's path.
    pub fn model(&self) -> Option<&str> {
        self.target.as_ref().map(|target| &*target.model)
    }
}

/// The paths without parameters, with their operations. Most differ from a request's in length, so a linear search is
/// cheaper than a hash.
static FIXED: LazyLock<Vec<(&str, &Operation)>> = LazyLock::new(|| {
    let rows = operations().flat_map(|operation| operation.paths.iter().map(move |path| (*path, operation)));
    rows.filter(|(path, _)| !path.contains('{')).collect()
});

/// Returns the first operation that matches `path`, and the model in the path.
fn match_path(path: &str) -> Option<(&'static Operation, Option<Target<'_>>)> {
    let path = path.strip_suffix('/').filter(|shorter| shorter.len() > 1).unwrap_or(path);
    // A literal path takes precedence over a template: `/v2/models/stats` does not name a model.
    if let Some(&(_, operation)) = FIXED.iter().find(|(fixed, _)| *fixed == path) {
        return Some((operation, None));
    }
    operations().find_map(|operation| {
        let target = operation.paths.iter().find_map(|template| match_template(template, path))?;
        Some((operation, target))
    })
}

/// Matches `path` against `template`, and returns the model in the path, if any. A parameter is a whole segment.
fn match_template<'a>(mut template: &str, mut path: &'a str) -> Option<Option<Target<'a>>> {
    let mut model = None;
    let mut version = None;
    while !template.is_empty() {
        path = path.strip_prefix(take_until(&mut template, b'{'))?;
        match take_until(&mut template, b'/') {
            "" => {}
            "{model}" => model = Some(take_until(&mut path, b'/')),
            "{version}" => version = Some(take_until(&mut path, b'/')),
            // There is one repository, whatever clients call it, and one owner. An id is read where it is needed.
            _ => _ = take_until(&mut path, b'/'),
        }
    }
    let target = |model| Target { model: decoded(model), version: version.map(decoded) };
    path.is_empty().then(|| model.map(target))
}

/// Removes and returns the start of `text`, up to the ASCII character `end` or else to its end.
fn take_until<'a>(text: &mut &'a str, end: u8) -> &'a str {
    let (taken, rest) = text.split_at(text.bytes().position(|byte| byte == end).unwrap_or(text.len()));
    *text = rest;
    taken
}

/// The region of shared memory that a path names.
pub fn region_of(path: &str) -> Option<Cow<'_, str>> {
    let mut parts = path.split('/').skip_while(|part| *part != "region").skip(1);
    parts.next().map(decoded)
}

/// The station that a path names.
pub fn station_of(path: &str) -> Option<Cow<'_, str>> {
    path.strip_prefix("/v1/stations/")?.split('/').next().map(decoded)
}

/// The id of the record that a path names.
pub fn record_of(path: &str) -> Option<Cow<'_, str>> {
    path.strip_prefix("/v1/records/")?.split('/').next().map(decoded)
}

/// The model named by an inference path of KServe V1 or TensorFlow Serving.
fn kserve_v1_model(path: &str) -> Option<&str> {
    let model = path.strip_circumfix("/v1/models/", ":predict")?;
    Some(model.split_once("/versions/").map_or(model, |(model, _)| model))
}

/// Returns the rejection that points a KServe V1 client to the supported endpoints.
fn kserve_v1_rejection(model: &str) -> Rejection {
    let model = shown_name(model);
    let text = format!(
        "the KServe V1 protocol (`instances`) is not served: send the inputs by name to \
         /v2/models/{model}/generate, as {{\"x\":[1,2]}}, or as tensors to /v2/models/{model}/infer; GET \
         /v2/models/{model} returns their names, types and shapes"
    );
    Rejection::new(http::StatusCode::NOT_FOUND, "NOT_FOUND", text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(method: &Method, path: &str) -> Option<(Endpoint, String)> {
        let route = Route::find(method, path).ok()?;
        let target = route.target.unwrap_or_default();
        Some((route.operation.endpoint, format!("{} {}", target.model, target.version.unwrap_or_default())))
    }

    #[test]
    fn each_path_leads_where_it_should_with_and_without_a_slash_at_the_end() {
        for (method, path, endpoint, target) in [
            (Method::GET, "/livez", Endpoint::Live, " "),
            (Method::GET, "/", Endpoint::Page, " "),
            (Method::GET, "/page/main.js", Endpoint::Page, " "),
            (Method::GET, "/docs", Endpoint::Docs, " "),
            (Method::HEAD, "/v2", Endpoint::ServerMetadata, " "),
            (Method::GET, "/v2/models", Endpoint::Models, " "),
            (Method::GET, "/v2/models/add", Endpoint::ModelMetadata, "add "),
            (Method::GET, "/v2/models/a%64d", Endpoint::ModelMetadata, "add "),
            (Method::GET, "/v2/models/a%zz%ff", Endpoint::ModelMetadata, "a%zz%ff "),
            (Method::GET, "/v2/models/add/versions/3", Endpoint::ModelMetadata, "add 3"),
            (Method::GET, "/v2/models/add/versions/3/ready", Endpoint::ModelReady, "add 3"),
            (Method::GET, "/v2/models/stats", Endpoint::Statistics, " "),
            (Method::GET, "/v2/models/add/stats", Endpoint::Statistics, "add "),
            (Method::POST, "/v2/models/add/versions/3/infer", Endpoint::Infer, "add 3"),
            (Method::POST, "/v2/repository/main/models/add/unload", Endpoint::RepositoryUnload, "add "),
            (Method::GET, "/v1/models/add", Endpoint::OpenAiModel, "add "),
            (Method::POST, "/rpc", Endpoint::Rpc, " "),
            (Method::GET, "/rpc/ws", Endpoint::RpcSocket, " "),
        ] {
            let expected = Some((endpoint, target.to_owned()));
            assert_eq!(found(&method, path), expected, "{path}");
            if path != "/" {
                assert_eq!(found(&method, &format!("{path}/")), expected, "{path}/");
            }
        }
    }

    #[test]
    fn no_row_hides_another() {
        for operation in operations() {
            for template in operation.paths {
                let path = template
                    .replace("{model}", "add")
                    .replace("{version}", "1")
                    .replace("{repository}", "main")
                    .replace("{owner}", "plant")
                    .replace("{id}", "4711")
                    .replace("{region}", "input")
                    .replace("{station}", "press")
                    .replace("{image}", "5a")
                    .replace("{record}", "17")
                    .replace("{file}", "main.js");
                assert!(!path.contains('{'), "{template} has a parameter that nobody reads");
                let methods = [Method::GET, Method::POST, Method::PUT, Method::DELETE];
                let method = methods.into_iter().find(|method| operation.verb.takes(method)).expect("a verb");
                let found = Route::find(&method, &path).map(|route| route.operation.id);
                assert_eq!(found.ok(), Some(operation.id), "{template}");
            }
        }
    }

    #[test]
    fn a_path_that_is_nearly_right_is_not_taken() {
        for path in [
            "",
            "*",
            "//",
            "/v3",
            "/v2/health",
            "/v2/models/add/versions",
            "/v2/models/add/infer/now",
            "/v2/models/add/inference",
            "/v2/models/add/more/infer",
            "/v2/modelsadd/infer",
            "/v2/models/add/versions/3/infer/now",
            "/v2/models/add/versions/3/infer/now/then",
            "/metrics/x",
        ] {
            let status = Route::find(&Method::GET, path).err().map(|rejection| rejection.status);
            assert_eq!(status, Some(StatusCode::NOT_FOUND), "{path}");
        }
    }

    #[test]
    fn who_speaks_the_first_protocol_is_told_where_to_go() {
        for path in ["/v1/models/add:predict", "/v1/models/add/versions/3:predict"] {
            let rejection = Route::find(&Method::POST, path).unwrap_err();
            assert_eq!(rejection.status, StatusCode::NOT_FOUND);
            assert!(rejection.message().contains("/v2/models/add/infer"), "{}", rejection.message());
        }
    }

    #[test]
    fn the_wrong_method_is_told_the_right_one() {
        let rejection = Route::find(&Method::GET, "/rpc").unwrap_err();
        assert_eq!(
            (rejection.status, rejection.allow.as_deref()),
            (StatusCode::METHOD_NOT_ALLOWED, Some("POST"))
        );
        let rejection = Route::find(&Method::POST, "/v2").unwrap_err();
        assert_eq!(rejection.allow.as_deref(), Some("GET, HEAD"));
        assert_eq!(
            Route::find(&Method::PUT, "/v2/logging").unwrap_err().allow.as_deref(),
            Some("GET, HEAD, POST")
        );
    }
}
