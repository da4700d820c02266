//! The method table: one row per gateway method, for all transports.

mod commissioning;
mod manage;
mod params;
mod records;

use lineside_certs::roles;
use lineside_gateway_core::{
    admission::auth::{Caller, Permission},
    cluster::Order,
    gateway::shared::Shared,
    inference::TaskRoute,
};
use lineside_gateway_jobs::rpc::JobMethod;
use lineside_wire::{Fault, FaultCode, gateway_method, method};

use self::params::{CHANGE, EMBED, GENERATE, INFER, JOB, MODEL, PREDICT, RERANK, SUBMIT, VERSION};
use super::handlers::{self, Handler};
use crate::manage::ManageMethod;
pub use commissioning::CommissioningMethod;
pub use records::RecordMethod;

/// The transport of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wire {
    /// `POST /rpc`.
    Http,
    /// `/rpc/ws`.
    Socket,
    /// Frames on the mesh.
    Quic,
}

/// A gateway method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Infer,
    GenerateText,
    /// A task method. Over QUIC, `infer` names the task instead.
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
    /// `cluster.watch`. Over QUIC, the member serves it before it reaches the gateway.
    ClusterWatch,
    GatewayActivity,
    GatewayWatch,
    UpstreamsList,
    UpstreamsCheck,
    StationsList,
    StationsTrigger,
    /// `stations.switch`. Over QUIC, the member serves it.
    StationsSwitch,
    RequestsList,
    RequestsGet,
    /// A command to a member. Over QUIC, administrators send it to that member directly.
    Member(Order),
    TokensCreate,
    Manage(ManageMethod),
    Commissioning(CommissioningMethod),
    Records(RecordMethod),
    Health,
    Discover,
}

/// The description of a method's param.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Param {
    pub name: &'static str,
    pub required: bool,
    pub summary: &'static str,
    /// The schema's name in [`discover`](crate::discover).
    pub schema: &'static str,
}

/// A method's name, permission, transports, params and result.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MethodSpec {
    pub(crate) dispatch: Dispatch,
    pub(crate) name: &'static str,
    /// The required permission, or `None` if the method is open to all callers.
    pub(crate) permission: Option<Permission>,
    pub(crate) wires: &'static [Wire],
    pub(crate) summary: &'static str,
    pub(crate) takes: &'static [Param],
    /// The name of the result's schema.
    pub(crate) gives: &'static str,
}

impl MethodSpec {
    /// Checks that the caller has the method's permission.
    pub(crate) fn authorize(&self, shared: &Shared, caller: &Caller) -> Result<(), Fault> {
        super::authorize(shared, caller, self.permission, None)
    }
}

impl Method {
    /// Returns the variant of the method with this name, if it has one.
    pub fn named(name: &str) -> Option<Self> {
        match rows().find(|row| row.name == name)?.dispatch {
            Dispatch::Variant(method) => Some(method),
            Dispatch::Handler(_) => None,
        }
    }
}

/// How the calls of a method reach their code.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Dispatch {
    /// Through a variant of [`Method`].
    Variant(Method),
    /// Directly to a function. New methods use this.
    Handler(Handler),
}

/// The method that returns the OpenRPC document. OpenRPC prescribes its name.
const DISCOVER: &str = "rpc.discover";

/// The method that subscribes to job changes. It needs notifications, and therefore a WebSocket.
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

/// A method whose model does the pre- and postprocessing.
const fn task_row(
    route: TaskRoute,
    name: &'static str,
    takes: &'static [Param],
    gives: &'static str,
    summary: &'static str,
) -> MethodSpec {
    MethodSpec {
        wires: JSON,
        ..row(Method::Task(route), name, Some(Permission::Infer), takes, gives, summary)
    }
}

/// A job method. These require the same permission as inference.
const fn job_row(
    call: JobMethod,
    name: &'static str,
    takes: &'static [Param],
    gives: &'static str,
    summary: &'static str,
) -> MethodSpec {
    row(Method::Jobs(call), name, Some(Permission::Infer), takes, gives, summary)
}

