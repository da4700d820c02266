//! The method table: one row per gateway method, for all transports.

mod listed;

use std::{convert::identity, sync::LazyLock};

use lineside_certs::roles;
use lineside_gateway_core::{admission::auth::Permission, cluster::Order, inference::TaskRoute};
use lineside_gateway_jobs::rpc::JobMethod;
use lineside_wire::{Fault, FaultCode, gateway_method, method};
use serde::Serialize;

use self::listed::{EMBED, GENERATE, INFER, JOB, LIST_JOBS, PREDICT, RERANK, SUBMIT, SUBSCRIBE, WATCH_JOB};
use super::{cluster, models, requests, services, upstreams, usage};
use crate::{
    commissioning::Call,
    discover,
    handler::{Bound, EncodedParams, Function, Handler, Method, Param, Params, Serve, Wire},
    manage::{self, keys, login, samples, versions},
    records::Call as Record,
};

/// The method that subscribes to job changes. It needs notifications, and therefore a WebSocket.
pub(crate) const JOBS_SUBSCRIBE: &str = "jobs.subscribe";

const ALL: &[Wire] = &[Wire::Http, Wire::Socket, Wire::Quic];
const JSON: &[Wire] = &[Wire::Http, Wire::Socket];
const SOCKET: &[Wire] = &[Wire::Socket];
const STREAMED: &[Wire] = &[Wire::Socket, Wire::Quic];

