//! How it stands with the watched folders, brokers and webhooks of a gateway, as lists of jobs tell it.

use lineside_brokers::BrokerStatus;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JobService, Jobs};

/// A watched folder or broker that requests come from.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Broker")]
pub(crate) struct BrokerRow {
    /// The gateway that has it in its settings.
    gateway: String,
    name: String,
    kind: String,
    /// The model that its requests are for.
    model: String,
    /// Whether messages come and answers go.
    connected: bool,
    /// Why not, or what else holds messages up.
    error: Option<String>,
    /// What needs attention although requests are served, such as files that are skipped.
    #[serde(default)]
    warnings: Vec<String>,
    /// Messages that became jobs, since the gateway was started.
    taken: u64,
    /// Messages that were no requests.
    refused: u64,
    /// Answers that it has.
    answered: u64,
    /// Answers that nobody waited for any more.
    unwanted: u64,
}

/// A receiver whose webhooks are rejected, keep failing or were given up.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "WebhookFailure")]
pub(crate) struct WebhookRow {
    /// The gateway that sends them.
    gateway: String,
    /// The receiver, the cause, and what to do.
    error: String,
}

/// The failing webhooks of this gateway, for the same callers as [`of_here`].
pub(super) fn webhooks_of_here(service: &JobService, jobs: &Jobs) -> Vec<WebhookRow> {
    let errors = if service.caller.is_operator() { jobs.failing_webhooks() } else { Vec::new() };
    if errors.is_empty() {
        return Vec::new();
    }
    let gateway = service.own_name();
    errors.into_iter().map(|error| WebhookRow { gateway: gateway.clone(), error }).collect()
}

/// Those of this gateway. Whoever does not look after the cluster is told of none: errors name hosts.
pub(super) fn of_here(service: &JobService, jobs: &Jobs) -> Vec<BrokerRow> {
    let brokers = if service.caller.is_operator() { jobs.brokers() } else { Vec::new() };
    if brokers.is_empty() {
        return Vec::new();
    }
    let gateway = service.own_name();
    let models = service.gateway.models();
    let row = |mut broker: BrokerStatus| {
        let is_known = models.iter().any(|model| model.name.as_str() == broker.model);
        let unknown = || format!("no node has the model {}: its messages wait", broker.model);
        broker.problem = broker.problem.take().or_else(|| (!is_known).then(unknown));
        BrokerRow::of(gateway.clone(), broker)
    };
    brokers.into_iter().map(row).collect()
}

impl BrokerRow {
    fn of(gateway: String, broker: BrokerStatus) -> Self {
        let BrokerStatus {
            name,
            kind,
            model,
            is_connected,
            problem,
            warnings,
            taken,
            refused,
            answered,
            unwanted,
        } = broker;
        let kind = kind.as_str().to_owned();
        Self {
            gateway,
            name,
            kind,
            model,
            connected: is_connected,
            error: problem,
            warnings,
            taken,
            refused,
            answered,
            unwanted,
        }
    }
}