/// A method that sends an operator's command to one member.
const fn member_row(order: Order, permission: Permission, summary: &'static str) -> MethodSpec {
    const NODE: &[Param] = &[needed("node", "NodeId", "The id of the machine.")];
    MethodSpec {
        wires: JSON,
        ..row(Method::Member(order), order.method(), Some(permission), NODE, "Done", summary)
    }
}

const fn row(
    method: Method,
    name: &'static str,
    permission: Option<Permission>,
    takes: &'static [Param],
    gives: &'static str,
    summary: &'static str,
) -> MethodSpec {
    MethodSpec { dispatch: Dispatch::Variant(method), name, permission, wires: ALL, summary, takes, gives }
}

const fn handled_by(
    handler: Handler,
    name: &'static str,
    permission: Option<Permission>,
    takes: &'static [Param],
    gives: &'static str,
    summary: &'static str,
) -> MethodSpec {
    MethodSpec { dispatch: Dispatch::Handler(handler), name, permission, wires: ALL, summary, takes, gives }
}

/// Every method.
pub(crate) fn rows() -> impl Iterator<Item = &'static MethodSpec> {
    TABLE.iter().chain(records::ROWS).chain(manage::ROWS).chain(commissioning::ROWS)
}

const TABLE: &[MethodSpec] = &[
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
    task_row(
        TaskRoute::Predict,
        gateway_method::PREDICT,
        PREDICT,
        "Prediction",
        "Runs a model on an image, a text or a table.",
    ),
    task_row(TaskRoute::Embed, gateway_method::EMBED, EMBED, "Embeddings", "Creates embeddings of texts."),
    task_row(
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
    job_row(JobMethod::Submit, method::JOBS_SUBMIT, SUBMIT, "Job", "Submits a job."),
    job_row(JobMethod::Get, method::JOBS_GET, &[JOB], "Job", "Returns a job with its result."),
    job_row(
        JobMethod::List,
        method::JOBS_LIST,
        &[
            optional("limit", "Count", "Maximum number of entries."),
            optional("cursor", "Text", "Pagination cursor: the value after cursor= in `next`."),
            optional("status", "Text", "Only those in this state."),
            optional("idempotency_key", "Text", "Only the caller's job with this key, at whichever gateway."),
        ],
        "Jobs",
        "Lists the caller's jobs, newest first.",
    ),
    job_row(JobMethod::Cancel, method::JOBS_CANCEL, &[JOB], "Job", "Cancels an unfinished job."),
    job_row(JobMethod::Retry, method::JOBS_RETRY, &[JOB], "Job", "Retries a failed or cancelled job."),
    job_row(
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
    MethodSpec {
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
    MethodSpec {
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
    MethodSpec {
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
    handled_by(
        handlers::list_stations,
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
            optional("recipe", "Recipe", "Chooses the model of a station that has recipes."),
        ],
        "Inspection",
        "Has a station inspect a part, and returns the result. It is never retried.",
    ),
    MethodSpec {
        wires: JSON,
        ..row(
            Method::StationsSwitch,
            roles::STATIONS_SWITCH,
            Some(Permission::Cordon),
            &[
                needed("station", "Text", "The station's name."),
                optional("to", "Text", "The member that shall be active; default: the standby."),
                optional(
                    "force",
                    "Flag",
                    "Confirms its models and settings, and that an absent member is disconnected. Needs stations.manage.",
                ),
            ],
            "ActiveMember",
            "Makes a station's standby the active member, between two parts.",
        )
    },
    handled_by(
        handlers::list_requests,
        gateway_method::REQUESTS_LIST,
        Some(Permission::Statistics),
        &[optional("after", "Count", "Only requests after the one with this number.")],
        "RequestsResult",
        "Lists this gateway's recent requests and errors.",
    ),
    MethodSpec {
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
    member_row(Order::Cordon, Permission::Cordon, "Cordons a machine: it accepts no new work."),
    member_row(Order::Undrain, Permission::Cordon, "Uncordons a machine: it accepts work again."),
    member_row(
        Order::Drain,
        Permission::Drain,
        "Drains a machine: it finishes running requests, leaves the cluster and exits.",
    ),
    MethodSpec {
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
    MethodSpec {
        wires: JSON,
        ..row(Method::Discover, DISCOVER, None, &[], "OpenRpc", "Returns this document.")
    },
];

/// Looks up a method by name.
///
/// # Errors
/// The transport has no such method. The message lists the available methods, or the transports that serve this one.
pub(crate) fn lookup(name: &str, wire: Wire) -> Result<&'static MethodSpec, Fault> {
    let row = rows().find(|row| row.name == name);
    if let Some(row) = row.filter(|row| row.wires.contains(&wire)) {
        return Ok(row);
    }
    let text = match row {
        Some(row) => format!("{} is served over {} only", row.name, transport_names(row.wires)),
        None => {
            let available = rows().filter(|row| row.wires.contains(&wire));
            let names: Vec<_> = available.map(|row| row.name).collect();
            format!("unknown method; the available methods are {}", names.join(", "))
        }
    };
    Err(Fault::new(FaultCode::MethodNotFound, text))
}

/// Returns the fault for a method that another transport or component serves.
pub(crate) fn unserved(row: &MethodSpec) -> Fault {
    Fault::new(FaultCode::MethodNotFound, format!("this gateway does not serve {}", row.name))
}

fn transport_names(wires: &[Wire]) -> String {
    let label = |wire: &Wire| match wire {
        Wire::Http => "HTTP (POST /rpc)",
        Wire::Socket => "WebSocket (/rpc/ws)",
        Wire::Quic => "QUIC",
    };
    wires.iter().map(label).collect::<Vec<_>>().join(" and ")
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::SystemTime};

    use http::HeaderMap;
    use lineside_certs::PeerIdentity;
    use lineside_wire::Role;

    use super::*;
    use lineside_gateway_core::{admission::auth::Origin, config::GatewayConfig};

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
        // Methods that only JSON-RPC has are absent from the role table, or address another machine there.
        let both = |row: &&MethodSpec| row.wires.contains(&Wire::Quic);
        for row in rows().filter(both) {
            for role in Role::ALL {
                let Some(permission) = row.permission else { continue };
                let origin = Origin { certificate: Some(certificate(role)), address: [10, 0, 0, 7].into() };
                let caller = shared.auth.caller(&origin, &HeaderMap::new()).unwrap();
                let may = shared.auth.may(&caller, permission, None).is_ok();
                assert_eq!(may, roles::may(role, row.name), "{role} {}", row.name);
            }
        }
    }

    #[test]
    fn every_name_has_one_row_and_every_method_too() {
        for (at, row) in rows().enumerate() {
            assert!(rows().take(at).all(|above| above.name != row.name));
            if let Dispatch::Variant(method) = row.dispatch {
                assert!(
                    !rows()
                        .take(at)
                        .any(|above| matches!(above.dispatch, Dispatch::Variant(other) if other == method))
                );
            }
            assert!(!row.wires.is_empty(), "{}", row.name);
            for wire in [Wire::Http, Wire::Socket, Wire::Quic] {
                let found = lookup(row.name, wire).map(|found| found.name);
                if row.wires.contains(&wire) {
                    assert_eq!(found, Ok(row.name));
                } else {
                    assert_eq!(found.map_err(|fault| fault.code), Err(FaultCode::MethodNotFound));
                }
            }
        }
    }

    #[test]
    fn a_method_that_is_elsewhere_says_where() {
        let fault = lookup("cluster.watch", Wire::Http).unwrap_err();
        assert_eq!(fault.message, "cluster.watch is served over WebSocket (/rpc/ws) and QUIC only");
        let fault = lookup("models.lost", Wire::Http).unwrap_err();
        assert!(
            fault.message.contains("models.list, models.get") && !fault.message.contains("cluster.watch")
        );
    }

    #[test]
    fn only_what_tells_the_caller_nothing_beyond_its_rights_is_for_everybody() {
        let free: Vec<_> = rows().filter(|row| row.permission.is_none()).map(|row| row.name).collect();
        assert_eq!(free, ["gateway.watch", "health", "rpc.discover", "auth.whoami", "auth.logout"]);
    }
}
