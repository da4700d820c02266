//! The methods of the gateway, on every wire: one row each.

use lineside_certs::roles;
use lineside_gateway_core::{auth::Permission, cluster::Order, inference::TaskRoute};
use lineside_gateway_jobs::rpc::JobMethod;
use lineside_wire::{Fault, FaultCode, gateway_method, method};

/// How a call comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wire {
    /// `POST /rpc`.
    Http,
    /// `/rpc/ws`.
    Socket,
    /// Frames on the mesh.
    Quic,
}

/// What the gateway can be asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Infer,
    GenerateText,
    /// Over QUIC, `infer` names the task.
    Task(TaskRoute),
    ModelsList,
    ModelsGet,
    ModelsLoad,
    ModelsUnload,
    ModelsStatistics,
    Jobs(JobMethod),
    ClusterMembers,
    ClusterStatus,
    JobsSubscribe,
    /// Over QUIC the member itself serves it, before the gateway is asked.
    ClusterWatch,
    GatewayActivity,
    GatewayWatch,
    UpstreamsList,
    UpstreamsCheck,
    StationsList,
    StationsTrigger,
    RequestsList,
    RequestsGet,
    /// Over QUIC the member itself takes orders, from administrators.
    Member(Order),
    TokensCreate,
    Health,
    Discover,
}

/// One of the params.
#[derive(Clone, Copy, Debug)]
pub struct Param {
    pub name: &'static str,
    pub required: bool,
    pub summary: &'static str,
    /// The schema's name in [`discover`](crate::discover).
    pub schema: &'static str,
}

/// One method: what it is called, who may call it and how, what it takes and gives.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    pub method: Method,
    pub name: &'static str,
    /// What its caller must be allowed; `None` where anybody may.
    pub permission: Option<Permission>,
    pub(crate) wires: &'static [Wire],
    pub summary: &'static str,
    pub takes: &'static [Param],
    /// The name of the result's schema.
    pub gives: &'static str,
}

/// The document of all this. OpenRPC gives it its name.
const DISCOVER: &str = "rpc.discover";

/// The changes of all jobs, on the wire that has notifications.
pub(crate) const JOBS_SUBSCRIBE: &str = "jobs.subscribe";

const ALL: &[Wire] = &[Wire::Http, Wire::Socket, Wire::Quic];
const JSON: &[Wire] = &[Wire::Http, Wire::Socket];
const SOCKET: &[Wire] = &[Wire::Socket];
const STREAMED: &[Wire] = &[Wire::Socket, Wire::Quic];

const fn needed(name: &'static str, schema: &'static str, summary: &'static str) -> Param {
    Param { name, required: true, summary, schema }
}

const fn optional(name: &'static str, schema: &'static str, summary: &'static str) -> Param {
    Param { required: false, ..needed(name, schema, summary) }
}

const MODEL: Param = needed("model", "ModelName", "The model's name.");

const VERSION: Param = optional("version", "ModelVersion", "The version; default: the latest that is ready.");
const TIMEOUT: Param = optional("timeout_ms", "Milliseconds", "The timeout, from the arrival of the call.");
const TRACEPARENT: Param = optional("traceparent", "Text", "The caller's trace, as in W3C Trace Context.");

/// The params of `models.load` and `models.unload`.
const CHANGE: &[Param] = &[
    MODEL,
    optional("version", "ModelVersion", "The version; default: all."),
    optional("nodes", "NodeIds", "The nodes; if omitted or empty, all that have the model."),
];

const INFER: &[Param] = &[
    MODEL,
    VERSION,
    needed("inputs", "InputTensors", "The inputs, each with its data."),
    optional("outputs", "WantedOutputs", "The outputs to return, in this order; default: all."),
    optional(
        "parameters",
        "Parameters",
        "priority, timeout (microseconds), sequence_id, affinity (as X-Lineside-Affinity) and others, for the node.",
    ),
    optional("id", "Text", "Returned in the result."),
    TIMEOUT,
    TRACEPARENT,
    optional(
        "stream",
        "Flag",
        "Over WebSocket: results are sent as numbered $/item notifications, then the response gives their \
         count.",
    ),
];

