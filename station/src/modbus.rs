//! Carries the handshake's signals over Modbus TCP, as the server or as the client.

mod client;
mod frame;
mod server;

use tokio::sync::{mpsc, oneshot, watch};

use lineside_station_machine::{Input, StationSignals};

use crate::{driver::Request, status::PlcStatus};

pub(crate) use client::poll_plc;
pub use frame::fuzz_requests;
pub(crate) use server::serve_plc;

/// A Modbus task's connection to the station's driver.
#[derive(Clone)]
pub(crate) struct Link {
    pub(crate) requests: mpsc::Sender<Request>,
    pub(crate) signals: watch::Receiver<StationSignals>,
    pub(crate) status: watch::Sender<PlcStatus>,
}

impl Link {
    /// Returns once [`Self::signals`] shows the input's effect, or `None` if the station has stopped.
    async fn apply(&self, input: Input) -> Option<()> {
        let (applied, wait) = oneshot::channel();
        self.requests.send(Request::Plc { input, applied }).await.ok()?;
        wait.await.ok()
    }

    /// Shows an error in the status. It is logged once, however often a retry meets it.
    fn report(&self, error: String) {
        self.status.send_modify(|status| {
            if status.error.as_ref() != Some(&error) {
                tracing::warn!(%error, "no connection to the PLC");
            }
            status.connected = false;
            status.error = Some(error);
        });
    }
}
