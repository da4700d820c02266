//! Exposes the stations of the whole cluster to this member's gateway.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lineside_gateway::stations::{
    ActiveMember, ImageHead, ImageParams, StationBackend, StationList, SwitchParams, TriggerParams,
};
use lineside_wire::{Fault, FaultCode, NotReady};
use prometheus_client::registry::Registry;
use serde_json::Value;
use tokio::time::{Instant, timeout};

use super::{
    directory::{Directory, not_running},
    location::Location,
    metrics::Snapshot,
    triggers::SEARCH_TIMEOUT_MIN,
};

impl StationBackend for Directory {
    fn list(&self, deadline: Instant) -> BoxFuture<'_, StationList> {
        Box::pin(self.list_all(deadline))
    }

    fn trigger<'a>(
        &'a self,
        params: TriggerParams,
        in_scope: &'a (dyn Fn(&str) -> bool + Sync),
    ) -> BoxFuture<'a, Result<Value, Fault>> {
        Box::pin(async move {
            match self.locate(&params.station, in_scope).await? {
                Location::One(to) => self.trigger_one(to, params, None).await,
                Location::Pair(members, deadline) => {
                    Box::pin(self.trigger_pair(&members, deadline, params)).await
                }
            }
        })
    }

    fn image<'a>(
        &'a self,
        params: ImageParams,
        in_scope: &'a (dyn Fn(&str) -> bool + Sync),
    ) -> BoxFuture<'a, Result<Option<(ImageHead, Bytes)>, Fault>> {
        Box::pin(async move {
            let to = match self.locate(&params.station, in_scope).await? {
                Location::One(to) => to,
                Location::Pair(members, _) => {
                    // Until the PLC has selected a member, either one may have an image.
                    let active =
                        timeout(SEARCH_TIMEOUT_MIN, self.find_active(&params.station, &members)).await;
                    let found = self.destination(active.unwrap_or(members[0].as_str()));
                    found
                        .or_else(|_| self.destination(&members[1]))
                        .map_err(|why| not_running(&params.station, &why.to_string()))?
                }
            };
            if to.node == self.local.state().node {
                self.image_here(&params)
            } else {
                self.image_at(to, params).await
            }
        })
    }

    fn switch<'a>(
        &'a self,
        params: SwitchParams,
        in_scope: &'a (dyn Fn(&str) -> bool + Sync),
    ) -> BoxFuture<'a, Result<ActiveMember, Fault>> {
        Box::pin(async move {
            let Location::Pair([first, second], _) = self.locate(&params.station, in_scope).await? else {
                let text =
                    format!("station {} has no standby; set `standby` in its settings", params.station);
                return Err(Fault::new(FaultCode::InvalidRequest, text));
            };
            self.switch_pair([first.as_str(), second.as_str()], params).await
        })
    }

    fn virtual_ip_check(&self) -> Option<Result<(), NotReady>> {
        self.check_virtual_ip()
    }

    fn before_virtual_ip_check(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.hand_over_with_address())
    }

    fn register_metrics(&self, registry: &mut Registry) {
        let pairs: Vec<_> = self.pairs().iter().map(|(name, pair)| (name.clone(), pair.metrics())).collect();
        let stations: Vec<_> =
            self.stations().values().map(|local| (local.handle.status(), Arc::clone(&local.tally))).collect();
        if !stations.is_empty() {
            registry.register_collector(Box::new(Snapshot(stations, pairs)));
        }
    }
}
