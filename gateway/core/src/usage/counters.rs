//! What has been used since the last save, by client and model.

use std::{
    collections::BTreeMap,
    fmt,
    net::IpAddr,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use lineside_certs::ApiKeyId;
use lineside_jobs::Owner;
use lineside_wire::NodeId;
use parking_lot::RwLock;

use super::{Counts, UsageRow};
use crate::admission::auth::Caller;

/// Clients that are told apart by their address between two saves. Further ones count as [`Client::Other`].
const CLIENTS_MAX: usize = 2048;

/// Names of models for each client between two saves, since a client can invent them. Further ones count as none.
const MODELS_MAX: usize = 256;

/// The id of the clients beyond a limit.
pub(super) const OTHER: &str = "other";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Client {
    Key([u8; 8]),
    Certificate(NodeId),
    Address(IpAddr),
    /// Stations, folders and brokers.
    Internal,
    Other,
}

/// Written only for a new pair of client and model, and at each save.
#[derive(Default)]
pub(super) struct Counters(RwLock<BTreeMap<Client, Models>>);

#[derive(Default)]
struct Models {
    client_name: String,
    by_name: BTreeMap<String, [AtomicU64; Counts::FIELDS]>,
}

impl Client {
    #[inline]
    pub(super) fn of(caller: &Caller) -> Self {
        match caller.owner() {
            Owner::Key(id) => Self::Key(id),
            Owner::Certificate(node) => Self::Certificate(node),
            Owner::Loopback | Owner::Keyless(_) if caller.address.is_unspecified() => Self::Internal,
            Owner::Loopback | Owner::Keyless(_) => Self::Address(caller.address.to_canonical()),
        }
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(id) => ApiKeyId(*id).fmt(f),
            Self::Certificate(node) => node.fmt(f),
            Self::Address(address) => address.fmt(f),
            Self::Internal => f.write_str("internal"),
            Self::Other => f.write_str(OTHER),
        }
    }
}

impl Counters {
    #[inline]
    pub(super) fn add(&self, caller: &Caller, model: &str, counts: Counts) {
        let client = Client::of(caller);
        let all = self.0.read();
        if let Some(counters) = all.get(&client).and_then(|models| models.by_name.get(model)) {
            return add(counters, counts);
        }
        drop(all);
        self.add_first(client, caller.name(), model, counts);
    }

    #[cold]
    fn add_first(&self, client: Client, name: &str, model: &str, counts: Counts) {
        let mut all = self.0.write();
        let has_room =
            all.len() < CLIENTS_MAX || all.contains_key(&client) || !matches!(client, Client::Address(_));
        let models = all.entry(if has_room { client } else { Client::Other }).or_default();
        name.clone_into(&mut models.client_name);
        let model = if models.by_name.len() < MODELS_MAX { model } else { "" };
        add(models.by_name.entry(model.to_owned()).or_default(), counts);
    }

    /// Returns the counts, and begins anew.
    pub(super) fn take(&self) -> Vec<UsageRow> {
        let all = std::mem::take(&mut *self.0.write());
        let rows = all.into_iter().flat_map(|(client, Models { client_name, by_name })| {
            by_name.into_iter().map(move |(model, counters)| UsageRow {
                time: None,
                client: client.to_string(),
                name: client_name.clone(),
                model,
                counts: counters.map(AtomicU64::into_inner).into(),
            })
        });
        rows.collect()
    }
}

#[inline]
fn add(counters: &[AtomicU64; Counts::FIELDS], counts: Counts) {
    for (counter, count) in counters.iter().zip(counts.fields()).filter(|(_, count)| *count != 0) {
        counter.fetch_add(count, Relaxed);
    }
}
