//! Cluster health: the problems and warnings that follow from a member list. Pure.
//!
//! `lineside status`, the web UI and the metrics all use [`diagnose`]. Its rules are stateless. Conditions that must be
//! observed over time, such as rejected requests or version mismatches, are detected by the members and arrive as their
//! [`Diagnostic`]s. So do [`capacity`] and [`expiry`], whose rules a member applies to what only it can measure.
//!
//! A *problem* degrades the cluster; a *warning* does not. Most rules are direct checks, but two compare the members:
//!
//! - Clock skew is measured from the median of the members' clocks, but only if a majority is close to that median.
//! - A certificate's renewal is overdue relative to the longest remaining validity in the cluster.
//!
//! # Files
//!
//! - Problems in `status`, the web UI and metrics: `lib.rs`, `member/src/health/`.
//! - What will run out or expire: `capacity.rs`, `expiry.rs`.
//! - What the loss of a machine would cost: `redundancy.rs`.

pub mod capacity;
pub mod expiry;
mod models;
pub mod redundancy;
#[cfg(test)]
mod tests;
mod trust;
mod wording;

use std::collections::{BTreeMap, BTreeSet};

use lineside_wire::{
    Diagnostic, MemberRow, MemberState, MembersResult, ModelInfo, ModelName, NodeId, NotReady, Role,
    Severity, Standing,
};
use serde::Serialize;

pub use trust::{CLOCK_APART_MAX, agreed, is_apart};
pub use wording::{label, name_list, unreachable_at};

/// Subjects of diagnostics, in addition to [`lineside_wire::problem`]. They are metric labels, and must not change.
pub mod subject {
    /// A member is suspected or down.
    pub const MACHINE: &str = "machine";
    /// A member cannot connect to another one that is alive.
    pub const NETWORK: &str = "network";
    /// The link to a node is too slow for its requests.
    pub const LINKS: &str = "links";
    /// keepalived does not check a gateway, so the virtual IP cannot move there.
    pub const VIRTUAL_IP: &str = "virtual_ip";
    /// A member that is alone sees another cluster.
    pub const OTHER_CLUSTER: &str = "other_cluster";
    /// No CA host is running.
    pub const CA_HOST: &str = "ca_host";
    /// The access log loses lines.
    pub const ACCESS_LOG: &str = "access_log";
    /// A certificate was not renewed.
    pub const CERTIFICATE: &str = "certificate";
    /// A member uses an old trust list.
    pub const TRUST: &str = "trust";
    /// Two machines run with one identity.
    pub const IDENTITY: &str = "identity";
    /// Members run different versions of Lineside.
    pub const SOFTWARE: &str = "software";
    /// A clock is wrong.
    pub const CLOCK: &str = "clock";
    /// No node serves a version.
    pub const UNSERVED: &str = "unserved";
    /// A version is being loaded or unloaded.
    pub const LOADING: &str = "loading";
    /// One node does not serve a version as it should.
    pub(crate) const REPLICA: &str = "replica";
    /// No node accepts work.
    pub const NODES: &str = "nodes";
    /// A version was unloaded on request.
    pub const UNLOADED: &str = "unloaded";
    /// A member is cordoned: an operator has excluded it from new work.
    pub(crate) const CORDON: &str = "cordon";
    /// An input crashed a model's process.
    pub(crate) const ISOLATION: &str = "isolation";
    /// A node serves a version directly from files that a user may overwrite.
    pub(crate) const SNAPSHOT: &str = "snapshot";
    /// A node takes no part in model distribution.
    pub(crate) const SHARING: &str = "sharing";
    /// A gateway takes no part in the rate limits of the whole cluster.
    pub const RATE_LIMITS: &str = "rate_limits";
    /// Most requests for a model are rejected.
    pub const REQUESTS: &str = "requests";
    /// The last requests for a model have all timed out.
    pub const TIMEOUTS: &str = "timeouts";
    /// A model fails or hangs on one node.
    pub const EJECTED: &str = "ejected";
    /// Nodes serve different versions or contents of a model.
    pub const VERSIONS: &str = "versions";
    /// Nodes run one version with different execution providers or precisions.
    pub(crate) const EXECUTION: &str = "execution";
    /// A detector's settings do not say which score has which label.
    pub const LABELS: &str = "labels";
    /// A model passes no part, or not every good one, until a setting is stated.
    pub const VERDICT: &str = "verdict";
    /// Jobs wait for a model that no node serves.
    pub const WAITING_JOBS: &str = "waiting_jobs";
    /// A webhook keeps failing.
    pub const WEBHOOKS: &str = "webhooks";
    /// An upstream is down, or rejects its key.
    pub const UPSTREAMS: &str = "upstreams";
    /// An upstream's daily budget is spent or unavailable.
    pub const BUDGETS: &str = "budgets";
    /// A client has used most or all of a quota.
    pub const QUOTAS: &str = "quotas";
    /// All nodes of a model are nearly always busy.
    pub const CAPACITY: &str = "capacity";
    /// A member differs from the pushed settings.
    pub const SETTINGS: &str = "settings";
    /// The usage cannot be written.
    pub const USAGE: &str = "usage";
    /// A route cannot use one of its targets.
    pub const ROUTES: &str = "routes";
    /// A station does not run, or its camera, PLC or model fails.
    pub const STATIONS: &str = "stations";
    /// Inspection records or their images are lost.
    pub const RECORDS: &str = "records";
    /// The records of a member that is away are missing from searches.
    pub const MISSING_RECORDS: &str = "missing_records";
    /// A backup failed, or is overdue.
    pub const BACKUP: &str = "backup";
    /// The share of NOK (not OK) verdicts has jumped, or a busy station is silent.
    pub const QUALITY: &str = "quality";
    /// A file with a password, a key or certificates is empty.
    pub const SECRETS: &str = "secrets";
    /// A disk is full, or nearly.
    pub const DISK: &str = "disk";
    /// A disk will hold, or holds, fewer images of records than the settings allow.
    pub const RETENTION: &str = "retention";
    /// A job store is at its limits, or nearly.
    pub const JOB_STORE: &str = "job_store";
    /// An API key expires soon, or has expired.
    pub const API_KEYS: &str = "api_keys";
    /// A gateway's HTTPS certificate expires soon, or has expired.
    pub const HTTPS_CERTIFICATE: &str = "https_certificate";
    /// The CA's certificate expires soon, or has expired.
    pub const CA_CERTIFICATE: &str = "ca_certificate";
    /// The first connection attempt to a broker is pending. Never displayed; a settings push waits for it to clear.
    pub const CONNECTING: &str = "connecting";
}

