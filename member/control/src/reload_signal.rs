//! The signal to read the settings again.

use tokio::sync::watch;

/// The order to read the settings again. Clones are the same one.
#[derive(Clone, Debug)]
pub struct ReloadSignal(watch::Sender<u64>);

impl Default for ReloadSignal {
    fn default() -> Self {
        Self(watch::Sender::new(0))
    }
}

impl ReloadSignal {
    /// Changes with each signal.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.0.subscribe()
    }

    pub fn ring(&self) {
        self.0.send_modify(|count| *count += 1);
    }
}
