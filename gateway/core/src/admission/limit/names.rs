//! Hashes the names under which unverified keys and models are counted.

use std::hash::{BuildHasher as _, RandomState};

use aws_lc_rs::digest::{Context, SHA256};

use crate::config::LiveConfig;

/// Makes the hash of a name useless anywhere else.
const NAME_CONTEXT: &[u8] = b"lineside rate limit v1\0";

/// Clones give the same hashes.
#[derive(Clone)]
pub(crate) struct NameHasher {
    config: LiveConfig,
    /// Of this process, so that outsiders cannot choose colliding names.
    secret: RandomState,
}

impl NameHasher {
    pub(crate) fn new(config: LiveConfig) -> Self {
        Self { config, secret: RandomState::new() }
    }

    /// The number under which an unverified key or a model is counted. Gateways that share their limits need the same
    /// one, from which the text cannot be recovered; any other uses a cheaper hash.
    pub(crate) fn hash(&self, name: &[u8]) -> u64 {
        if !self.config.get().cluster_limits {
            return self.secret.hash_one(name);
        }
        let mut context = Context::new(&SHA256);
        context.update(NAME_CONTEXT);
        context.update(name);
        u64::from_be_bytes(*context.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
    }
}
