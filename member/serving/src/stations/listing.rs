//! Lists the stations of the whole cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join_all;
use lineside_certs::roles;
use lineside_gateway::stations::StationList;
use lineside_member_control::cluster::fan_out;
use lineside_mesh::{Destination, Outbound};
use lineside_station::StationConfig;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    directory::{Directory, LocalStation},
    forward::Forward,
    overlaps,
    placement::{place, place_any},
    problems,
    rows::{Row, find, merge_pairs, row, text},
    standby::virtual_ip::address_warning,
};

/// The timeout for a member's list of stations. The member responds from memory.
pub(super) const LIST_TIMEOUT: Duration = Duration::from_secs(2);

impl Directory {
    /// Returns the stations in the local settings whose member responds, but does not list them.
    pub(super) async fn missing_elsewhere(&self) -> BTreeSet<String> {
        let (config, roster, own) = (self.config(), self.cluster_state.roster(), self.local.state().node);
        let mut by_member = BTreeMap::<_, Vec<_>>::new();
        for station in &config.stations {
            if let Some(row) = place(&station.member, roster.rows()).ok().filter(|row| row.node != own) {
                by_member.entry((row.node, row.address)).or_default().push(station.name.clone());
            }
        }
        let queries = by_member.into_iter().map(async |((node, address), mut names)| {
            let rows = self.rows_at(Destination { node, address }).await?;
            names.retain(|name| find(&rows, name).is_none());
            Some(names)
        });
        join_all(queries).await.into_iter().flatten().flatten().collect()
    }

    /// Returns the local stations whose registers overlap those of another member's, each with its problem.
    pub(super) async fn overlaps_here(&self) -> BTreeSet<(String, String)> {
        if self.stations().values().all(|local| local.handle.config().trigger.block().is_none()) {
            return BTreeSet::new();
        }
        let all = self.gather(Instant::now() + LIST_TIMEOUT).await.stations;
        let problem = |row: &Row| Some((text(row, "name").to_owned(), overlaps::problem(row, &all)?));
        self.rows_here().iter().filter_map(problem).collect()
    }

    pub(super) fn rows_here(&self) -> Vec<Row> {
        let roster = self.cluster_state.roster();
        let describe = |station: &LocalStation| {
            let status = self.status(station);
            let config = station.handle.config();
            let last = status.last.as_ref().and_then(|last| config.recipe(last.recipe));
            let recipe = last.or_else(|| config.all_recipes().into_values().next()).unwrap_or_default();
            let mut fields = json!(status);
            fields["counts_since_ms"] = station.tally.since_ms.into();
            fields["image_limits"] = json!(problems::image_limits(&recipe, roster.models()));
            fields["image_report"] = json!(station.handle.last_image_report());
            if let Some(pair) = self.pairs().get(&status.name) {
                pair.describe(&mut fields);
            }
            row(fields, true)
        };
        self.stations().values().map(describe).collect()
    }

    /// Returns the stations that run on another member, or `None` if it does not respond.
    pub(super) async fn rows_at(&self, to: Destination) -> Option<Vec<Row>> {
        let call = Outbound::new(roles::STATIONS_FORWARD, Forward::List);
        let reply = timeout(LIST_TIMEOUT, self.mesh.call(to, call)).await.ok()?.ok()?;
        serde_json::from_slice(&reply.payload).ok()
    }

    /// Returns the rows of all members. A pair has two.
    async fn gather(&self, deadline: Instant) -> StationList {
        let roster = self.cluster_state.roster();
        let others = fan_out::other_gateways(roster.rows(), self.local.state().node);
        let responses =
            join_all(others.iter().map(|other| timeout_at(deadline, self.rows_at(other.to)))).await;
        let mut list = StationList { stations: self.rows_here(), unreachable: Vec::new() };
        for (other, response) in others.into_iter().zip(responses) {
            match response {
                Ok(Some(rows)) => list.stations.extend(rows),
                Ok(None) | Err(_) => list.unreachable.push(other.name),
            }
        }
        list
    }

    pub(super) async fn list_all(&self, deadline: Instant) -> StationList {
        let mut list = self.gather(deadline).await;
        let roster = self.cluster_state.roster();
        let found: Vec<_> = list.stations.iter().map(|row| overlaps::problem(row, &list.stations)).collect();
        for (row, problem) in list.stations.iter_mut().zip(found) {
            if let Some(Value::Array(problems)) = row.get_mut("problems") {
                problems.extend(problem.map(Value::String));
            }
        }
        merge_pairs(&mut list.stations);
        for station in &self.config().stations {
            if find(&list.stations, &station.name).is_some() {
                continue;
            }
            let problem = match place_any(station, roster.rows()) {
                _ if self.is_revoked() => problems::REVOKED.to_owned(),
                Err(problem) => problem.to_string(),
                Ok(_) if !self.cluster_state.is_complete() => "this gateway is starting".to_owned(),
                Ok(row) if list.unreachable.contains(&row.name) => {
                    format!("its member {} does not respond", row.name)
                }
                Ok(_) => problems::not_configured(station),
            };
            let StationConfig { name, member, region, trigger, .. } = station;
            let mut fields = json!({"name": name, "member": member, "model": station.first_model(), "recipes": station.recipe_models(), "recipe_details": station.recipe_details(), "region": region, "trigger": trigger.kind(), "problems": [problem]});
            if let Some(standby) = &station.standby {
                fields["standby"] =
                    json!({"member": standby, "ready": false, "reason": "it does not respond"});
                fields["active"] = false.into();
                fields["warnings"] = json!(Vec::from_iter(address_warning(&self.config(), station)));
                fields["switches"] = json!([]);
            }
            list.stations.push(row(fields, false));
        }
        list.stations.sort_by_cached_key(|row| text(row, "name").to_owned());
        list
    }
}
