//! Reloads the TLS configs when the credentials or the enrolment handler change.
//!
//! A config embeds the trust list, so every change builds new ones from scratch. They apply only to new connections.
//! Existing ones are checked by `trust_watch`.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use lineside_certs::{Credentials, Identity};
use tokio::{sync::watch, time::sleep};
use tokio_util::sync::CancellationToken;
use tracing::{debug, error};

use crate::{BindError, MeshConfig, config::Flow, endpoint, mesh::Inner};

/// Refresh interval of the certificates presented to joiners, which are valid for a day.
const JOIN_CERTIFICATES_REFRESH: Duration = Duration::from_secs(3600);

/// The config for outgoing connections.
pub(crate) struct DialConfig {
    pub(crate) client: quinn::ClientConfig,
    /// The identity whose certificate `client` presents.
    pub(crate) identity: Arc<Identity>,
}

impl DialConfig {
    pub(crate) fn new(config: &MeshConfig, credentials: &Credentials, flow: Flow) -> Result<Self, BindError> {
        let identity = credentials.identity();
        Ok(Self { client: endpoint::client_config(config, &identity, credentials.clock(), flow)?, identity })
    }
}

impl Inner {
    /// Rebuilds the client and server configs from the current credentials. Keeps the old config on failure.
    pub(crate) fn reload_tls(&self) {
        let _guard = self.reload_lock.lock();
        let config = &self.context.config;
        let credentials = &self.context.credentials;
        match DialConfig::new(config, credentials, self.context.flow) {
            Ok(dial_config) => self.dial_config.store(Arc::new(dial_config)),
            Err(error) => {
                error!(%error, "the new identity cannot be used for outgoing connections; keeping the old \
                                one");
            }
        }
        if config.listen.is_none() {
            return;
        }
        let enrolment = self.enrolment.borrow().clone();
        let joining = enrolment.map(|enrolment| enrolment.certificates());
        match endpoint::server_config(config, credentials, joining.as_ref()) {
            Ok(server) => {
                self.large_mtu_config.store(Some(endpoint::with_large_mtu(&server, config, Flow::Free)));
                self.endpoint.set_server_config(Some(server));
            }
            Err(error) => {
                error!(%error, "the new identity cannot be used for incoming connections; keeping the old \
                                one");
            }
        }
    }
}

/// Reloads the configs whenever the credentials change, until the mesh is closed or dropped.
pub(crate) async fn reload_on_change(
    mesh: Weak<Inner>,
    mut changes: watch::Receiver<u64>,
    closing: CancellationToken,
) {
    loop {
        tokio::select! {
            () = closing.cancelled() => return,
            _ = changes.changed() => {}
            () = sleep(JOIN_CERTIFICATES_REFRESH) => {}
        }
        let Some(inner) = mesh.upgrade() else { return };
        debug!("the TLS settings were rebuilt");
        inner.reload_tls();
    }
}
