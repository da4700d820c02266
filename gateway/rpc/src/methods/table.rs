//! The methods of the gateway, on every wire: one row each.

use lineside_gateway_core::{auth::Permission, cluster::Order};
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

const MODEL: Param = needed("model", "ModelName", "Which model.");

/// The params of `models.load` and `models.unload`.
const CHANGE: &[Param] = &[
    MODEL,
    optional("version", "ModelVersion", "Which version; all of them when it is left out."),
    optional("nodes", "NodeIds", "Which nodes; every one that has the model when it is left out or empty."),
];

const INFER: &[Param] = &[
    MODEL,
    optional("version", "ModelVersion", "Which version; the latest that is ready when it is left out."),
    needed("inputs", "InputTensors", "The inputs, each with its data."),
    optional(
        "outputs",
        "WantedOutputs",
        "The outputs that are wanted, in this order; all when it is left out.",
    ),
    optional(
        "parameters",
        "Parameters",
        "priority, timeout (microseconds), sequence_id, affinity (as X-Lineside-Affinity) and others, for the node.",
    ),
    optional("id", "Text", "Given back in the result."),
    optional("timeout_ms", "Milliseconds", "How long the call may take, from its arrival."),
    optional("traceparent", "Text", "The caller's trace, as in W3C Trace Context."),
    optional(
        "stream",
        "Flag",
        "Over WebSocket: results come as numbered notifications $/item, then the answer says how many there were.",
    ),
];

const GENERATE: &[Param] = &[
    optional("model", "ModelName", "Which model; may be left out where there is one language model."),
    optional("version", "ModelVersion", "Which version; the latest that is ready when it is left out."),
    optional("prompt", "Text", "The text that goes on; or else messages."),
    optional("messages", "ChatMessages", "The conversation that is answered."),
    optional("tools", "ChatTools", "What the model may call, in a conversation."),
    optional("tool_choice", "ToolChoice", "Whether it calls tools; as it thinks best when it is left out."),
    optional("response_format", "ResponseFormat", "What the answer must look like."),
    optional("max_tokens", "Count", "Most tokens of the answer; as many as the node has room for."),
    optional(
        "temperature",
        "Number",
        "0 always takes the likeliest token; the model's own when it is left out.",
    ),
    optional(
        "top_p",
        "Number",
        "Draws from the likeliest tokens only, which together have this probability.",
    ),
    optional("top_k", "Count", "Draws from so many of the likeliest tokens only."),
    optional("chat_template_kwargs", "TemplateOptions", "What the model's chat template is told."),
    optional(
        "min_p",
        "Number",
        "Draws from tokens only that are at least so likely, as a part of the likeliest.",
    ),
    optional("repetition_penalty", "Number", "Above 1, tokens that were there before become less likely."),
    optional("seed", "Count", "The same seed gives the same text again."),
    optional("stop", "Texts", "Texts that end the answer, and are no part of it."),
    optional("timeout_ms", "Milliseconds", "How long the first token may take, and then each next one."),
    optional("traceparent", "Text", "The caller's trace, as in W3C Trace Context."),
    optional(
        "stream",
        "Flag",
        "Over WebSocket: tokens come as numbered notifications $/item, then the answer.",
    ),
];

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
    const NODE: &[Param] = &[needed("node", "NodeId", "Which machine, by its id.")];
    Row { wires: JSON, ..row(Method::Member(order), order.method(), Some(permission), NODE, "Done", summary) }
}

