//! The table of the methods that each role may call. Everything else is denied.
//!
//! `enrol.join` appears neither here nor in `lineside certs roles`, since its caller has no certificate and hence no
//! role. It belongs to the separate join protocol, and is not served between members.

use lineside_wire::{Role, gateway_method, method, timing};

use Role::{Admin, Client, Gateway, Node};

const EVERYBODY: &[Role] = &Role::ALL;

/// Which roles may call which method. `lineside certs roles` prints it.
pub const TABLE: &[(&str, &[Role])] = &[
    (method::HELLO, EVERYBODY),
    (method::PING, EVERYBODY),
    (method::HEALTH, EVERYBODY),
    (method::INFER, EVERYBODY),
    (method::GENERATE_TEXT, EVERYBODY),
    (method::TOKENIZE, &[Node, Gateway, Admin]),
    (method::MODELS_LIST, EVERYBODY),
    (method::MODELS_GET, EVERYBODY),
    (method::MODELS_STATISTICS, EVERYBODY),
    // It does less than an inference. A client balances between nodes itself when no gateway is left.
    (timing::MODELS_PROBE, EVERYBODY),
    // A gateway forwards these for authorised callers, and `lineside up` runs a gateway with the node role.
    (method::MODELS_LOAD, &[Node, Gateway, Admin]),
    (method::MODELS_UNLOAD, &[Node, Gateway, Admin]),
    // Model files are confidential, so only the nodes that run them and admins can fetch them. The handler restricts a
    // gateway to the files that a push over HTTP inherits.
    (method::MODELS_MANIFEST, &[Node, Gateway, Admin]),
    (method::MODELS_PIECES, &[Node, Admin]),
    (method::MODELS_PIECE, &[Node, Gateway, Admin]),
    (method::MODELS_OFFER, &[Node, Gateway, Admin]),
    (method::MODELS_PUT, &[Node, Gateway, Admin]),
    (method::MODELS_REMOVE, &[Node, Gateway, Admin]),
    (method::MODELS_ROLLBACK, &[Node, Gateway, Admin]),
    (MODELS_CHECK_ROLLBACK, &[Node, Gateway, Admin]),
    (method::MODELS_DESIRED, &[Node, Gateway, Admin]),
    (method::MODELS_ROLLOUT, &[Node, Gateway, Admin]),
    (method::JOBS_SUBMIT, EVERYBODY),
    (method::JOBS_GET, EVERYBODY),
    (method::JOBS_LIST, EVERYBODY),
    (method::JOBS_CANCEL, EVERYBODY),
    (method::JOBS_RETRY, EVERYBODY),
    (method::JOBS_WATCH, EVERYBODY),
    // The call names the original caller, which only a gateway is trusted to do.
    (method::JOBS_FORWARD, &[Node, Gateway]),
    // The servers that replicate jobs serve only members.
    (method::JOBS_ENGINE_CONNECT, &[Node, Gateway]),
    (method::BUDGET_BORROW, &[Node, Gateway]),
    (method::MEMBER_STATE, &[Node, Gateway, Admin]),
    (MEMBER_RESOURCES, &[Node, Gateway, Admin]),
    // A gateway calls it for an authorised caller.
    (MEMBER_LOGS, &[Node, Gateway, Admin]),
    (MEMBER_LINKS, EVERYBODY),
    (MEMBER_HOLDINGS, EVERYBODY),
    (MEMBER_URL, &[Node, Gateway, Admin]),
    // The handler admits only admins, and the member itself for a command on its own machine.
    (method::MEMBER_DRAIN, &[Node, Gateway, Admin]),
    (method::MEMBER_CORDON, &[Node, Gateway, Admin]),
    (LOGIN_CREATE, &[Node, Gateway, Admin]),
    (method::MEMBER_UNDRAIN, &[Node, Gateway, Admin]),
    // The handler restricts other members to listing the signed revisions.
    (method::MEMBER_SETTINGS, &[Node, Gateway, Admin]),
    (SETTINGS_SUPERSEDED, &[Node, Gateway, Admin]),
    (method::CLUSTER_MEMBERS, EVERYBODY),
    (method::CLUSTER_WATCH, EVERYBODY),
    (method::CLUSTER_STATUS, EVERYBODY),
    (method::GATEWAY_ACTIVITY, EVERYBODY),
    (timing::GATEWAY_PREDICTIONS, EVERYBODY),
    (GATEWAY_LOAD, &[Node, Gateway]),
    (gateway_method::REQUESTS_LIST, EVERYBODY),
    (method::GATEWAY_USAGE, &[Node, Gateway]),
    // The handler shows a client only its own usage.
    (gateway_method::USAGE_QUERY, EVERYBODY),
    (USAGE_FORWARD, &[Node, Gateway]),
    (GATEWAYS_KNOWN, &[Node, Gateway]),
    (method::UPSTREAMS_LIST, EVERYBODY),
    // A check spends budget. A command on a member's machine has that member's identity.
    (method::UPSTREAMS_CHECK, &[Node, Gateway, Admin]),
    (STATIONS_LIST, EVERYBODY),
    (STATIONS_TRIGGER, EVERYBODY),
    // A command on a member's machine has that member's identity, and the CA host may be the machine that was lost.
    (STATIONS_SWITCH, &[Node, Gateway, Admin]),
    // The forwarding gateway has authorised its caller.
    (STATIONS_FORWARD, &[Node, Gateway]),
    // This method connects to arbitrary addresses, and stores passwords.
    (STATIONS_CAMERA, &[Admin]),
    (RECORDS_FORWARD, &[Node, Gateway]),
    (RECORDS_QUERY, &[Node, Gateway, Admin]),
    (RECORDS_KEEPERS, &[Node, Gateway]),
    (RECORDS_ACCEPT_LOSS, &[Node, Gateway, Admin]),
    // The list is signed and contains no secrets, and a peer with a stale list must be able to fetch it from any other.
    (method::TRUST_GET, EVERYBODY),
    // An admin's certificate lasts a working day, and is reissued manually.
    (method::CERTS_RENEW, &[Node, Gateway, Client]),
    // The certificate is for the caller's gateway, and a client has none.
    (method::CERTS_WEB, &[Node, Gateway]),
    // This method sends the CA's key to the called member. No method returns that key.
    (CERTS_HOST, &[Admin]),
    // No key has a right that an admin lacks or cannot get by a login.
    (CLIENTS_EXPORT, &[Admin]),
    (CLIENTS_APPLY, &[Admin]),
    (APPLIED_GET, &[Admin]),
    (APPLIED_PUT, &[Admin]),
    (CERTS_REPLACE, &[Node, Gateway]),
    (TRUST_MERGE, &[Node, Gateway]),
    (PATH_KEEP, &[Node, Gateway]),
    (PATH_PROCESS, &[Node, Gateway]),
    // A client needs only a gateway, and so gets no way into another zone.
    (PATH_FIND, &[Node, Gateway, Admin]),
    (PATH_RELAY, &[Node, Gateway, Admin]),
    (PATH_ACCEPT, &[Node, Gateway]),
    (method::CANCEL, EVERYBODY),
    (LOG, &[Client, Node, Gateway, Admin]),
];