const GENERATE: &[Param] = &[
    optional("model", "ModelName", "The model's name; optional if there is only one language model."),
    VERSION,
    optional("prompt", "Text", "The text to complete; alternative to messages."),
    optional("messages", "ChatMessages", "The conversation to respond to."),
    optional("tools", "ChatTools", "Tools that the model may call; needs messages."),
    optional("tool_choice", "ToolChoice", "Whether the model calls tools; default: auto."),
    optional("response_format", "ResponseFormat", "Structured output: the format of the response."),
    optional(
        "max_tokens",
        "Count",
        "Maximum tokens to generate; default: as many as the node has capacity for.",
    ),
    optional("temperature", "Number", "0 always picks the most likely token; default: the model's own."),
    optional("top_p", "Number", "Samples only from the most likely tokens with this cumulative probability."),
    optional("top_k", "Count", "Samples only from this many of the most likely tokens."),
    optional("chat_template_kwargs", "TemplateOptions", "Variables for the model's chat template."),
    optional("min_p", "Number", "Minimum probability of a token, relative to the most likely one."),
    optional("repetition_penalty", "Number", "Above 1, repeated tokens become less likely."),
    optional("repeat_last_n", "Number", "The window of repetition_penalty in tokens; default: -1, all."),
    optional("presence_penalty", "Number", "Subtracted from the logit of each token that was generated."),
    optional("frequency_penalty", "Number", "Subtracted from a token's logit each time it was generated."),
    optional("logit_bias", "LogitBias", "Added to the logits of tokens."),
    optional("parallel_tool_calls", "Flag", "With false, the model calls at most one tool."),
    optional("continue_final_message", "Flag", "Continues the last message instead of responding to it."),
    optional("add_generation_prompt", "Flag", "With false, the chat template opens no assistant message."),
    optional("reasoning_effort", "Text", "none turns reasoning off; a level such as high turns it on."),
    optional("reasoning_format", "Text", "separate moves reasoning from text to the field reasoning."),
    optional("seed", "Count", "The same seed gives the same output."),
    optional("stop", "Texts", "Stop sequences; they are not included in the output."),
    optional("timeout_ms", "Milliseconds", "The timeout for the first token, and between tokens."),
    TRACEPARENT,
    optional(
        "stream",
        "Flag",
        "Over WebSocket: tokens are sent as numbered $/item notifications, then the response.",
    ),
];

const PREDICT: &[Param] = &[
    MODEL,
    VERSION,
    optional("image", "Text", "A JPEG, PNG, BMP or TIFF file, in base64 or as a data URI."),
    optional("document", "Document", "Instead of image: a text or CSV as a string, or the JSON of /predict."),
    optional("content_type", "Text", "The media type of a document that is a string, such as text/csv."),
    optional("top_k", "Count", "Maximum number of labels or boxes."),
    optional("threshold", "Number", "Omits results with a lower score."),
    optional("heatmap", "Flag", "Adds the heat map of an anomaly detector."),
    TIMEOUT,
    TRACEPARENT,
];

const EMBED: &[Param] = &[
    MODEL,
    VERSION,
    needed("input", "Texts", "A text, or several."),
    optional(
        "prompt_name",
        "Text",
        "The model's prompt that goes before each text, such as query or document.",
    ),
    optional("dimensions", "Count", "The number of dimensions of each embedding."),
    optional("encoding_format", "Text", "float or base64; default: float."),
    TIMEOUT,
    TRACEPARENT,
];

const RERANK: &[Param] = &[
    optional("model", "ModelName", "The model's name; optional if there is only one reranker."),
    VERSION,
    needed("query", "Text", "What the documents are compared with."),
    needed("documents", "Documents", "The texts to sort."),
    optional("top_n", "Count", "Maximum number of results; default: all."),
    optional("max_tokens_per_doc", "Count", "Truncates each document to this many tokens."),
    optional("return_documents", "Flag", "Repeats each document in its result."),
    optional("raw_scores", "Flag", "Returns logits instead of scores from 0 to 1."),
    optional("truncate", "Flag", "With false, a pair that is too long for the model is rejected."),
    TIMEOUT,
    TRACEPARENT,
];

/// A method whose model does the pre- and postprocessing.
const fn of_task(
    route: TaskRoute,
    name: &'static str,
    takes: &'static [Param],
    gives: &'static str,
    summary: &'static str,
) -> Row {
    Row { wires: JSON, ..row(Method::Task(route), name, Some(Permission::Infer), takes, gives, summary) }
}

const JOB: Param = needed("id", "Text", "The id of a job.");

/// A method about jobs. They are allowed to whoever may run models.
const fn of_jobs(
    call: JobMethod,
    name: &'static str,
    takes: &'static [Param],
    gives: &'static str,
    summary: &'static str,
) -> Row {
    row(Method::Jobs(call), name, Some(Permission::Infer), takes, gives, summary)
}

