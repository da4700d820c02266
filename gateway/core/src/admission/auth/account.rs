//! A client's present policy, which its open connections and its jobs share.

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use lineside_wire::{ApiKey, ClientPolicy};

use crate::admission::quota::ClientQuotas;

/// A client that has a policy. It lasts as long as its key or certificate, through every update.
pub struct Account {
    /// The key's id, or that of the certificate's holder among keys.
    pub id: [u8; 8],
    pub name: String,
    terms: ArcSwap<Terms>,
}

/// A policy, with the ledgers of its quotas.
pub struct Terms {
    pub policy: ClientPolicy,
    pub(crate) quotas: ClientQuotas,
}

impl Account {
    pub(super) fn new(id: [u8; 8], name: String, terms: Terms) -> Arc<Self> {
        Arc::new(Self { id, name, terms: ArcSwap::from_pointee(terms) })
    }

    /// Creates the account of a login, whose policy never changes.
    pub(super) fn of_login(key: &ApiKey) -> Arc<Self> {
        Self::new(*key.id, key.name.clone(), Terms { policy: key.into(), quotas: ClientQuotas::default() })
    }

    pub fn terms(&self) -> Guard<Arc<Terms>> {
        self.terms.load()
    }

    pub(super) fn update(&self, terms: Terms) {
        self.terms.store(Arc::new(terms));
    }
}

impl std::fmt::Debug for Account {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Account").field("name", &self.name).finish_non_exhaustive()
    }
}