/// Each row has a method's name, permission, transports, function, the schema of its result, and its summary.
#[rustfmt::skip]
static TABLE: LazyLock<Vec<Method>> = LazyLock::new(|| {
    use Bound::{ChangeTimeout, Own, Timeout, Unbounded};
    use Permission::*;

    let row = |name, permission, wires, serve, result, summary| {
        Method { name, permission, wires, serve, result, summary }
    };
    vec![
        row(method::INFER, Some(Infer), ALL, Serve::Infer(INFER), "InferResult",
            "Runs a model on the least busy node."),
        row(method::GENERATE_TEXT, Some(Infer), ALL, Serve::Generate(GENERATE), "GeneratedText",
            "Generates a chat response or a completion with a language model."),
        row(gateway_method::PREDICT, Some(Infer), JSON, Serve::Task(TaskRoute::Predict, PREDICT), "Prediction",
            "Runs a model on an image, a text or a table."),
        row(gateway_method::EMBED, Some(Infer), JSON, Serve::Task(TaskRoute::Embed, EMBED), "Embeddings",
            "Creates embeddings of texts."),
        row(gateway_method::RERANK, Some(Infer), JSON, Serve::Task(TaskRoute::Rerank, RERANK), "Ranking",
            "Sorts documents by their relevance to a query."),

        row(method::MODELS_LIST, Some(Models), ALL, call(Unbounded, models::list), "ModelsResult",
            "Lists the models of the cluster, by name and version."),
        row(method::MODELS_GET, Some(Models), ALL, call(Own, models::get), "ModelInfo",
            "Returns one model."),
        row(method::MODELS_LOAD, Some(Load), ALL, call(ChangeTimeout, models::load), "ChangeResult",
            "Loads a model on every node that has it in its repository."),
        row(method::MODELS_UNLOAD, Some(Unload), ALL, call(ChangeTimeout, models::unload), "ChangeResult",
            "Unloads a model; running requests finish first."),
        row(method::MODELS_STATISTICS, Some(Statistics), ALL, call(Timeout, models::statistics), "StatisticsResult",
            "Returns model statistics, summed over the nodes."),

        row(method::JOBS_SUBMIT, Some(Infer), ALL, job(JobMethod::Submit, SUBMIT), "Job",
            "Submits a job."),
        row(method::JOBS_GET, Some(Infer), ALL, job(JobMethod::Get, &[JOB]), "Job",
            "Returns a job with its result."),
        row(method::JOBS_LIST, Some(Infer), ALL, job(JobMethod::List, LIST_JOBS), "Jobs",
            "Lists the caller's jobs, newest first."),
        row(method::JOBS_CANCEL, Some(Infer), ALL, job(JobMethod::Cancel, &[JOB]), "Job",
            "Cancels an unfinished job."),
        row(method::JOBS_RETRY, Some(Infer), ALL, job(JobMethod::Retry, &[JOB]), "Job",
            "Retries a failed or cancelled job."),
        row(method::JOBS_WATCH, Some(Infer), ALL, job(JobMethod::Watch, WATCH_JOB), "Job",
            "Returns the job when its revision changes, or unchanged after the timeout."),
        row(JOBS_SUBSCRIBE, Some(Infer), SOCKET, Serve::Subscription(SUBSCRIBE), "Subscription",
            "Sends changes to the caller's jobs as $/subscription notifications, until $/unsubscribe."),

        row(method::CLUSTER_MEMBERS, Some(Cluster), ALL, call(Unbounded, cluster::members), "MembersResult",
            "Lists the members known to this gateway, including those that are down."),
        row(method::CLUSTER_STATUS, Some(Cluster), ALL, call(Unbounded, cluster::status), "ClusterStatus",
            "Returns summary counts for the cluster."),
        // Over QUIC, the member serves it before it reaches the gateway.
        row(method::CLUSTER_WATCH, Some(Cluster), STREAMED, Serve::Subscription(&[]), "Subscription",
            "Sends the members now and at each change, as $/subscription notifications, until $/unsubscribe."),
        row(method::GATEWAY_ACTIVITY, Some(Statistics), ALL, call(Unbounded, models::activity), "ActivityResult",
            "Returns this gateway's requests per model and minute, for the last hour."),
        row(gateway_method::GATEWAY_WATCH, None, SOCKET, Serve::Subscription(&[]), "Subscription",
            "Sends the data of the web UI: members, models and activity of all gateways, within the caller's \
             scope. Unchanged parts are omitted."),
        row(method::UPSTREAMS_LIST, Some(Cluster), ALL, call(Unbounded, upstreams::list), "UpstreamReport",
            "Lists this gateway's upstreams and routes, with their states, counts and budgets."),
        row(method::UPSTREAMS_CHECK, Some(CheckUpstreams), ALL, call(Own, upstreams::check), "CheckResult",
            "Sends a test request to each target of this gateway's routes; it counts against budgets."),

        row(roles::STATIONS_LIST, Some(Statistics), ALL, call(Own, services::list_stations), "Stations",
            "Lists the stations of the cluster, with their states, counts and problems."),
        row(roles::STATIONS_TRIGGER, Some(Infer), ALL, call(Own, services::trigger), "Inspection",
            "Has a station inspect a part, and returns the result. It is never retried."),
        // Over QUIC, the member serves it.
        row(roles::STATIONS_SWITCH, Some(Cordon), JSON, call(Own, services::switch), "ActiveMember",
            "Makes a station's standby the active member, between two parts."),
        row(gateway_method::REQUESTS_LIST, Some(Statistics), ALL, call(Own, requests::list), "RequestsResult",
            "Lists this gateway's recent requests and errors."),
        row(gateway_method::USAGE_QUERY, None, ALL, call(Own, usage::query), "UsageReport",
            "Returns what clients have used of models and quotas at all gateways; without requests.get, the caller alone."),
        // Over QUIC, members and administrators ask the member directly.
        row(gateway_method::LOGS_READ, Some(Logs), JSON, call(Timeout, cluster::logs), "LogPage",
            "Returns the recent lines of a member's log."),
        row(gateway_method::REQUESTS_GET, Some(Pictures), JSON, call(Unbounded, requests::get), "KeptRequest",
            "Returns the image and response of a request, if gateway.recent keeps them."),

        // Over QUIC, administrators send these to the member directly.
        row(Order::Cordon.method(), Some(Cordon), JSON, order(Order::Cordon), "Done",
            "Cordons a machine: it accepts no new work."),
        row(Order::Undrain.method(), Some(Cordon), JSON, order(Order::Undrain), "Done",
            "Uncordons a machine: it accepts work again."),
        row(Order::Drain.method(), Some(Drain), JSON, order(Order::Drain), "Done",
            "Drains a machine: it finishes running requests, leaves the cluster and exits."),
        row(gateway_method::TOKENS_CREATE, Some(Invite), JSON, call(Timeout, cluster::invite), "Invitation",
            "Creates the join command for one machine; only on a CA host."),
        row(method::HEALTH, None, ALL, call(Unbounded, cluster::health), "Health",
            "Returns whether the gateway is ready."),
        row("rpc.discover", None, JSON, call(Unbounded, discover::call), "OpenRpc",
            "Returns this document."),

        row("records.search", Some(Records), JSON, record(Record::Search), "Records",
            "Searches the cluster's inspection records, newest first."),
        row("records.get", Some(Records), JSON, record(Record::Get), "Record",
            "Returns one inspection record."),
        row("records.series", Some(Records), JSON, record(Record::Series), "RecordSeries",
            "Counts the records per verdict and time bucket."),
        row(gateway_method::RECORDS_CORRECT, Some(Correct), JSON, record(Record::Correct), "Record",
            "Marks the verdict of a record as wrong."),

        row("gateways.list", Some(Infer), JSON, call(Unbounded, manage::list_gateways), "Gateways",
            "Lists the HTTP addresses of the running gateways, for failover."),
        row("models.history", Some(Models), JSON, call(Timeout, versions::history), "ModelHistory",
            "Lists the versions of a model and the changes to them, newest first."),
        row(method::MODELS_ROLLBACK, Some(Push), JSON, call(ChangeTimeout, versions::rollback), "Rollback",
            "Puts another version of a model into service."),
        row(roles::MODELS_CHECK_ROLLBACK, Some(Push), JSON, call(ChangeTimeout, versions::check_rollback),
            "RollbackCheck",
            "Loads that version on trial, and names the pipelines and stations that a rollback would break."),
        row("samples.install", Some(Push), JSON, call(ChangeTimeout, samples::install), "InstalledSamples",
            "Pushes the sample models that the cluster lacks."),
        row("keys.list", Some(Keys), JSON, call(Timeout, keys::list), "Keys",
            "Lists the API keys; only on a CA host."),
        row("keys.create", Some(Keys), JSON, call(Timeout, keys::create), "NewKey",
            "Creates an API key within the caller's own rights; only on a CA host."),
        row("keys.update", Some(Keys), JSON, call(Timeout, keys::update), "UpdatedKey",
            "Changes the policy of an API key that the caller could create; only on a CA host."),
        row("keys.revoke", Some(Keys), JSON, call(Timeout, keys::revoke), "Done",
            "Revokes an API key within the caller's own rights; only on a CA host."),
        row("auth.whoami", None, JSON, call(Unbounded, login::who_am_i), "Caller",
            "Returns the caller's name and rights."),
        row("auth.logout", None, JSON, call(Unbounded, login::log_out), "Done",
            "Ends the caller's login. An API key stays valid."),

        row("stations.settings", Some(Stations), JSON, commission(Call::GetSettings), "StationSettings",
            "Returns a station's pushed settings, without its secrets; only on a CA host."),
        row("stations.check", Some(Stations), JSON, commission(Call::Check), "StationRevision",
            "Validates a station's settings, and returns their TOML; only on a CA host."),
        row("stations.review", Some(Stations), JSON, commission(Call::Review), "StationReview",
            "Compares a station's settings with what its line runs; call it again while it is running. \
             Only on a CA host."),
        row("stations.history", Some(Stations), JSON, commission(Call::History), "StationHistory",
            "Lists a station's revisions, each with the settings that restore it; only on a CA host."),
        row("stations.apply", Some(Stations), JSON, commission(Call::Apply), "StationRevision",
            "Adds or changes a station, as a pushed revision; only on a CA host."),
        row("stations.remove", Some(Stations), JSON, commission(Call::Remove), "StationRevision",
            "Removes a station, as a pushed revision; only on a CA host."),
        row("cameras.list", Some(Stations), JSON, commission(Call::ListCameras), "Cameras",
            "Lists the GenICam cameras and video devices of a machine; only on a CA host."),
        row("teaching.get", Some(Stations), JSON, commission(Call::GetTeaching), "Teaching",
            "Returns a station's images at this gateway, the progress of teaching, and its report."),
        row("teaching.label", Some(Stations), JSON, commission(Call::LabelImages), "Done",
            "Gives images another label, or deletes them."),
        row("teaching.copy", Some(Stations), JSON, commission(Call::CopyImages), "Done",
            "Adds the images of one recipe to those of another."),
        row("teaching.report", Some(Stations), JSON, commission(Call::Report), "TeachingReport",
            "Returns the report of a taught version that serves, and its threshold."),
        row("teaching.start", Some(Stations), JSON, commission(Call::Teach), "Done",
            "Starts teaching a model from a station's images, in a child process of this gateway."),
        row("teaching.cancel", Some(Stations), JSON, commission(Call::Cancel), "Done",
            "Stops that."),
        row("teaching.publish", Some(Stations), JSON, commission(Call::Publish), "Published",
            "Pushes the taught model. Also needs repository.push."),
    ]
});