/// An operator's order to one machine.
const fn of_member(order: Order, permission: Permission, summary: &'static str) -> Row {
    const NODE: &[Param] = &[needed("node", "NodeId", "The id of the machine.")];
    Row { wires: JSON, ..row(Method::Member(order), order.method(), Some(permission), NODE, "Done", summary) }
}

const SUBMIT: &[Param] = &[
    optional("model", "Text", "The model, as NAME or NAME:VERSION."),
    optional("input", "Object", "The inputs by name, as for generate, or the JSON of the model's task."),
    optional("url", "Text", "Instead of model and input: the request's path, such as /v2/models/add/infer."),
    optional("body", "Object", "With url: the JSON body of the request."),
    optional("idempotency_key", "Text", "Submitting the same key again returns the same job."),
    optional("scheduled_at", "Text", "The earliest start time, for example 2026-12-24T06:00:00Z."),
    optional("cancel_after", "Text", "The job is cancelled after this duration, for example 6m."),
    optional("priority", "Count", "1 is the highest."),
    optional("webhook", "Text", "The URL that receives notifications by POST."),
    optional("webhook_events_filter", "Texts", "The events to send: start, completed; default: both."),
    optional("wait_s", "Count", "How long to wait for the job to finish, in seconds."),
];

const fn row(
    method: Method,
    name: &'static str,
    permission: Option<Permission>,
    takes: &'static [Param],
    gives: &'static str,
    summary: &'static str,
) -> Row {
    Row { method, name, permission, wires: ALL, summary, takes, gives }
}

