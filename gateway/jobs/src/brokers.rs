//! How it stands with the watched folders and brokers of a gateway, as lists of jobs tell it.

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
    /// Messages that became jobs, since the gateway was started.
    taken: u64,
    /// Messages that were no requests.
    refused: u64,
    /// Answers that it has.
    answered: u64,
    /// Answers that nobody waited for any more.
    unwanted: u64,
}

/// Those of this gateway. Whoever does not look after the cluster is told of none: errors name hosts.
pub(super) fn of_here(service: &JobService, jobs: &Jobs) -> Vec<BrokerRow> {
    let brokers = if service.caller.is_operator() { jobs.brokers() } else { Vec::new() };
    if brokers.is_empty() {
        return Vec::new();
    }
    let members = service.cluster().members().members;
    let own = members.into_iter().find(|row| row.node == jobs.member);
    let gateway = own.map(|row| row.name).unwrap_or_default();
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
        let BrokerStatus { name, kind, model, is_connected, problem, taken, refused, answered, unwanted } =
            broker;
        let kind = kind.as_str().to_owned();
        Self {
            gateway,
            name,
            kind,
            model,
            connected: is_connected,
            error: problem,
            taken,
            refused,
            answered,
            unwanted,
        }
    }
}