/// A notification that writes its text to the receiving member's log, as a marker in a test or a shift.
pub const LOG: &str = "log";

/// Returns how many inferences a gateway has forwarded, and how many requests it has in flight.
pub const GATEWAY_LOAD: &str = "gateway.load";

/// Returns the usage at the called gateway alone.
pub const USAGE_FORWARD: &str = "usage.forward";

/// Returns the gateways that the called one remembers, also those that are away.
pub const GATEWAYS_KNOWN: &str = "gateways.known";

/// Makes the called member a CA host.
pub const CERTS_HOST: &str = "certs.host";

/// Returns the API keys with their hashes, and the policies of certificates. CA hosts serve it.
pub const CLIENTS_EXPORT: &str = "clients.export";

/// Gives API keys and certificates a stated form. CA hosts serve it.
pub const CLIENTS_APPLY: &str = "clients.apply";

/// Returns the called member's copy of what `lineside apply` last applied.
pub const APPLIED_GET: &str = "applied.get";

/// Replaces that copy by a newer one.
pub const APPLIED_PUT: &str = "applied.put";

/// Returns the recent lines of the called member's log.
pub const MEMBER_LOGS: &str = "member.logs";

/// Revokes the identity that the caller has replaced. CA hosts serve it.
pub const CERTS_REPLACE: &str = "certs.replace";

/// Sends a CA host a trust list with revocations that the newest one lacks.
pub const TRUST_MERGE: &str = "trust.merge";

/// Lists the stations of the cluster.
pub const STATIONS_LIST: &str = "stations.list";

/// Triggers a station, on whichever member it runs.
pub const STATIONS_TRIGGER: &str = "stations.trigger";

/// Makes the other member of a station with a standby the active one.
pub const STATIONS_SWITCH: &str = "stations.switch";

