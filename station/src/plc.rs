//! Carries the handshake's signals to and from a PLC: as a Modbus server, or as a client with one of three protocols.

mod client;
mod ethernet_ip;
mod guard;
mod latency;
mod modbus;
mod protocol;
mod s7;

use std::sync::Arc;

use tokio::{
    sync::{mpsc, oneshot, watch},
    time::Instant,
};

use crate::{
    StationConfig,
    driver::Request,
    machine::{Input, PlcSignals, StationSignals},
    status::PlcStatus,
};

pub(crate) use client::poll_plc;
pub use ethernet_ip::fuzz_responses as fuzz_ethernet_ip;
pub use modbus::fuzz_requests;
pub(crate) use modbus::serve_plc;
pub use s7::fuzz_responses as fuzz_s7;

/// A PLC task's connection to the station's driver.
#[derive(Clone)]
pub(crate) struct Link {
    pub(crate) config: watch::Receiver<Arc<StationConfig>>,
    pub(crate) requests: mpsc::Sender<Request>,
    pub(crate) signals: watch::Receiver<StationSignals>,
    pub(crate) status: watch::Sender<PlcStatus>,
    pub(crate) peer_block: watch::Sender<PeerBlock>,
}

/// What a standby reads of the other member's block.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeerBlock {
    pub(crate) is_wanted: bool,
    /// Its hash, and when that was requested.
    pub(crate) hash: Option<(u32, Instant)>,
}

impl Link {
    /// The latest settings. Their register map changes when the station gets `recipes`, or loses them.
    fn config(&self) -> Arc<StationConfig> {
        Arc::clone(&self.config.borrow())
    }

    /// Returns once [`Self::signals`] shows the input's effect, or `None` if the station has stopped.
    async fn apply(&self, input: Input) -> Option<()> {
        let (applied, wait) = oneshot::channel();
        self.requests.send(Request::Plc { input, applied }).await.ok()?;
        wait.await.ok()
    }

    /// The same for signals that were read by the register map of `config`.
    async fn apply_signals(&self, signals: PlcSignals, config: Arc<StationConfig>) -> Option<()> {
        let (applied, wait) = oneshot::channel();
        self.requests.send(Request::Signals { signals, config, applied }).await.ok()?;
        wait.await.ok()
    }

    /// Shows an error in the status. It is logged once, however often a retry meets it.
    fn report(&self, error: String) {
        self.status.send_modify(|status| {
            if status.error.as_ref() != Some(&error) {
                tracing::warn!(%error, "no connection to the PLC");
            }
            (status.connected, status.check) = (false, None);
            status.error = Some(error);
        });
    }
}
