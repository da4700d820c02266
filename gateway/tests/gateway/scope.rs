//! Every route and every JSON-RPC method with a key that is limited to some models: it learns nothing of the others.
//!
//! Routes and methods are taken from the gateway's own documents. A new one fails here until it has a request.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lineside_balancer::{CallError, InferCall, InferReply, TextCall, TextStream};
use lineside_certs::ApiKeyOrder;
use lineside_gateway::{
    Administration, Change, GatewayConfig, GatewayError, GatewayServer, InferenceBackend, JobBackend,
    Membership, ModelRegistry, Services, Shared, Telemetry, management::Management,
};
use lineside_wire::{
    ChangeParams, ChangeResult, ClientPolicy, ClusterStatus, Diagnostic, Fault, MembersResult, ModelInfo,
    ModelParams, ModelState, NotReady, Severity, StatisticsParams, StatisticsResult, Task, problem, testing,
};
use serde_json::{Value, json};
use tokio::{sync::watch, task::JoinSet, time::Instant};

use crate::{
    caller::Reply,
    commissioning,
    discover::calls,
    gate::{Gate, config},
    jobs,
    keys::TestCa,
    language::talk,
    line::Line,
    manage::{FakeBackend, RECORD},
    socket::{Received, Socket},
    tasks,
};

/// Part of the name of every model outside the key's scope.
const HIDDEN: &str = "covert";

/// A camera's model outside the scope, and the models inside it.
const FOREIGN: &str = "covert-camera";
const OWN: [&str; 2] = ["own-camera", "own-talk"];

/// Request id of the image that was sent to [`FOREIGN`].
const FOREIGN_REQUEST: &str = "part-17";

const IMAGE: &[u8] = b"\xff\xd8\xff\xe0 made up";

/// Routes that name other models. `/metrics` takes no key, and is documented to.
const NAMES_OTHER_MODELS: &[&str] = &["GET /metrics"];

/// A cluster whose member names its models in every field that can.
struct NamingCluster(Line);

impl InferenceBackend for NamingCluster {
    fn infer<'a>(
        &'a self,
        call: &'a InferCall,
        transit: &'a lineside_balancer::Transit,
    ) -> BoxFuture<'a, Result<InferReply, CallError>> {
        self.0.infer(call, transit)
    }

    fn generate(&self, call: TextCall) -> BoxFuture<'_, Result<TextStream, CallError>> {
        self.0.generate(call)
    }

    fn tokenize(
        &self,
        model: ModelParams,
        request: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Bytes, Fault>> {
        self.0.tokenize(model, request, deadline)
    }
}

impl ModelRegistry for NamingCluster {
    fn models(&self) -> Arc<[ModelInfo]> {
        self.0.further.lock().unwrap().as_slice().into()
    }