const SUBMIT: &[Param] = &[
    optional("model", "Text", "Which model, as NAME or NAME:VERSION."),
    optional("input", "Parameters", "Its inputs by their names, as generate takes them."),
    optional(
        "url",
        "Text",
        "In place of both: the path that the request is for, such as /v2/models/add/infer.",
    ),
    optional("body", "Parameters", "With url: the JSON that is sent there."),
    optional("idempotency_key", "Text", "The caller's name for it: sent again, it is the same job."),
    optional("scheduled_at", "Text", "It does not run before, for example 2026-12-24T06:00:00Z."),
    optional("cancel_after", "Text", "It is cancelled after this time, for example 6m."),
    optional("priority", "Count", "1 is the highest."),
    optional("webhook", "Text", "Who is told of it, by a POST."),
    optional("webhook_events_filter", "Texts", "Of what: start, completed; both when it is left out."),
    optional("wait_s", "Count", "How long the answer waits for its end, in seconds."),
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
        "Has a language model answer messages, or go on with a text.",
    ),
    row(
        Method::ModelsList,
        method::MODELS_LIST,
        Some(Permission::Models),
        &[],
        "ModelsResult",
        "The models of the cluster, by name and version.",
    ),
    row(
        Method::ModelsGet,
        method::MODELS_GET,
        Some(Permission::Models),
        &[
            MODEL,
            optional(
                "version",
                "ModelVersion",
                "Which version; the latest that is ready when it is left out.",
            ),
        ],
        "ModelInfo",
        "One model.",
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
        "Unloads a model; calls that run are finished.",
    ),
    row(
        Method::ModelsStatistics,
        method::MODELS_STATISTICS,
        Some(Permission::Statistics),
        &[
            optional("model", "ModelName", "Which model; all when it is left out."),
            optional("version", "ModelVersion", "Which version; all of them when it is left out."),
        ],
        "StatisticsResult",
        "What the models have done, summed over the nodes.",
    ),
    of_jobs(JobMethod::Submit, method::JOBS_SUBMIT, SUBMIT, "Job", "Takes a request for later."),
    of_jobs(JobMethod::Get, method::JOBS_GET, &[JOB], "Job", "One job, with its result."),
    of_jobs(
        JobMethod::List,
        method::JOBS_LIST,
        &[
            optional("limit", "Count", "How many at most."),
            optional("cursor", "Text", "Where the list goes on: what `next` has behind cursor=."),
            optional("status", "Text", "Only those in this state."),
        ],
        "Jobs",
        "The caller's jobs, the latest first.",
    ),
    of_jobs(JobMethod::Cancel, method::JOBS_CANCEL, &[JOB], "Job", "Cancels a job that has not ended."),
    of_jobs(
        JobMethod::Retry,
        method::JOBS_RETRY,
        &[JOB],
        "Job",
        "Runs a job again that failed or was cancelled.",
    ),
    of_jobs(
        JobMethod::Watch,
        method::JOBS_WATCH,
        &[
            JOB,
            optional("revision", "Text", "That of the last document; without, the job is given as it is."),
            optional("wait_ms", "Count", "How long to wait for a change; 30000 when it is left out."),
        ],
        "Job",
        "The job, once it has another revision; the same one when the time is over.",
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
                "That of the last notification, to go on behind it; without, from now.",
            )],
            "Subscription",
            "The caller's jobs whenever one changes, as notifications $/subscription, until $/unsubscribe.",
        )
    },
    row(
        Method::ClusterMembers,
        method::CLUSTER_MEMBERS,
        Some(Permission::Cluster),
        &[],
        "MembersResult",
        "The members as this gateway sees them, dead ones too.",
    ),
    row(
        Method::ClusterStatus,
        method::CLUSTER_STATUS,
        Some(Permission::Cluster),
        &[],
        "ClusterStatus",
        "The cluster in numbers.",
    ),
    Row {
        wires: STREAMED,
        ..row(
            Method::ClusterWatch,
            method::CLUSTER_WATCH,
            Some(Permission::Cluster),
            &[],
            "Subscription",
            "The members at once and at each change, as notifications $/subscription, until $/unsubscribe.",
        )
    },
    row(
        Method::GatewayActivity,
        method::GATEWAY_ACTIVITY,
        Some(Permission::Statistics),
        &[],
        "ActivityResult",
        "What this gateway's callers had models do in the last hour, minute by minute.",
    ),
    Row {
        wires: SOCKET,
        ..row(
            Method::GatewayWatch,
            gateway_method::GATEWAY_WATCH,
            None,
            &[],
            "Subscription",
            "What the page shows: members, models and activity of all gateways, as far as the caller may see them. Parts \
             that have not changed are left out.",
        )
    },
    Row {
        wires: JSON,
        ..row(
            Method::RequestsList,
            gateway_method::REQUESTS_LIST,
            Some(Permission::Statistics),
            &[optional("after", "Count", "The number of a request: only later ones.")],
            "RequestsResult",
            "The last requests of this gateway, and its last errors.",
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
            "The picture of a request with its answer, where gateway.recent has them kept.",
        )
    },
    of_member(Order::Cordon, Permission::Cordon, "Has a machine take no new work."),
    of_member(Order::Undrain, Permission::Cordon, "Has a machine take work again."),
    of_member(Order::Drain, Permission::Drain, "Has a machine finish what it has, leave, and end."),
    Row {
        wires: JSON,
        ..row(
            Method::TokensCreate,
            gateway_method::TOKENS_CREATE,
            Some(Permission::Invite),
            &[
                optional(
                    "role",
                    "Text",
                    "What the machine may be: node, gateway or client; node when it is left out.",
                ),
                optional("name", "Text", "Its name; it chooses one itself when it is left out."),
            ],
            "Invitation",
            "Makes the line with which one machine joins, where the authority's key is.",
        )
    },
    row(Method::Health, method::HEALTH, None, &[], "Health", "Whether the gateway takes new work."),
    Row { wires: JSON, ..row(Method::Discover, DISCOVER, None, &[], "OpenRpc", "This document.") },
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
    use lineside_certs::{PeerIdentity, roles};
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
