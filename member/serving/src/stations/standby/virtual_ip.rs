//! Steers the virtual IP, by which a PLC reaches a pair of Modbus servers.
//!
//! A machine's rank is the number of those stations that it can serve. A machine fails keepalived's health check only
//! in favour of a ready gateway with a higher rank, so some machine always holds the address.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

use futures_util::future::join_all;
use lineside_diagnosis::redundancy::NO_WAY_TO_STANDBY;
use lineside_member_config::Config;
use lineside_station::{StationConfig, TriggerConfig};
use lineside_wire::NotReady;
use tokio::time::{Instant, sleep, timeout};

use super::{
    heartbeat::{Heartbeat, Order},
    pairs::Pair,
    switch::RETRY_INTERVAL,
};
use crate::stations::Directory;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The longest wait for open parts during a health check. keepalived's timeout for the check is 3 s.
const CHECK_DELAY_MAX: Duration = Duration::from_millis(2500);

impl Directory {
    /// Whether keepalived may give this machine the address; `None` if no station depends on it.
    pub(crate) fn check_virtual_ip(&self) -> Option<Result<(), NotReady>> {
        let (config, rank) = (self.config(), self.address_rank());
        let pairs = self.pairs();
        let mut stations = stations_at_virtual_ip(&config).peekable();
        stations.peek()?;
        let elsewhere = stations.find(|station| !pairs.get(&station.name).is_some_and(can_serve));
        Some(match elsewhere.filter(|_| rank < self.best_other_rank.load(Ordering::Relaxed)) {
            Some(station) => {
                Err(NotReady::Station(format!("the station {} is served by another member", station.name)))
            }
            None => Ok(()),
        })
    }

    /// Carries out the handovers that wait for keepalived's check. A part then waits only while the address moves.
    pub(crate) async fn hand_over_with_address(&self) {
        // A member that is shutting down drains its HTTP connections first.
        let is_released = self.virtual_ip(|address| address.is_released());
        let is_due = |pair: &Pair| {
            pair.takeover.is_about_to_hand_over() && (is_released || !pair.takeover.own.is_leaving)
        };
        if !self.pairs().values().any(is_due) {
            return;
        }
        // Hand over all stations behind the address, since their PLCs move with it.
        let moves = |pair: &Pair| {
            uses_virtual_ip(&pair.handle.config()) && pair.takeover.peer().is_some_and(Heartbeat::is_ready)
        };
        for pair in self.pairs().values_mut().filter(|pair| moves(pair) || is_due(pair)) {
            pair.takeover.order(Order::HandOver, Instant::now());
            pair.takeover.own.is_handing_over = true;
        }
        let finished = async {
            while self.pairs().values().any(|pair| moves(pair) && can_serve(pair)) {
                sleep(RETRY_INTERVAL).await;
            }
        };
        // After a timeout, the next health check finds the part finished.
        let _outlasted = timeout(CHECK_DELAY_MAX, finished).await;
    }

    pub(super) fn address_rank(&self) -> usize {
        self.pairs().values().filter(|pair| uses_virtual_ip(&pair.handle.config()) && can_serve(pair)).count()
    }

    /// Polls the ranks of the other machines, and stores the highest. Never returns.
    pub(crate) async fn follow_address_ranks(&self) {
        loop {
            let config = self.config();
            let stations = stations_at_virtual_ip(&config).filter(|_| config.gateway.virtual_ip.is_some());
            let mut sides =
                Vec::from_iter(stations.flat_map(|it| it.members().map(|member| (member, it.name.as_str()))));
            sides.sort_unstable();
            sides.dedup_by_key(|(member, _)| *member);
            sides.retain(|(member, _)| !self.is_here(member));
            let polls = Vec::from_iter(
                sides.iter().map(|(member, station)| self.heartbeat_of(member, station, None)),
            );
            let best = join_all(polls).await.into_iter().flatten().map(|beat| beat.address_rank).max();
            self.best_other_rank.store(best.unwrap_or(0), Ordering::Relaxed);
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns why the PLC of this station may not reach its standby, and the remedy. `config` supplies the other stations.
pub fn address_warning(config: &Config, station: &StationConfig) -> Option<String> {
    let members = uses_virtual_ip(station).then(|| BTreeSet::from_iter(station.members()))?;
    if config.gateway.virtual_ip.is_none() {
        return Some(format!(
            "{NO_WAY_TO_STANDBY}, and there is no virtual IP; set gateway.virtual_ip (docs/operations/virtual-ip.md), or \
             have the PLC try both machines' addresses"
        ));
    }
    let other = stations_at_virtual_ip(config)
        .find(|it| it.name != station.name && BTreeSet::from_iter(it.members()) != members)?;
    Some(format!(
        "{NO_WAY_TO_STANDBY}, and one virtual IP cannot also follow the station {}; give both the same two members, or \
         make one a Modbus client",
        other.name
    ))
}

pub(super) fn uses_virtual_ip(station: &StationConfig) -> bool {
    station.standby.is_some() && matches!(station.trigger, TriggerConfig::ModbusServer(_))
}

fn stations_at_virtual_ip(config: &Config) -> impl Iterator<Item = &StationConfig> {
    config.stations.iter().filter(|station| uses_virtual_ip(station))
}

fn can_serve(pair: &Pair) -> bool {
    let own = &pair.takeover.own;
    own.is_active || own.condition.is_inspecting || own.is_ready()
}
