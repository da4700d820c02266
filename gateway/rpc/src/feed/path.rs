//! The data for the web UI's diagram of the request path, other than members and upstreams.

use std::collections::BTreeMap;

use lineside_balancer::{LinkStatistics, Policy};
use lineside_gateway_core::{cluster::GatewayLoad, gateway::Gateway};
use lineside_wire::NodeId;
use serde::Serialize;

/// The load of every gateway, and the local gateway's links, policy and limits. A limit of 0 is disabled.
#[derive(Serialize)]
pub(super) struct RequestPath {
    gateways: BTreeMap<NodeId, GatewayLoad>,
    links: Vec<LinkStatistics>,
    policy: &'static str,
    rate_per_second: f64,
    burst: u32,
    bytes_per_second: u32,
    model_rate_per_second: f64,
    in_flight_max: usize,
}

impl RequestPath {
    pub(super) fn of(gateway: &Gateway, gateways: BTreeMap<NodeId, GatewayLoad>) -> Self {
        let config = gateway.shared.config();
        Self {
            gateways,
            links: gateway.cluster.links().links,
            policy: match config.balancing {
                Policy::LeastLoad => "least_load",
                Policy::RoundRobin => "round_robin",
                Policy::WeightedRoundRobin => "weighted_round_robin",
                Policy::PowerOfTwo => "power_of_two",
                Policy::Rendezvous => "rendezvous",
            },
            rate_per_second: config.client_rate(),
            burst: config.burst,
            bytes_per_second: config.bytes_per_second,
            model_rate_per_second: config.model_rate(),
            in_flight_max: config.in_flight_max,
        }
    }
}