fn call<P: Params, R: Serialize + Send + 'static>(
    bound: Bound,
    handler: impl for<'a> Handler<'a, P, R> + Send + Sync + 'static,
) -> Serve {
    Serve::Function(Function::new(bound, identity, handler))
}

fn job(method: JobMethod, params: &'static [Param]) -> Serve {
    Serve::Function(
        Function::new(Bound::Unbounded, move |params| (method, params), services::job).listing(params),
    )
}

fn order(order: Order) -> Serve {
    Serve::Function(Function::new(Bound::Timeout, move |member| (order, member), cluster::order))
}

fn record<P: Params>(call: fn(P) -> Record) -> Serve {
    Serve::Function(Function::new(Bound::Own, call, services::record))
}

fn commission<P: Params>(call: fn(P) -> Call) -> Serve {
    Serve::Function(Function::new(Bound::ChangeTimeout, call, services::commission))
}

/// Every method.
pub(crate) fn rows() -> impl Iterator<Item = &'static Method> {
    TABLE.iter()
}

/// For the fuzz target: decodes the params of a method that is a function.
///
/// # Errors
/// There is no such method, or the params are invalid.
pub fn check_params(name: &str, params: Option<&[u8]>) -> Result<(), Fault> {
    let Serve::Function(function) = &lookup(name, Wire::Socket)?.serve else { return Ok(()) };
    (function.check)(EncodedParams::Json(params))
}

