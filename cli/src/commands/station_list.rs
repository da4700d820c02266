//! Gets the cluster's stations from a gateway, for the commands that show or change them.

use std::time::Duration;

use lineside_certs::roles;
use lineside_client::{Client, Standing};
use lineside_gateway::stations::StationList;
use lineside_member::PairChange;
use lineside_wire::{Empty, MemberRow};
use tokio::time::timeout;

use super::connect::{call_failed, members};
use crate::{
    exit::{Exit, Failure},
    output,
};

/// Timeout for the stations in `lineside status`. A gateway waits up to 2 s for the other gateways.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// Chooses a live gateway. Prefers the local one, which also knows the stations in its own file that are not running.
fn choose_gateway<'a>(client: &Client, rows: &'a [MemberRow]) -> Option<&'a MemberRow> {
    let gateways = rows.iter().filter(|row| {
        row.state.parse() == Ok(Standing::Alive) && row.member.as_ref().is_some_and(|member| member.gateway)
    });
    gateways.min_by_key(|row| row.node != client.node())
}

pub(super) async fn gateway(client: &Client) -> Result<MemberRow, Failure> {
    let rows = members(client).await?.members;
    choose_gateway(client, &rows).cloned().ok_or_else(|| {
        let remedy = "start one with `lineside up` or `lineside gateway`";
        Failure::new(Exit::Degraded, "no station runs", "stations need a gateway, and none is alive", remedy)
    })
}

pub(super) async fn stations(client: &Client, gateway: &MemberRow) -> Result<StationList, Failure> {
    client
        .ask_member(gateway.node, roles::STATIONS_LIST, &Empty {})
        .await
        .map_err(|error| call_failed(&error))
}

/// Lists the stations, and warns of gateways that do not respond. Without a gateway, no station runs.
pub(super) async fn known(client: &Client) -> StationList {
    let Ok(gateway) = gateway(client).await else { return StationList::default() };
    let list = stations(client, &gateway).await;
    let list = list.unwrap_or_else(|_| StationList { stations: Vec::new(), unreachable: vec![gateway.name] });
    if !list.unreachable.is_empty() {
        let names = output::abbreviated_list(&list.unreachable);
        output::note(format_args!("warning: {names} does not respond, so its stations may be missing here"));
    }
    list
}

/// Lists the stations for `lineside status`, which must not fail or hang with a gateway.
pub(super) async fn for_status(client: &Client, rows: &[MemberRow]) -> StationList {
    let Some(gateway) = choose_gateway(client, rows) else { return StationList::default() };
    match timeout(STATUS_TIMEOUT, stations(client, gateway)).await {
        Ok(Ok(list)) => list,
        Ok(Err(_)) | Err(_) => StationList { stations: Vec::new(), unreachable: vec![gateway.name.clone()] },
    }
}

/// Lists the stations by a fresh member list, without printing warnings.
pub(super) async fn current(client: &Client) -> StationList {
    match members(client).await {
        Ok(list) => Box::pin(for_status(client, &list.members)).await,
        Err(_) => StationList { stations: Vec::new(), unreachable: vec!["the cluster".to_owned()] },
    }
}

/// Waits until the pairs confirm a change.
pub(super) async fn confirm(
    client: &Client,
    change: PairChange<'_>,
    before: Option<StationList>,
) -> Result<(), Failure> {
    Box::pin(change.confirm(before, || current(client))).await.map_err(|why| {
        let remedy = "it takes effect when that member gets it: see `lineside status`, and stop the line if it \
                      cannot wait";
        Failure::new(Exit::Degraded, "the change is stored, but not confirmed", why, remedy)
    })
}