/// Every method.
pub(crate) const TABLE: &[Row] = &[
    row(
        Method::Infer,
        method::INFER,
        Some(Permission::Infer),
        INFER,
        "InferResult",
        "Runs a model on the least busy node.",
    ),
    row(
        Method::GenerateText,
        method::GENERATE_TEXT,
        Some(Permission::Infer),
        GENERATE,
        "GeneratedText",
        "Generates a chat response or a completion with a language model.",
    ),
    of_task(
        TaskRoute::Predict,
        gateway_method::PREDICT,
        PREDICT,
        "Prediction",
        "Runs a model on an image, a text or a table.",
    ),
    of_task(TaskRoute::Embed, gateway_method::EMBED, EMBED, "Embeddings", "Creates embeddings of texts."),
    of_task(
        TaskRoute::Rerank,
        gateway_method::RERANK,
        RERANK,
        "Ranking",
        "Sorts documents by their relevance to a query.",
    ),
    row(
        Method::ModelsList,
        method::MODELS_LIST,
        Some(Permission::Models),
        &[],
        "ModelsResult",
        "Lists the models of the cluster, by name and version.",
    ),
    row(
        Method::ModelsGet,
        method::MODELS_GET,
        Some(Permission::Models),
        &[MODEL, VERSION],
        "ModelInfo",
        "Returns one model.",
    ),
    row(
        Method::ModelsLoad,
        method::MODELS_LOAD,
        Some(Permission::Load),
        CHANGE,
        "ChangeResult",
        "Loads a model on every node that has it in its repository.",
    ),
    row(
        Method::ModelsUnload,
        method::MODELS_UNLOAD,
        Some(Permission::Unload),
        CHANGE,
        "ChangeResult",
        "Unloads a model; running requests finish first.",
    ),
    row(
        Method::ModelsStatistics,
        method::MODELS_STATISTICS,
        Some(Permission::Statistics),
        &[
            optional("model", "ModelName", "The model's name; default: all."),
            optional("version", "ModelVersion", "The version; default: all."),
        ],
        "StatisticsResult",
        "Returns model statistics, summed over the nodes.",
    ),
    of_jobs(JobMethod::Submit, method::JOBS_SUBMIT, SUBMIT, "Job", "Submits a job."),
    of_jobs(JobMethod::Get, method::JOBS_GET, &[JOB], "Job", "Returns a job with its result."),
    of_jobs(
        JobMethod::List,
        method::JOBS_LIST,
        &[
            optional("limit", "Count", "Maximum number of entries."),
            optional("cursor", "Text", "Pagination cursor: the value after cursor= in `next`."),
            optional("status", "Text", "Only those in this state."),
        ],
        "Jobs",
        "Lists the caller's jobs, newest first.",
    ),
    of_jobs(JobMethod::Cancel, method::JOBS_CANCEL, &[JOB], "Job", "Cancels an unfinished job."),
    of_jobs(JobMethod::Retry, method::JOBS_RETRY, &[JOB], "Job", "Retries a failed or cancelled job."),
    of_jobs(
        JobMethod::Watch,
        method::JOBS_WATCH,
        &[
            JOB,
            optional(
                "revision",
                "Text",
                "The last revision seen; if omitted, the job is returned immediately.",
            ),
            optional("wait_ms", "Count", "How long to wait for a change; default: 30000."),
        ],
        "Job",
        "Returns the job when its revision changes, or unchanged after the timeout.",
    ),
    Row {
        wires: &[Wire::Socket],
        ..row(
            Method::JobsSubscribe,
            JOBS_SUBSCRIBE,
            Some(Permission::Infer),
            &[optional(
                "cursor",
                "Text",
                "The cursor of the last notification, to resume after it; default: from now.",
            )],
            "Subscription",
            "Sends changes to the caller's jobs as $/subscription notifications, until $/unsubscribe.",
        )
    },
    row(
        Method::ClusterMembers,
        method::CLUSTER_MEMBERS,
        Some(Permission::Cluster),
        &[],
        "MembersResult",
        "Lists the members known to this gateway, including those that are down.",
    ),
    row(
        Method::ClusterStatus,
        method::CLUSTER_STATUS,
        Some(Permission::Cluster),
        &[],
        "ClusterStatus",
        "Returns summary counts for the cluster.",
    ),
    Row {
        wires: STREAMED,
        ..row(
            Method::ClusterWatch,
            method::CLUSTER_WATCH,
            Some(Permission::Cluster),
            &[],
            "Subscription",
            "Sends the members now and at each change, as $/subscription notifications, until $/unsubscribe.",
        )
    },
    row(
        Method::GatewayActivity,
        method::GATEWAY_ACTIVITY,
        Some(Permission::Statistics),
        &[],
        "ActivityResult",
        "Returns this gateway's requests per model and minute, for the last hour.",
    ),
    Row {
        wires: SOCKET,
        ..row(
            Method::GatewayWatch,
            gateway_method::GATEWAY_WATCH,
            None,
            &[],
            "Subscription",
            "Sends the data of the web UI: members, models and activity of all gateways, within the caller's \
             scope. Unchanged parts are omitted.",
        )
    },
    row(
        Method::UpstreamsList,
        method::UPSTREAMS_LIST,
        Some(Permission::Cluster),
        &[],
        "UpstreamReport",
        "Lists this gateway's upstreams and routes, with their states, counts and budgets.",
    ),
    row(
        Method::UpstreamsCheck,
        method::UPSTREAMS_CHECK,
        Some(Permission::CheckUpstreams),
        &[optional("upstream", "Text", "Only the targets at this upstream; default: all.")],
        "CheckResult",
        "Sends a test request to each target of this gateway's routes; it counts against budgets.",
    ),
    row(
        Method::StationsList,
        roles::STATIONS_LIST,
        Some(Permission::Statistics),
        &[],
        "Stations",
        "Lists the stations of the cluster, with their states, counts and problems.",
    ),
    row(
        Method::StationsTrigger,
        roles::STATIONS_TRIGGER,
        Some(Permission::Infer),
        &[
            needed("station", "Text", "The station's name."),
            optional("part", "PartNumber", "Returned in the result."),
        ],
        "Inspection",
        "Has a station inspect a part, and returns the result. It is never retried.",
    ),
    Row {
        wires: JSON,
        ..row(
            Method::RequestsList,
            gateway_method::REQUESTS_LIST,
            Some(Permission::Statistics),
            &[optional("after", "Count", "Only requests after the one with this number.")],
            "RequestsResult",
            "Lists this gateway's recent requests and errors.",
        )
    },
    Row {
        wires: JSON,
        ..row(
            Method::RequestsGet,
            gateway_method::REQUESTS_GET,
            Some(Permission::Pictures),
            &[needed("id", "Text", "The X-Request-Id of a request.")],
            "KeptRequest",
            "Returns the image and response of a request, if gateway.recent keeps them.",
        )
    },
    of_member(Order::Cordon, Permission::Cordon, "Cordons a machine: it accepts no new work."),
    of_member(Order::Undrain, Permission::Cordon, "Uncordons a machine: it accepts work again."),
    of_member(
        Order::Drain,
        Permission::Drain,
        "Drains a machine: it finishes running requests, leaves the cluster and exits.",
    ),
    Row {
        wires: JSON,
        ..row(
            Method::TokensCreate,
            gateway_method::TOKENS_CREATE,
            Some(Permission::Invite),
            &[
                optional("role", "Text", "The machine's role: node, gateway or client; default: node."),
                optional("name", "Text", "The machine's name; if omitted, the machine chooses one."),
            ],
            "Invitation",
            "Creates the join command for one machine; only on a CA host.",
        )
    },
    row(Method::Health, method::HEALTH, None, &[], "Health", "Returns whether the gateway is ready."),
    Row { wires: JSON, ..row(Method::Discover, DISCOVER, None, &[], "OpenRpc", "Returns this document.") },
];

