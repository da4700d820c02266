//! Derives the gateway's effective settings from its section, the other sections and the machine.

use std::num::NonZeroU32;

use lineside_gateway::GatewayConfig;
use lineside_member_config::Config;

/// The maximum number of shards of a standalone gateway by default. A LAN cannot keep more cores busy.
const SHARDS_MAX: usize = 16;

/// Returns the gateway's effective settings. With `with_models`, it leaves cores and memory to this process's models.
pub fn gateway_config(config: &Config, with_models: bool) -> GatewayConfig {
    let cores = lineside_disk::cpu::cores().get();
    let default_shards = if with_models { 1 } else { cores.min(SHARDS_MAX) };
    let default_shards = u32::try_from(default_shards).ok().and_then(NonZeroU32::new);
    // With a higher limit, a burst of uploads would get the process killed instead of causing a 503.
    let half_memory =
        lineside_node::total_memory().and_then(|total| usize::try_from(total / 2).ok()).unwrap_or(usize::MAX);
    // Runs and models need their share of memory, but the largest body and its response must still fit.
    let memory_for_bodies = if with_models {
        (half_memory / 2).max(config.gateway.body_bytes_max.saturating_mul(2)).min(half_memory)
    } else {
        half_memory
    };
    GatewayConfig {
        bodies_bytes_max: config.gateway.bodies_bytes_max.min(memory_for_bodies),
        shards: config.gateway.shards.or(default_shards),
        drain_max: config.member.drain_within,
        ..config.gateway.clone()
    }
}
