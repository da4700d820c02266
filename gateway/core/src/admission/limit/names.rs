//! Hashes unverified names and model names into bucket keys.
//!
//! An *unverified name* is an API key that a client presents but the cluster did not issue.

use std::hash::{BuildHasher as _, RandomState};

use aws_lc_rs::digest::{Context, SHA256};

use crate::config::LiveConfig;

/// Domain separator, which makes the hashes useless in any other context.
const NAME_CONTEXT: &[u8] = b"lineside rate limit v1\0";

/// Hashes names. Clones produce the same hashes.
#[derive(Clone)]
pub(crate) struct NameHasher {
    config: LiveConfig,
    /// Keys the hash while limits are not shared. Random, so that clients cannot choose colliding names.
    secret: RandomState,
}

impl NameHasher {
    pub(crate) fn new(config: LiveConfig) -> Self {
        Self { config, secret: RandomState::new() }
    }

    /// Returns the bucket key of a model's name.
    pub(crate) fn hash(&self, name: &[u8]) -> u64 {
        self.hash_parts(&[name])
    }

    /// Returns the bucket key of an unverified name. It depends on the address, because any machine can present any
    /// name, and many clients send the same placeholder.
    pub(crate) fn hash_at(&self, name: &[u8], address: u128) -> u64 {
        self.hash_parts(&[address.to_be_bytes().as_slice(), name])
    }

    /// Gateways that share their limits need a common, one-way hash. A gateway that does not uses a cheaper one.
    fn hash_parts(&self, parts: &[&[u8]]) -> u64 {
        if !self.config.get().cluster_limits {
            return self.secret.hash_one(parts);
        }
        let mut context = Context::new(&SHA256);
        context.update(NAME_CONTEXT);
        for part in parts {
            context.update(part);
        }
        u64::from_be_bytes(*context.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
    }
}
