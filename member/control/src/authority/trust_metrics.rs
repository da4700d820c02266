//! Metrics of this member's certificate and its renewals.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use lineside_certs::Credentials;
use lineside_gateway::TrustReport;

/// Counters of certificate renewals.
pub struct TrustMetrics {
    credentials: Credentials,
    renewed: AtomicU64,
    failed: AtomicU64,
}

impl TrustMetrics {
    pub fn new(credentials: Credentials) -> Arc<Self> {
        Arc::new(Self { credentials, renewed: AtomicU64::new(0), failed: AtomicU64::new(0) })
    }

    /// Counts a successful or failed renewal.
    pub fn count(&self, is_renewed: bool) {
        let counter = if is_renewed { &self.renewed } else { &self.failed };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    pub fn report(&self) -> TrustReport {
        let identity = self.credentials.identity();
        TrustReport {
            certificate_left: identity.expires_in(self.credentials.clock().now()).unwrap_or_default(),
            renewals: self.renewed.load(Ordering::Relaxed),
            renewals_failed: self.failed.load(Ordering::Relaxed),
            trust_number: identity.trust().stamp().number,
        }
    }
}
