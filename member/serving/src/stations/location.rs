//! Finds the members that run a station.

use std::time::Duration;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use lineside_gateway::stations::{station_models, unknown_station};
use lineside_member_control::cluster::fan_out;
use lineside_mesh::Destination;
use lineside_wire::Fault;
use serde_json::Value;

use super::{
    directory::{Directory, not_running},
    placement::place_any,
    rows::{find, standby_of, text},
    triggers::TRIGGER_TIMEOUT,
};

/// Where a station runs.
pub(super) enum Location {
    One(Destination),
    /// The two members of a pair, and the station's deadline.
    Pair([String; 2], Duration),
}

impl Directory {
    /// Finds the members of a station whose models are all `in_scope`.
    pub(super) async fn locate(
        &self,
        name: &str,
        in_scope: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Location, Fault> {
        let (config, roster) = (self.config(), self.cluster_state.roster());
        if let Some(station) = config.stations.iter().find(|station| station.name == name) {
            // A station without a model is outside every limited scope.
            if !in_scope(station.first_model()) || !station.models().into_iter().all(in_scope) {
                return Err(unknown_station(name));
            }
            let row = place_any(station, roster.rows()).map_err(|why| not_running(name, &why.to_string()))?;
            return Ok(match &station.standby {
                Some(standby) => Location::Pair([station.member.clone(), standby.clone()], station.deadline),
                None => Location::One(Destination::from(row)),
            });
        }
        // The station may be in another member's own file. The first match ends the search, so that the part is not
        // delayed.
        let others = fan_out::other_gateways(roster.rows(), self.local.state().node);
        let mut queries: FuturesUnordered<_> =
            others.into_iter().map(|other| async move { (self.rows_at(other.to).await, other) }).collect();
        let mut unresponsive = None;
        while let Some((rows, other)) = queries.next().await {
            match rows.as_deref().map(|rows| find(rows, name)) {
                Some(Some(row)) if station_models(row).all(in_scope) => {
                    let Some(standby) = standby_of(row) else { return Ok(Location::One(other.to)) };
                    let deadline = row.get("deadline_ms").and_then(Value::as_u64).unwrap_or_default();
                    let members = [text(row, "member"), standby].map(str::to_owned);
                    return Ok(Location::Pair(members, Duration::from_millis(deadline).min(TRIGGER_TIMEOUT)));
                }
                Some(_) => {}
                None => unresponsive = Some(format!("{} may run it, and does not respond", other.name)),
            }
        }
        let starting = (!self.cluster_state.is_complete()).then(|| "this gateway is starting".to_owned());
        Err(unresponsive.or(starting).map_or_else(|| unknown_station(name), |why| not_running(name, &why)))
    }
}