/// Lists or triggers only the called member's stations.
pub const STATIONS_FORWARD: &str = "stations.forward";

/// Lists or tests cameras at the called member, or stores a camera's password there.
pub const STATIONS_CAMERA: &str = "stations.camera";

/// Returns the revisions of the pushed settings that later ones have replaced.
pub const SETTINGS_SUPERSEDED: &str = "settings.superseded";

/// Reports what a rollback would do, and changes nothing.
pub const MODELS_CHECK_ROLLBACK: &str = "models.check_rollback";

/// Searches, reads or corrects only the called member's inspection records.
pub const RECORDS_FORWARD: &str = "records.forward";

/// Searches, reads or corrects the inspection records of the whole cluster.
pub const RECORDS_QUERY: &str = "records.query";

/// Exchanges the list of the members that keep records.
pub const RECORDS_KEEPERS: &str = "records.keepers";

/// Accepts the loss of an absent member's records.
pub const RECORDS_ACCEPT_LOSS: &str = "records.accept_loss";

/// Returns the stations, jobs, records and files that exist only on the called member.
pub const MEMBER_HOLDINGS: &str = "member.holdings";

/// Creates a single-use code for the called member's web UI.
pub const LOGIN_CREATE: &str = "login.create";

/// Returns the called member's CPU, memory and disk usage.
pub const MEMBER_RESOURCES: &str = "member.resources";

/// Returns the links from the called member to the others.
pub const MEMBER_LINKS: &str = "member.links";

/// Returns the URL of the called member's gateway.
pub const MEMBER_URL: &str = "member.url";

/// Has the called member keep a connection to the caller open, because the caller cannot dial it.
pub const PATH_KEEP: &str = "path.keep";

/// Returns a number that tells the called process from another with the same identity.
pub const PATH_PROCESS: &str = "path.process";

/// Checks whether the called member would relay to another one.
pub const PATH_FIND: &str = "path.find";

/// Opens a circuit through the called member to another one.
pub const PATH_RELAY: &str = "path.relay";

/// Opens the second half of a circuit, from its hub to its target.
pub const PATH_ACCEPT: &str = "path.accept";

/// Returns whether `method` is in [`TABLE`].
#[must_use]
pub fn is_known(method: &str) -> bool {
    TABLE.iter().any(|(name, _)| *name == method)
}

/// Whether holders of a role may call a method.
#[must_use]
pub fn may(role: Role, method: &str) -> bool {
    TABLE.iter().any(|(name, roles)| *name == method && roles.contains(&role))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_in_the_table_is_denied() {
        assert!(Role::ALL.iter().all(|role| !may(*role, "no.such.method")));
    }

    #[test]
    fn no_method_has_two_rows_and_no_row_is_without_a_role() {
        for (at, (method, roles)) in TABLE.iter().enumerate() {
            assert!(!roles.is_empty(), "{method}");
            assert!(TABLE[..at].iter().all(|(above, _)| above != method), "{method}");
        }
    }

    #[test]
    fn a_gateway_has_no_right_that_a_node_lacks() {
        assert!(TABLE.iter().all(|(method, _)| !may(Gateway, method) || may(Node, method)));
    }

    #[test]
    fn joining_is_no_call_between_members() {
        for joining in [method::ENROL_JOIN, method::ENROL_RENEW] {
            assert!(!is_known(joining) && Role::ALL.iter().all(|role| !may(*role, joining)));
        }
    }

    #[test]
    fn everybody_may_know_whom_to_trust_and_an_admin_does_not_last_longer_than_a_day() {
        assert!(Role::ALL.iter().all(|role| may(*role, method::TRUST_GET)));
        assert!([Node, Gateway, Client].iter().all(|role| may(*role, method::CERTS_RENEW)));
        assert!(!may(Admin, method::CERTS_RENEW));
    }

    #[test]
    fn only_those_who_must_can_change_models() {
        assert!(!may(Client, method::MODELS_UNLOAD) && !may(Client, method::MODELS_LOAD));
        assert!(may(Admin, method::MODELS_UNLOAD) && may(Client, method::INFER));
        assert!(!may(Client, method::MEMBER_STATE));
    }

    #[test]
    fn only_members_reach_the_servers_that_keep_copies_of_jobs() {
        let allowed = Role::ALL.into_iter().filter(|role| may(*role, method::JOBS_ENGINE_CONNECT));
        assert!(allowed.eq(Role::ALL.into_iter().filter(|role| role.is_member())));
    }
}
