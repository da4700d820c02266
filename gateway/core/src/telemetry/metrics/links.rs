//! The links to nodes and the bytes held for them, read at each scrape.

use lineside_balancer::LinkReport;
use lineside_wire::{MemberRow, Role};
use prometheus_client::{
    metrics::{
        counter::Counter,
        family::Family,
        gauge::{ConstGauge, Gauge},
    },
    registry::Registry,
};

use super::label_value;

type ByNode<M> = Family<[(&'static str, String); 2], M>;

/// Adds the usage of the memory budget to one scrape.
pub fn register_bodies(registry: &mut Registry, bytes: usize) {
    registry.register(
        "lineside_http_body_bytes",
        "Memory held by requests and responses",
        ConstGauge::new(bytes as i64),
    );
}

/// Adds the link to each node among `members` to one scrape.
pub fn register_links(registry: &mut Registry, report: &LinkReport, members: &[MemberRow]) {
    let (rates, queued, rejections) = <(ByNode<Gauge>, ByNode<Gauge>, ByNode<Counter>)>::default();
    for row in members.iter().filter(|row| row.role == Some(Role::Node)) {
        let labels = [("node", row.node.to_string()), ("name", label_value(&row.name))];
        let link = report.to(row.node);
        rates
            .get_or_create(&labels)
            .set(link.and_then(|link| link.bytes_per_second).unwrap_or(0).cast_signed());
        queued.get_or_create(&labels).set(link.map_or(0, |link| link.queued_bytes).cast_signed());
        rejections.get_or_create(&labels).inc_by(link.map_or(0, |link| link.rejections));
    }
    let help = "The measured rate of the link to the node, or 0 if unknown";
    registry.register("lineside_link_bytes_per_second", help, rates);
    registry.register("lineside_link_queued_bytes", "Bytes that wait for the link to the node", queued);
    let help = "Calls that were not sent because the link to the node was too busy";
    registry.register("lineside_link_rejections", help, rejections);
}