/// Subjects that follow from the trust list, so that many members report the same.
const FROM_TRUST_LIST: [&str; 2] = [subject::API_KEYS, subject::CA_CERTIFICATE];

/// Subjects of which several members report the same message, which is listed once.
const SHARED: [&str; 4] = [subject::STATIONS, subject::MISSING_RECORDS, subject::SOFTWARE, subject::QUOTAS];

/// One problem or warning of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ClusterDiagnostic {
    /// Whether the diagnostic is a problem or a warning.
    pub severity: Severity,
    /// The diagnostic's [`subject`].
    pub about: String,
    /// The name of the affected member, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// The affected model, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub model: Option<ModelName>,
    /// The message for the operator: what is wrong, where, and what to do.
    pub message: String,
}

impl ClusterDiagnostic {
    /// Creates a problem that concerns no particular member or model.
    #[must_use]
    pub fn problem(about: &str, message: String) -> Self {
        Self { severity: Severity::Problem, about: about.to_owned(), member: None, model: None, message }
    }

    /// Creates a warning that concerns no particular member or model.
    #[must_use]
    pub fn warning(about: &str, message: String) -> Self {
        Self { severity: Severity::Warning, ..Self::problem(about, message) }
    }

    /// Returns whether this diagnostic degrades the cluster.
    #[must_use]
    pub fn is_problem(&self) -> bool {
        self.severity == Severity::Problem
    }

    fn with_member(self, row: &MemberRow) -> Self {
        Self { member: Some(row.name.clone()), ..self }
    }

    fn with_model(self, model: &ModelName) -> Self {
        Self { model: Some(model.clone()), ..self }
    }
}

