//! The signal to reload the settings.

use tokio::sync::watch;

/// A request to reload the settings, shared between clones.
#[derive(Clone, Debug)]
pub struct ReloadSignal(watch::Sender<u64>);

impl Default for ReloadSignal {
    fn default() -> Self {
        Self(watch::Sender::new(0))
    }
}

impl ReloadSignal {
    /// Subscribes to reload requests.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.0.subscribe()
    }

    pub fn ring(&self) {
        self.0.send_modify(|count| *count += 1);
    }
}