/// Looks up a method by name.
///
/// # Errors
/// The transport has no such method. The message lists the available methods, or the transports that serve this one.
pub(crate) fn lookup(name: &str, wire: Wire) -> Result<&'static Method, Fault> {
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
pub(crate) fn unserved(row: &Method) -> Fault {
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
    use lineside_gateway_core::{admission::auth::Origin, config::GatewayConfig, gateway::shared::Shared};

    fn certificate(role: Role) -> Arc<PeerIdentity> {
        Arc::new(PeerIdentity {
            cluster: lineside_wire::ClusterId::from_bytes([1; 16]),
            node: lineside_wire::NodeId::from_bytes(2_u128.to_be_bytes()),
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
        let both = |row: &&Method| row.wires.contains(&Wire::Quic);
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
    fn every_name_has_one_row() {
        for (at, row) in rows().enumerate() {
            assert!(rows().take(at).all(|above| above.name != row.name));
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
    fn every_param_has_a_summary() {
        let mut schemas = schemars::SchemaGenerator::default();
        for row in rows() {
            for param in row.params(&mut schemas) {
                assert_ne!(param["summary"], "", "{} {}", row.name, param["name"]);
            }
        }
    }

    #[test]
    fn a_method_that_is_elsewhere_says_where() {
        let fault = lookup("cluster.watch", Wire::Http).err().unwrap();
        assert_eq!(fault.message, "cluster.watch is served over WebSocket (/rpc/ws) and QUIC only");
        let fault = lookup("models.lost", Wire::Http).err().unwrap();
        assert!(
            fault.message.contains("models.list, models.get") && !fault.message.contains("cluster.watch")
        );
    }

    #[test]
    fn only_what_tells_the_caller_nothing_beyond_its_rights_is_for_everybody() {
        let free: Vec<_> = rows().filter(|row| row.permission.is_none()).map(|row| row.name).collect();
        assert_eq!(
            free,
            ["gateway.watch", "usage.query", "health", "rpc.discover", "auth.whoami", "auth.logout"]
        );
    }
}
