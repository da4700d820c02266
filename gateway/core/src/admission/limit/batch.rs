//! Makes the calls of a JSON-RPC batch one request for the rate limits.
//!
//! Otherwise its first calls would use up the quota that its last ones need, and a batch that costs more than the burst
//! could never be served whole.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;

use super::ClientKey;

/// The tokens that a batch has paid to its client's bucket and to each model's. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Batch(Arc<Mutex<HashMap<ClientKey, u64>>>);

impl Batch {
    /// Begins a batch for which `client` has already been charged `paid` calls.
    pub(crate) fn new(client: ClientKey, paid: u64) -> Self {
        Self(Arc::new(Mutex::new(HashMap::from([(client, paid)]))))
    }

    pub(super) fn paid(&self, key: ClientKey) -> u64 {
        self.0.lock().get(&key).copied().unwrap_or(0)
    }

    pub(super) fn add(&self, key: ClientKey, count: u64) {
        *self.0.lock().entry(key).or_default() += count;
    }
}
