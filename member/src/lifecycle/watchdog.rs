//! Checks this member's liveness, and reports it to systemd.
//!
//! The watchdog runs on the network thread, so a keep-alive proves that this thread makes progress. The gossip thread
//! is judged by its last iteration. A member needs both. If gossip hangs, the watchdog shuts the member down
//! gracefully. If the network thread hangs, only systemd can stop the process.

use std::{sync::Arc, time::Duration};

use lineside_discovery::Discovery;
use lineside_member_control::cluster::{local_member::LocalMember, state::ClusterState};
use tokio::time::sleep;

use super::{panic_hook, systemd_notify::SystemdNotifier};

/// The check interval, unless the systemd watchdog needs a shorter one.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Lower bound of the check interval. A watchdog timeout of milliseconds is a misconfiguration.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Keep-alives per watchdog timeout, so that three may be late or lost.
const KEEP_ALIVES: u32 = 4;

/// The gossip thread iterates at least once a second. After this long without an iteration, the gateway is not ready.
/// Discovery decides whether the thread hangs, or was merely not scheduled.
const GOSSIP_STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Extension of the startup timeout while models are loading. Spans several checks.
const START_EXTENSION: Duration = Duration::from_secs(30);

pub(crate) struct Watchdog {
    pub(crate) systemd: Arc<SystemdNotifier>,
    pub(crate) local: Arc<LocalMember>,
    pub(crate) discovery: Discovery,
    pub(crate) cluster_state: Arc<ClusterState>,
}

impl Watchdog {
    /// Runs until it is aborted, or gossip hangs.
    pub(crate) async fn run(self) -> &'static str {
        tokio::select! {
            () = self.discovery.stuck() => "the gossip thread",
            () = self.notify() => "the watchdog",
        }
    }

    async fn notify(&self) {
        let interval = interval(self.systemd.watchdog());
        let mut is_ready = false;
        let mut status = String::new();
        loop {
            let gossips = self.discovery.last_turn() < GOSSIP_STALL_TIMEOUT;
            self.local.set_gossips(gossips);
            if self.local.is_loaded() {
                is_ready = is_ready || self.systemd.ready();
            } else {
                self.systemd.starting(START_EXTENSION);
            }
            if gossips {
                self.systemd.alive();
            }
            let next = self.status(gossips);
            if next != status {
                self.systemd.status(&next);
                status = next;
            }
            sleep(interval).await;
        }
    }

    fn status(&self, gossips: bool) -> String {
        let now = self.cluster_state.roster().status();
        let local = self.local.state();
        let what = match (gossips, self.local.is_loaded(), local.cordoned) {
            _ if local.draining => "Draining: running requests finish",
            (false, ..) => "Stuck: the gossip thread does not respond",
            (true, false, _) => "Starting: models are being loaded",
            (true, true, true) => "Cordoned: takes no new work",
            (true, true, false) => "Serving",
        };
        let defects = match panic_hook::count() {
            0 => String::new(),
            count => format!(", {count} internal errors: see the log"),
        };
        format!(
            "{what}. Cluster {}: {} members alive, {} of {} models ready{defects}",
            now.cluster.short(),
            now.alive,
            now.models_ready,
            now.models
        )
    }
}

/// Returns the check interval for a watchdog timeout.
fn interval(watchdog: Option<Duration>) -> Duration {
    watchdog
        .map_or(CHECK_INTERVAL, |timeout| (timeout / KEEP_ALIVES).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keep_alives_come_well_within_the_time_that_is_set() {
        assert_eq!(interval(None), CHECK_INTERVAL);
        assert_eq!(interval(Some(Duration::from_secs(60))), CHECK_INTERVAL);
        assert_eq!(interval(Some(Duration::from_secs(2))), Duration::from_millis(500));
        assert_eq!(interval(Some(Duration::from_micros(1))), CHECK_INTERVAL_MIN);
    }
}