/// Returns all problems of the cluster, then all warnings.
///
/// `all_models` is the model list merged over all nodes, and `readiness` is whether any node accepts work. The
/// balancer's `Roster` derives both from `list`. `now` is Unix time in seconds.
#[must_use]
pub fn diagnose(
    list: &MembersResult,
    all_models: &[ModelInfo],
    readiness: Result<(), NotReady>,
    now: u64,
) -> Vec<ClusterDiagnostic> {
    let rows = list.members.as_slice();
    let mut found: Vec<_> = rows.iter().filter_map(|row| absence(rows, row, list.answered_by)).collect();
    found.extend(trust::problems(rows, now));
    found.extend(trust::no_ca_host(rows));
    found.extend(member_reports(rows));
    found.extend(near_capacity(rows));
    found.extend(trust::clock_skew(rows, list.answered_by));
    found.extend(all_models.iter().filter_map(models::unserved));
    found.extend(rows.iter().flat_map(|row| models::replicas(rows, row, all_models)));
    found
        .extend(readiness.err().map(|reason| ClusterDiagnostic::problem(subject::NODES, reason.to_string())));
    found.extend(rows.iter().filter_map(|row| cordon(rows, row)));
    found.extend(all_models.iter().filter_map(models::crash));
    found.extend(all_models.iter().filter_map(models::ambiguous_labels));
    found.extend(all_models.iter().flat_map(models::withheld_verdicts));
    found.extend(models::without_snapshot(rows));
    found.extend(models::mixed_execution(rows));
    found.extend(unshared(rows));
    found.extend(mixed_software(rows));
    found.sort_by_key(|diagnostic| diagnostic.severity);
    // Every member reports the same version mismatch. Keep the most severe report for each model.
    let mut seen_models = BTreeSet::new();
    found.retain(|report| report.about != subject::VERSIONS || seen_models.insert(report.model.clone()));
    let mut seen_messages = BTreeSet::new();
    found.retain(|report| {
        !SHARED.contains(&report.about.as_str()) || seen_messages.insert(report.message.clone())
    });
    found
}

fn member_diagnostic(severity: Severity, about: &str, message: String) -> Diagnostic {
    Diagnostic { severity, about: about.to_owned(), model: None, message }
}

/// Returns the members that are alive. The state of any other is stale, and its absence is reported separately.
fn alive(rows: &[MemberRow]) -> impl Iterator<Item = (&MemberRow, &MemberState)> {
    let alive = rows.iter().filter(|row| row.state.parse() == Ok(Standing::Alive));
    alive.filter_map(|row| Some((row, row.member.as_ref()?)))
}

/// Collects the diagnostics that members report themselves, including those with unknown subjects.
fn member_reports(rows: &[MemberRow]) -> Vec<ClusterDiagnostic> {
    let mut found = Vec::new();
    // One member speaks for all. A CA host is preferred, since it also knows the keys that have left the list.
    let speaker = alive(rows)
        .filter(|(_, member)| member.diagnostics.iter().any(|one| FROM_TRUST_LIST.contains(&&*one.about)))
        .max_by_key(|(row, member)| (member.trust.number, member.authority, row.node))
        .map(|(row, _)| row.node);
    for (row, member) in alive(rows) {
        let named = |about: &str, message: &str| {
            ClusterDiagnostic::problem(about, format!("{}: {message}", label(rows, row))).with_member(row)
        };
        for report in member
            .all_diagnostics()
            .filter(|it| ![subject::CONNECTING, subject::CAPACITY].contains(&&*it.about))
        {
            let is_from_trust_list = FROM_TRUST_LIST.contains(&report.about.as_str());
            if is_from_trust_list && speaker != Some(row.node) {
                continue;
            }
            let is_shared = report.about == subject::VERSIONS || SHARED.contains(&report.about.as_str());
            let diagnostic = if is_from_trust_list || is_shared {
                // The message names the key, the nodes, the station or the member, so its reporter is irrelevant.
                ClusterDiagnostic::problem(&report.about, report.message.clone())
            } else {
                named(&report.about, &report.message)
            };
            found.push(ClusterDiagnostic { severity: report.severity, model: report.model, ..diagnostic });
        }
    }
    found
}

