//! The flags of a client's policy, which keys and certificates share.

use std::{num::NonZeroU32, str::FromStr};

use anyhow::anyhow;
use clap::Args;
use lineside_certs::API_KEY_METHODS;
use lineside_wire::{
    ClientPolicy, InvalidQuota, PolicyChange, Priority, Quota, Rate, allows_method, spelling,
};

use crate::exit::{Exit, Failure};

/// The id of the group that has all these flags.
pub(crate) const GROUP: &str = "PolicyArgs";

/// How these flags work in an update.
pub(crate) const UPDATE_HELP: &str =
    "A flag replaces all its former values, and one that is omitted keeps them.";

/// What a client may do and use.
#[derive(Debug, Default, Args)]
pub(crate) struct PolicyArgs {
    /// A model that it may use, or a pattern such as 'defect*'; repeatable
    #[arg(long, value_name = "MODEL")]
    model: Vec<String>,
    /// A method that it may use, or a pattern such as 'models.*'; repeatable
    #[arg(long, value_name = "METHOD", value_parser = known_method)]
    method: Vec<String>,
    /// Requests per second such as 10 or 0.5, a rate such as 100/min, or default for the gateway's limit
    #[arg(long, value_name = "RATE")]
    rate: Option<OrDefault<Rate>>,
    /// Requests at once, or default for one second's worth
    #[arg(long, value_name = "N")]
    burst: Option<OrDefault<NonZeroU32>>,
    /// What it may use at all gateways together: requests=1000/day, tokens=5000000/month, compute=2h/day or none;
    /// repeatable
    #[arg(long, value_name = "QUOTA", value_parser = quota)]
    quota: Vec<Option<Quota>>,
    /// The priority of its requests and jobs: high, normal or low
    #[arg(long, value_name = "PRIORITY")]
    priority: Option<Priority>,
    /// Never send its requests and jobs to an upstream
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    local_only: Option<bool>,
}

/// A flag's value, or `None` for the word `default`.
#[derive(Clone, Copy, Debug)]
struct OrDefault<T>(Option<T>);

impl<T: FromStr> FromStr for OrDefault<T> {
    type Err = T::Err;

    fn from_str(text: &str) -> Result<Self, T::Err> {
        (text != "default").then(|| text.parse()).transpose().map(Self)
    }
}

impl PolicyArgs {
    /// Whether no flag is given.
    pub(crate) fn is_empty(&self) -> bool {
        self.change() == PolicyChange::default()
    }

    /// Returns `policy` with these flags applied. `what` names the failure.
    pub(crate) fn apply(&self, policy: ClientPolicy, what: &str) -> Result<ClientPolicy, Failure> {
        let invalid = |why| Failure::new(Exit::Usage, what, why, "see --help");
        if self.quota.len() > 1 && self.quota.contains(&None) {
            return Err(invalid("--quota none excludes other quotas".to_owned()));
        }
        policy.changed(self.change()).map_err(invalid)
    }

    fn change(&self) -> PolicyChange {
        let given = |values: &Vec<String>| (!values.is_empty()).then(|| values.clone());
        PolicyChange {
            models: given(&self.model),
            methods: given(&self.method),
            local_only: self.local_only,
            rate: self.rate.map(|rate| rate.0),
            burst: self.burst.map(|burst| burst.0),
            quotas: (!self.quota.is_empty()).then(|| self.quota.iter().flatten().copied().collect()),
            priority: self.priority,
        }
    }
}

/// Returns a sentence for each limit of a new client.
pub(crate) fn limit_notes(policy: &ClientPolicy) -> String {
    let rate = policy.limit.map(|limit| {
        let burst = limit.burst_size();
        let requests = if burst.get() == 1 { "request" } else { "requests" };
        format!("\nIt may send {burst} {requests} at once (--burst), and then {}.", limit.rate)
    });
    let notes = [
        rate,
        (!policy.quotas.is_empty()).then(|| format!("\nIts quota is {}.", policy.quota_text())),
        (!policy.priority.is_normal()).then(|| format!("\nIts priority is {}.", policy.priority)),
        policy.methods.local_only.then(|| "\nIts requests and jobs never go to an upstream.".to_owned()),
    ];
    notes.into_iter().flatten().collect()
}

fn quota(text: &str) -> Result<Option<Quota>, InvalidQuota> {
    (text != "none").then(|| text.parse()).transpose()
}

/// Accepts the name of an existing method, or a pattern that matches one.
pub(super) fn known_method(text: &str) -> anyhow::Result<String> {
    if API_KEY_METHODS.iter().any(|method| allows_method(text, method)) {
        return Ok(text.to_owned());
    }
    let nearest = spelling::closest(text, API_KEY_METHODS.iter().copied(), |method| method.len() / 2);
    let all = API_KEY_METHODS.join(", ");
    match nearest {
        Some(nearest) => Err(anyhow!("did you mean {nearest}? There are {all}, and patterns with *")),
        None => Err(anyhow!("there are {all}, and patterns with *")),
    }
}