/// The row of the method with this name.
///
/// # Errors
/// There is no such method on this wire; the text says which there are, or where it is.
pub fn find(name: &str, wire: Wire) -> Result<&'static Row, Fault> {
    let row = TABLE.iter().find(|row| row.name == name);
    if let Some(row) = row.filter(|row| row.wires.contains(&wire)) {
        return Ok(row);
    }
    let text = match row {
        Some(row) => format!("{} is served over {} only", row.name, places(row.wires)),
        None => {
            let here = TABLE.iter().filter(|row| row.wires.contains(&wire));
            let names: Vec<_> = here.map(|row| row.name).collect();
            format!("there is no such method here: there are {}", names.join(", "))
        }
    };
    Err(Fault::new(FaultCode::MethodNotFound, text))
}

/// The fault of a method that another wire, or another part of the process, serves.
pub(crate) fn unserved(row: &Row) -> Fault {
    Fault::new(FaultCode::MethodNotFound, format!("this gateway does not serve {}", row.name))
}

fn places(wires: &[Wire]) -> String {
    let place = |wire: &Wire| match wire {
        Wire::Http => "HTTP (POST /rpc)",
        Wire::Socket => "WebSocket (/rpc/ws)",
        Wire::Quic => "QUIC",
    };
    wires.iter().map(place).collect::<Vec<_>>().join(" and ")
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::SystemTime};

    use http::HeaderMap;
    use lineside_certs::PeerIdentity;
    use lineside_wire::Role;

    use super::*;
    use lineside_gateway_core::{auth::Origin, config::GatewayConfig, shared::Shared};

    fn certificate(role: Role) -> Arc<PeerIdentity> {
        Arc::new(PeerIdentity {
            cluster: lineside_wire::ClusterId::from_bytes([1; 16]),
            node: lineside_wire::NodeId::from_bytes([2; 16]),
            role,
            name: "weld".to_owned(),
            not_after: SystemTime::UNIX_EPOCH,
            serial: "01".to_owned(),
            generation: 1,
        })
    }

    #[test]
    fn a_certificate_may_over_https_what_the_table_of_roles_lets_it_over_quic() {
        let shared = Shared::new(GatewayConfig::default());
        // What comes by JSON-RPC alone is in no table of roles, or means another machine there.
        let both = |row: &&Row| row.wires.contains(&Wire::Quic);
        for row in TABLE.iter().filter(both) {
            for role in Role::ALL {
                let Some(permission) = row.permission else { continue };
                let shown = Origin { certificate: Some(certificate(role)), address: [10, 0, 0, 7].into() };
                let caller = shared.caller(&shown, &HeaderMap::new()).unwrap();
                let may = shared.may(&caller, permission, None).is_ok();
                assert_eq!(may, roles::may(role, row.name), "{role} {}", row.name);
            }
        }
    }

    #[test]
    fn every_name_has_one_row_and_every_method_too() {
        for (at, row) in TABLE.iter().enumerate() {
            assert!(TABLE[..at].iter().all(|above| above.name != row.name && above.method != row.method));
            assert!(!row.wires.is_empty(), "{}", row.name);
            for wire in [Wire::Http, Wire::Socket, Wire::Quic] {
                let found = find(row.name, wire).map(|found| found.method);
                if row.wires.contains(&wire) {
                    assert_eq!(found, Ok(row.method));
                } else {
                    assert_eq!(found.map_err(|fault| fault.code), Err(FaultCode::MethodNotFound));
                }
            }
        }
    }

    #[test]
    fn a_method_that_is_elsewhere_says_where() {
        let fault = find("cluster.watch", Wire::Http).unwrap_err();
        assert_eq!(fault.message, "cluster.watch is served over WebSocket (/rpc/ws) and QUIC only");
        let fault = find("models.lost", Wire::Http).unwrap_err();
        assert!(
            fault.message.contains("models.list, models.get") && !fault.message.contains("cluster.watch")
        );
    }

    #[test]
    fn only_health_and_the_document_are_for_everybody_and_news_are_of_what_the_caller_may_see() {
        let free: Vec<_> = TABLE.iter().filter(|row| row.permission.is_none()).map(|row| row.name).collect();
        assert_eq!(free, ["gateway.watch", "health", "rpc.discover"]);
    }
}