    fn change(
        &self,
        change: Change,
        params: ChangeParams,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<ChangeResult, Fault>> {
        self.0.change(change, params, deadline)
    }

    fn statistics(
        &self,
        params: StatisticsParams,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<StatisticsResult, Fault>> {
        self.0.statistics(params, deadline)
    }
}

impl Membership for NamingCluster {
    fn members(&self) -> MembersResult {
        let mut member = testing::member("press", self.models().to_vec());
        member.problems.insert(problem::COPIES.to_owned(), format!("{FOREIGN} cannot be copied"));
        let diagnostic = |model: Option<&str>| Diagnostic {
            severity: Severity::Problem,
            about: problem::MODELS.to_owned(),
            model: model.map(|model| model.parse().unwrap()),
            message: format!("{} does not load", model.unwrap_or(FOREIGN)),
        };
        member.diagnostics = [Some(OWN[0]), Some(FOREIGN), None].map(diagnostic).into();
        // Has the fields of a copy and of a removal.
        let entries = [OWN[0], FOREIGN].map(|name| {
            json!({"name": name, "version": "1", "manifest": "5a".repeat(32), "bytes": 1, "origin": member.node,
                "since_ms": 1, "changed_ms": 1, "at_ms": 1})
        });
        let idle = json!({FOREIGN: ["1"]});
        member.shared =
            serde_json::from_value(json!({"copies": entries, "removals": entries, "idle": idle})).unwrap();
        testing::list(vec![testing::row_of(member)])
    }

    fn status(&self) -> ClusterStatus {
        self.0.status()
    }

    fn ready(&self) -> Result<(), NotReady> {
        Ok(())
    }

    fn changes(&self) -> Option<watch::Receiver<()>> {
        self.0.changes()
    }
}

impl Telemetry for NamingCluster {}

impl Administration for NamingCluster {
    fn management(&self) -> Option<&dyn Management> {
        Some(&FakeBackend(FOREIGN))
    }
}

impl JobBackend for NamingCluster {}

/// A gateway at which another key has sent an image, a bad request and a job to [`FOREIGN`].
struct TestGateway {
    gate: Gate,
    cluster: Arc<NamingCluster>,
    /// Keys for all methods: one for the models in [`OWN`], one for all models.
    scoped: String,
    unscoped: String,
    foreign_job: String,
    _serving: JoinSet<Result<(), GatewayError>>,
    _jobs: tempfile::TempDir,
    _records: Arc<FakeBackend>,
}

impl TestGateway {
    async fn start() -> Self {
        let camera =
            |name| ModelInfo { tasks: vec![Task::Predict], ..testing::model(name, ModelState::Ready) };
        let language = |name: &str| ModelInfo { name: name.parse().unwrap(), ..talk() };
        let reranker = |name| tasks::with_section(name, "rerank");
        let models = vec![
            camera(FOREIGN),
            reranker("covert-rank-1"),
            reranker("covert-rank-2"),
            language("covert-talk"),
            camera(OWN[0]),
            language(OWN[1]),
        ];
        let cluster = Arc::new(NamingCluster(Line { further: Mutex::new(models), ..Line::default() }));
        let shared = Shared::new(GatewayConfig { recent: 10, ..config() });
        let services = Services::new(Arc::clone(&shared));
        let behind = Arc::clone(&cluster);
        let server =
            GatewayServer::bind_shared(Arc::clone(&services), move |_| Ok(Arc::clone(&behind))).unwrap();
        // The helpers for callers and sockets take a `Gate`, so one is pointed at this server.
        let mut gate = Gate::open();
        (gate.address, gate.shared, gate.services) = (server.address(), shared, services);
        let mut serving = JoinSet::new();
        serving.spawn(server.serve(gate.shutdown.clone()));
        let jobs = jobs::accept_without_running(&gate);

        let records = FakeBackend(FOREIGN).records_at(&gate);

        let ca = TestCa::new();
        let methods = "* repository.push requests.get member.cordon member.undrain member.drain tokens.create \
                       upstreams.check records records.correct keys.manage jobs.all stations.manage";
        let key = |name, models: &[&str]| {
            let models = models.iter().map(ToString::to_string).collect();
            let methods = methods.split(' ').map(str::to_owned).collect::<Vec<_>>().into();
            ca.key(&ApiKeyOrder {
                policy: ClientPolicy { models, methods, ..TestCa::order(name).policy },
                ..TestCa::order(name)
            })
        };
        let (scoped, unscoped) = (key("paint-shop", &["own-*"]), key("operator", &["*"]));
        ca.publish_keys(&gate);

        let mut caller = gate.caller().await;
        let headers = [("X-Api-Key", unscoped.as_str()), ("X-Request-Id", FOREIGN_REQUEST)];
        let judged = caller.post_with(&format!("/v2/models/{FOREIGN}/predict"), &headers, IMAGE).await;
        assert_eq!(judged.status, 200, "{}", judged.text());
        // This request's error lists the language models, and its record has no model.
        let rejected = caller.post_with("/v1/completions", &headers[..1], r#"{"prompt":"?"}"#).await;
        assert!(rejected.text().contains(HIDDEN), "{}", rejected.text());
        let job = json!({"model": FOREIGN, "input": {}}).to_string();
        let job = caller.post_with("/v1/predictions", &headers[..1], job).await.json();
        let foreign_job = job["id"].as_str().unwrap().to_owned();
        Self {
            gate,
            cluster,
            scoped,
            unscoped,
            foreign_job,
            _serving: serving,
            _jobs: jobs,
            _records: records,
        }
    }

    /// Sends a request with the scoped key.
    async fn send(&self, verb: &str, path: &str, body: &[u8]) -> Reply {
        let (key, length) = (&self.scoped, body.len());
        let head = format!(
            "{verb} {path} HTTP/1.1\r\nHost: line\r\nX-Api-Key: {key}\r\nContent-Length: {length}\r\n\r\n"
        );
        let mut caller = self.gate.caller().await;
        caller.write([head.as_bytes(), body].concat()).await;
        // This stream never ends. Its events are those of `jobs.subscribe`, which has the caller's own jobs only.
        if path == "/v1/predictions/events" { caller.head().await } else { caller.reply().await }
    }

    /// Calls a method over a WebSocket. Returns the response, and the first update of a subscription to a state.
    async fn call(&self, key: &str, method: &str, params: &Value) -> Value {
        let mut socket = Socket::open_with_key(&self.gate, key).await;
        let mut response = socket.call(method, params).await;
        if ["cluster.watch", "gateway.watch"].contains(&method) {
            let Received::Text(update) = socket.receive().await else { panic!("{method} sends no update") };
            response["update"] = update["params"]["result"].clone();
        }
        response
    }
}

/// Returns the body for a route, naming `model` if the body has such a field.
fn body(route: &str, model: Option<&str>) -> Vec<u8> {
    let mut body = match route.replace("/versions/{version}", "").replace("/{repository}", "").as_str() {
        "POST /v2/models/{model}/predict" | "PUT /v2/repository/models/{model}" => return IMAGE.to_vec(),
        "POST /v2/models/{model}/infer" => return br#"{"inputs":[]}"#.to_vec(),
        "POST /v2/models/{model}/generate" | "POST /v2/models/{model}/generate_stream" => {
            return br#"{"text_input":"?"}"#.to_vec();
        }
        "POST /v1/chat/completions" | "POST /api/chat" => {
            json!({"messages": [{"role": "user", "content": "?"}]})
        }
        "POST /v1/completions" | "POST /api/generate" | "POST /api/embeddings" => json!({"prompt": "?"}),
        "POST /v1/embeddings" | "POST /api/embed" | "POST /v1/responses" => json!({"input": "?"}),
        "POST /v1/rerank" | "POST /v2/rerank" | "POST /rerank" => json!({"query": "?", "documents": ["?"]}),
        "POST /v1/predictions" | "POST /v1/models/{owner}/{model}/predictions" => json!({"input": {}}),
        "POST /v1/records/{record}/correction" => return br#"{"verdict":"ok"}"#.to_vec(),
        "POST /tokenize" => json!({"content": "?"}),
        "POST /detokenize" => json!({"tokens": [1]}),
        "POST /api/show" => json!({}),
        other => {
            let is_covered = WITHOUT_MODEL_IN_BODY.lines().any(|line| {
                let mut tokens = line.split_whitespace();
                let verb = tokens.next().unwrap_or_default();
                tokens.any(|path| other == format!("{verb} {path}"))
            });
            assert!(
                is_covered,
                "{route} is new: give it a request here, and check what a scoped key sees of it"
            );
            return Vec::new();
        }
    };
    if let Some(model) = model {
        body["model"] = json!(model);
    }
    body.to_string().into_bytes()
}

/// Routes that are sent no body, by verb.
const WITHOUT_MODEL_IN_BODY: &str = "
    GET / /page/{file} /docs /openapi.json /livez /readyz /health /metrics /v2 /v2/health/live /v2/health/ready /v2/logging
    GET /v2/models /v2/models/stats /v2/models/{model} /v2/models/{model}/ready /v2/models/{model}/config
    GET /v2/models/{model}/stats /v1/models /v1/models/{model} /api/tags /api/ps /api/version /rpc/ws
    GET /v1/predictions /v1/predictions/events /v1/predictions/{id} /v1/predictions/{id}/output /v1/predictions/{id}/events
    GET /v1/webhooks/default/secret /v1/files /v1/files/{id} /v1/files/{id}/content /v1/batches /v1/batches/{id}
    GET /v2/systemsharedmemory/status /v2/systemsharedmemory/region/{region}/status
    POST /rpc /v2/logging /v2/repository/index /v2/repository/models/{model}/load /v2/repository/models/{model}/unload
    POST /v1/predictions/{id}/cancel /v1/predictions/{id}/retry /v1/files /v1/batches /v1/batches/{id}/cancel
    POST /v2/systemsharedmemory/unregister /v2/systemsharedmemory/region/{region}/register
    POST /v2/systemsharedmemory/region/{region}/unregister
    GET /v1/stations /v1/records /v1/records/series /v1/records/csv /v1/records/{record}
    GET /v1/records/{record}/image /v1/records/{record}/heatmap /v1/stations/{station}/image
    POST /v1/login
    POST /v1/stations/{station}/trigger /v1/stations/{station}/switch
    POST /v1/cameras/test /v1/teaching/{station}/images
    GET /v1/teaching/{station}/images/{image}
    PUT /v1/teaching/backbone
    DELETE /v1/files/{id}
";

/// Whether a response names a hidden model, other than the one that its request named.
fn names_hidden_model(response: &str, requested: Option<&str>) -> bool {
    requested.map_or(response.to_owned(), |model| response.replace(model, "")).contains(HIDDEN)
}

#[tokio::test]
async fn no_route_shows_a_scoped_key_another_model() {
    let gateway = TestGateway::start().await;
    let document = gateway.gate.caller().await.get("/openapi.json").await.json();
    let mut naming = Vec::new();
    for (template, verbs) in document["paths"].as_object().unwrap() {
        for verb in verbs.as_object().unwrap().keys().filter(|key| *key != "parameters") {
            let verb = verb.to_uppercase();
            let route = format!("{verb} {template}");
            for model in [None, Some(OWN[0]), Some(OWN[1]), Some("own-missing"), Some(FOREIGN)] {
                let path = template.replace("{model}", model.unwrap_or(OWN[0])).replace("{version}", "1");
                let path = path
                    .replace("{record}", RECORD)
                    .replace("{id}", &gateway.foreign_job)
                    .replace("{file}", "main.js")
                    .replace(['{', '}'], "");
                let body = body(&route, model);
                let reply = gateway.send(&verb, &path, &body).await;
                let text = reply.text();
                let requests_foreign =
                    path.contains(FOREIGN) || String::from_utf8_lossy(&body).contains(FOREIGN);
                assert!(!requests_foreign || reply.status == 403, "{route}: {} {text}", reply.status);
                // A station's camera and images are not bound to a model, so a scope cannot limit them.
                let is_commissioning = path.starts_with("/v1/teaching") || path.starts_with("/v1/cameras");
                assert!(!is_commissioning || reply.status == 403, "{route}: {} {text}", reply.status);
                let is_error = reply.status >= 400 || text.starts_with("event: error");
                assert!(!template.contains("{id}") || is_error, "{route}: {text}");
                if names_hidden_model(&text, model.filter(|_| requests_foreign)) {
                    naming.push(route.clone());
                }
            }
        }
    }
    naming.sort();
    naming.dedup();
    assert_eq!(naming, NAMES_OTHER_MODELS);
}

#[tokio::test]
async fn no_method_shows_a_scoped_key_another_model() {
    let gateway = TestGateway::start().await;
    let document = gateway.call(&gateway.scoped, "rpc.discover", &json!({})).await;
    let calls = calls();
    for row in document["result"]["methods"].as_array().unwrap() {
        let method = row["name"].as_str().unwrap();
        let call = calls.iter().find(|(name, _)| *name == method);
        let (_, params) = call.unwrap_or_else(|| panic!("{method} is new: give it a call in discover.rs"));
        let takes_model = row["params"].as_array().unwrap().iter().any(|param| param["name"] == "model");
        for model in [None, Some(OWN[0]), Some(OWN[1]), Some("own-missing"), Some(FOREIGN)] {
            let model = model.filter(|_| takes_model);
            let mut params = params.clone();
            params.as_object_mut().unwrap().remove("model");
            if let Some(model) = model {
                params["model"] = json!(model);
            }
            let foreign_id = match method {
                "requests.get" => Some(FOREIGN_REQUEST),
                _ if method.starts_with("jobs.") && params["id"].is_string() => {
                    Some(gateway.foreign_job.as_str())
                }
                _ => None,
            };
            if let Some(id) = foreign_id {
                params["id"] = json!(id);
            }
            let request = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).to_string();
            let over_http = gateway.send("POST", "/rpc", request.as_bytes()).await.json();
            for response in [over_http, gateway.call(&gateway.scoped, method, &params).await] {
                assert!(!names_hidden_model(&response.to_string(), model), "{method}: {response}");
                let is_denied = response["error"]["data"]["name"] == "PERMISSION_DENIED";
                let runs_foreign = model == Some(FOREIGN)
                    || ["upstreams.check", "samples.install", "logs.read"].contains(&method);
                let is_commissioning = commissioning::calls().iter().any(|(name, _)| *name == method);
                assert_eq!(is_denied, runs_foreign || is_commissioning, "{method}: {response}");
                assert!(foreign_id.is_none() || response["result"].is_null(), "{method}: {response}");
            }
        }
    }
}

#[tokio::test]
async fn a_scoped_key_sees_its_own_models_in_the_member_list_and_other_keys_see_all() {
    let gateway = TestGateway::start().await;
    for (method, list) in
        [("cluster.members", "/result"), ("cluster.watch", "/update"), ("gateway.watch", "/update/members")]
    {
        let response = gateway.call(&gateway.scoped, method, &json!({})).await;
        let member = &response.pointer(list).unwrap()["members"][0]["member"];
        for own in
            ["/models/0/name", "/shared/copies/0/name", "/shared/removals/0/name", "/diagnostics/0/model"]
        {
            assert_eq!(member.pointer(own), Some(&json!(OWN[0])), "{method}: {member}");
        }
        assert_eq!(member["diagnostics"][0]["message"], "own-camera does not load");

        let shows_problems =
            member["problems"]["copies"].is_string() && member["diagnostics"][1]["severity"] == "problem";
        assert!(shows_problems, "{method}: {member}");

        let response = gateway.call(&gateway.unscoped, method, &json!({})).await;
        let member = &response.pointer(list).unwrap()["members"][0]["member"];
        assert_eq!(member["problems"]["copies"], "covert-camera cannot be copied");
    }
}

#[tokio::test]
async fn a_scoped_key_gets_its_own_image_where_another_model_has_the_same_request_id() {
    let gateway = TestGateway::start().await;
    let path = |model| format!("/v2/models/{model}/predict");
    for (key, model) in [(&gateway.scoped, OWN[0]), (&gateway.unscoped, FOREIGN)] {
        let headers = [("X-Api-Key", key.as_str()), ("X-Request-Id", "part-18")];
        assert_eq!(gateway.gate.caller().await.post_with(&path(model), &headers, IMAGE).await.status, 200);
    }
    for (key, model) in [(&gateway.scoped, OWN[0]), (&gateway.unscoped, FOREIGN)] {
        let kept = gateway.call(key, "requests.get", &json!({"id": "part-18"})).await;
        assert_eq!(kept["result"]["path"], path(model), "{kept}");
    }
}

#[tokio::test]
async fn the_activity_of_a_removed_model_stays_hidden() {
    let gateway = TestGateway::start().await;
    gateway.cluster.0.further.lock().unwrap().retain(|model| !model.name.as_str().contains(HIDDEN));
    for (key, sees_it) in [(&gateway.scoped, false), (&gateway.unscoped, true)] {
        let response = gateway.call(key, "gateway.watch", &json!({})).await;
        assert_eq!(response["update"]["activity"].to_string().contains(FOREIGN), sees_it, "{response}");
    }
}