/// Reports the models that keep a node busy, and have no other node that is less so.
fn near_capacity(rows: &[MemberRow]) -> Vec<ClusterDiagnostic> {
    let is_report = |it: &&Diagnostic| it.about == subject::CAPACITY;
    let reports = alive(rows).flat_map(|(_, member)| &member.diagnostics).filter(is_report);
    let models: BTreeSet<_> = reports.filter_map(|report| report.model.as_ref()).collect();
    let warning = |model: &ModelName| {
        let serves =
            |member: &MemberState| member.models.iter().any(|it| it.name == *model && it.takes_requests());
        let nodes = alive(rows).filter(|(_, member)| !member.cordoned && !member.draining && serves(member));
        let busy =
            nodes.map(|(row, member)| member.diagnostics.iter().find(is_report).map(|_| label(rows, row)));
        let names = busy.collect::<Option<Vec<_>>>().filter(|names| !names.is_empty())?;
        let message = format!(
            "{model} is near its capacity: its sessions on {} are nearly always busy, and more requests would wait or \
             fail. Add a node, or raise the model's `copies` or `instances`",
            name_list(&names)
        );
        Some(ClusterDiagnostic::warning(subject::CAPACITY, message).with_model(model))
    };
    models.into_iter().filter_map(warning).collect()
}

/// Reports a missing member, unless it left gracefully or was revoked.
fn absence(rows: &[MemberRow], row: &MemberRow, answered_by: NodeId) -> Option<ClusterDiagnostic> {
    let state = match row.state.parse() {
        Ok(Standing::Alive | Standing::Left | Standing::Revoked) => return None,
        Ok(standing @ (Standing::Suspect | Standing::Down)) => {
            format!("{standing}, last seen: {}", wording::ago(row.seen_ms_ago / 1000))
        }
        Err(_) => format!("{:?}, which this release does not know", row.state),
    };
    let mut message = format!("{} ({}) is {state}", label(rows, row), row.address);
    // A machine that is off cannot be distinguished from one that advertises the wrong address.
    if let Some(observer) = rows.iter().find(|row| row.node == answered_by).filter(|_| !row.tried.is_empty())
    {
        message = format!(
            "{message}. If it is running, then from {} it {}",
            label(rows, observer),
            unreachable_at(&row.tried)
        );
    }
    Some(ClusterDiagnostic::problem(subject::MACHINE, message).with_member(row))
}

/// Reports a cordoned member, because a cordon is easily forgotten.
fn cordon(rows: &[MemberRow], row: &MemberRow) -> Option<ClusterDiagnostic> {
    row.member.as_ref().filter(|member| member.cordoned && row.state == "alive")?;
    let name = label(rows, row);
    // An ambiguous name is followed by the start of its id.
    let argument = name.rsplit(' ').next().unwrap_or(&name);
    let message = format!("{name} is cordoned: it takes no new work until `lineside uncordon {argument}`");
    Some(ClusterDiagnostic::warning(subject::CORDON, message).with_member(row))
}

/// Reports nodes that do not replicate their models, if the cluster has several nodes.
fn unshared(rows: &[MemberRow]) -> Option<ClusterDiagnostic> {
    let nodes: Vec<_> = alive(rows).filter(|(row, _)| row.role == Some(Role::Node)).collect();
    let unshared = nodes.iter().filter(|(_, member)| member.shared.is_none());
    let names: Vec<_> = unshared.map(|(row, _)| label(rows, row)).collect();
    (nodes.len() > 1 && !names.is_empty()).then(|| {
        let message = format!(
            "{} does not replicate models: set node.share = true there to enable it",
            name_list(&names)
        );
        ClusterDiagnostic::warning(subject::SHARING, message)
    })
}

/// Reports an upgrade that has not reached every member.
fn mixed_software(rows: &[MemberRow]) -> Option<ClusterDiagnostic> {
    let mut versions = BTreeMap::<&str, Vec<&MemberRow>>::new();
    alive(rows).for_each(|(row, member)| versions.entry(&member.software).or_default().push(row));
    (versions.len() > 1).then(|| {
        let with_names = |(version, members): (&&str, &Vec<&MemberRow>)| {
            let names: Vec<_> = members.iter().map(|row| label(rows, row)).collect();
            format!("{version} on {}", name_list(&names))
        };
        let versions = versions.iter().map(with_names).collect::<Vec<_>>().join("; ");
        let message =
            format!("members run different versions of Lineside: {versions}. Upgrade the older ones");
        ClusterDiagnostic::warning(subject::SOFTWARE, message)
    })
}
