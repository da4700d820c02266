//! The watchdog: looks whether this member is alive, and tells systemd.
//!
//! Runs on the network's thread, so that a keep-alive proves that this thread takes turns; that the gossip thread does
//! is read from what it last did. A member that stands still in either is no member. When gossip hangs, this ends the
//! member in order, calls and all; when the network's thread hangs, only systemd's watchdog can.

use std::{sync::Arc, time::Duration};

use lineside_discovery::Discovery;
use lineside_member_control::cluster::{local_member::LocalMember, state::ClusterState};
use tokio::time::sleep;

use super::{panic_hook, systemd_notify::SystemdNotifier};

/// How often it looks where nobody wants keep-alives.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// And at most: a watchdog of milliseconds is somebody's mistake.
const LOOK_EVERY_MIN: Duration = Duration::from_millis(100);

/// Keep-alives within the time in which one is wanted: three may come late, or be lost.
const KEEP_ALIVES: u32 = 4;

/// The gossip thread takes a turn each second, whatever happens. After this the gateway is not ready; discovery itself
/// decides whether it hangs, or was only not let run.
const GOSSIP_QUIET_AFTER: Duration = Duration::from_secs(5);

/// How much longer the supervisor is asked to wait for a member that still loads: several looks.
const START_AGAIN_WITHIN: Duration = Duration::from_secs(30);

/// What is looked at, and who is told.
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
        let every = every(self.systemd.watchdog());
        let mut is_ready = false;
        let mut status = String::new();
        loop {
            let gossips = self.discovery.last_turn() < GOSSIP_QUIET_AFTER;
            self.local.set_gossips(gossips);
            if self.local.is_loaded() {
                is_ready = is_ready || self.systemd.ready();
            } else {
                self.systemd.starting(START_AGAIN_WITHIN);
            }
            if gossips {
                self.systemd.alive();
            }
            let next = self.status(gossips);
            if next != status {
                self.systemd.status(&next);
                status = next;
            }
            sleep(every).await;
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

/// The time between two looks, by the watchdog's.
fn every(watchdog: Option<Duration>) -> Duration {
    watchdog.map_or(LOOK_EVERY, |within| (within / KEEP_ALIVES).clamp(LOOK_EVERY_MIN, LOOK_EVERY))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keep_alives_come_well_within_the_time_that_is_set() {
        assert_eq!(every(None), LOOK_EVERY);
        assert_eq!(every(Some(Duration::from_secs(60))), LOOK_EVERY);
        assert_eq!(every(Some(Duration::from_secs(2))), Duration::from_millis(500));
        assert_eq!(every(Some(Duration::from_micros(1))), LOOK_EVERY_MIN);
    }
}
