//! The response cache.
//!
//! The key is the SHA-256 of everything that the response depends on. A cache belongs to one loaded version, so a new
//! version never returns a stale response. A stateful model has no cache: its responses depend on earlier requests.

#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use lineside_node_repository::settings::Cache;
use lineside_wire::{InferParams, Parameter, Tensor};

/// A response larger than the capacity divided by this is not cached: it would evict too many others.
const ENTRY_SIZE_DIVISOR: u64 = 8;

/// Overhead of an entry: its key, its table slot and the cache's frequency counters.
const ENTRY_BYTES: u64 = 256;

/// Overhead of a tensor, excluding its elements and name.
const TENSOR_BYTES: u64 = 128;

/// Maximum input size of a cacheable request. Inputs are hashed on the network thread, where two megabytes take about a
/// millisecond.
const INPUT_BYTES_MAX: usize = 2 << 20;

/// Cap on the configured lifetime. A longer one effectively means no expiry.
const LIFETIME_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// The hash of everything that a response depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CacheKey([u8; 32]);

/// The cached responses of one version.
#[derive(Debug)]
pub(crate) struct ResponseCache {
    responses: moka::sync::Cache<CacheKey, Arc<[Tensor]>>,
    response_bytes_max: u64,
}

impl ResponseCache {
    /// Returns `None` if the settings disable the cache.
    pub(crate) fn new(settings: &Cache) -> Option<Self> {
        if settings.bytes_max == 0 {
            return None;
        }
        let responses = moka::sync::Cache::builder()
            .max_capacity(settings.bytes_max)
            .weigher(|_, response: &Arc<[Tensor]>| u32::try_from(weight(response)).unwrap_or(u32::MAX));
        let responses = match settings.lifetime {
            Some(lifetime) => responses.time_to_live(lifetime.0.min(LIFETIME_MAX)),
            None => responses,
        };
        // Weights are 32-bit, so no response may weigh more.
        let response_bytes_max = (settings.bytes_max / ENTRY_SIZE_DIVISOR).min(u64::from(u32::MAX));
        Some(Self { responses: responses.build(), response_bytes_max })
    }

    /// Computes a request's key, which excludes the model name and version. Returns `None` if the request is too large.
    pub(crate) fn key(&self, params: &InferParams, inputs: &[Tensor]) -> Option<CacheKey> {
        let bytes: usize = inputs.iter().map(|input| input.bytes.len()).sum();
        if bytes > INPUT_BYTES_MAX {
            return None;
        }
        let InferParams {
            model: _,
            version: _,
            inputs: _,
            outputs,
            parameters,
            task,
            classification,
            client: _,
            line: _,
        } = params;
        let mut hash = Hash(Context::new(&SHA256));
        hash.list(outputs.iter(), |hash, output| hash.bytes(output.as_bytes()));
        hash.list(parameters.iter(), |hash, (name, value)| {
            hash.bytes(name.as_bytes());
            hash.parameter(value);
        });
        hash.bytes(task.map_or("", |task| task.as_str()).as_bytes());
        hash.list(classification.iter(), |hash, (output, count)| {
            hash.bytes(output.as_bytes());
            hash.number(u64::from(*count));
        });
        // The order of the inputs does not affect the response.
        let mut inputs: Vec<_> = inputs.iter().collect();
        inputs.sort_unstable_by_key(|input| input.name.as_str());
        hash.list(inputs.into_iter(), |hash, Tensor { name, datatype, shape, bytes }| {
            hash.bytes(name.as_bytes());
            hash.bytes(datatype.as_str().as_bytes());
            hash.list(shape.dims().iter(), |hash, dim| hash.number(*dim));
            hash.bytes(bytes);
        });
        Some(hash.finish())
    }

    pub(crate) fn get(&self, key: &CacheKey) -> Option<Vec<Tensor>> {
        self.responses.get(key).map(|response| response.to_vec())
    }

    /// Caches a response.
    ///
    /// The bytes are copied: they may be a slice of a whole batch's output or of engine memory, all of which the entry
    /// would keep alive.
    pub(crate) fn put(&self, key: CacheKey, outputs: &[Tensor]) {
        if self.response_bytes_max < weight(outputs) {
            return;
        }
        let copied =
            |output: &Tensor| Tensor { bytes: Bytes::copy_from_slice(&output.bytes), ..output.clone() };
        self.responses.insert(key, outputs.iter().map(copied).collect());
        // The cache evicts only periodically, so a burst of responses would exceed its capacity in between.
        self.responses.run_pending_tasks();
    }
}

/// Returns the size of a cache entry in bytes.
fn weight(outputs: &[Tensor]) -> u64 {
    let one = |output: &Tensor| output.bytes.len() as u64 + output.name.len() as u64 + TENSOR_BYTES;
    outputs.iter().map(one).sum::<u64>() + ENTRY_BYTES
}

/// Hashes length-prefixed fields, so that different lists of fields never encode to the same bytes.
struct Hash(Context);

impl Hash {
    fn number(&mut self, number: u64) {
        self.0.update(&number.to_le_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.0.update(bytes);
    }

    fn list<T>(&mut self, items: impl ExactSizeIterator<Item = T>, mut add: impl FnMut(&mut Self, T)) {
        self.number(items.len() as u64);
        items.for_each(|item| add(self, item));
    }

    /// Hashes a parameter with its type: 1 and 1.0 may mean different things to a task.
    fn parameter(&mut self, value: &Parameter) {
        match value {
            Parameter::Bool(value) => self.tagged(0, &[u8::from(*value)]),
            Parameter::Integer(value) => self.tagged(1, &value.to_le_bytes()),
            Parameter::Unsigned(value) => self.tagged(2, &value.to_le_bytes()),
            Parameter::Number(value) => self.tagged(3, &value.to_bits().to_le_bytes()),
            Parameter::Text(value) => self.tagged(4, value.as_bytes()),
        }
    }

    fn tagged(&mut self, kind: u64, bytes: &[u8]) {
        self.number(kind);
        self.bytes(bytes);
    }

    fn finish(self) -> CacheKey {
        let mut key = [0; 32];
        key.copy_from_slice(self.0.finish().as_ref());
        CacheKey(key)
    }
}
