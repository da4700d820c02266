//! The gateway's section of the settings, with what the gateway has from elsewhere.

use std::num::NonZeroU32;

use lineside_gateway::GatewayConfig;
use lineside_member_config::Config;

/// Shards of a gateway by itself when nobody says how many: more than this many cores a LAN does not keep busy.
const SHARDS_MAX: usize = 16;

/// What the gateway goes by. `with_models` leaves the cores to the models of this process.
pub fn gateway_config(config: &Config, with_models: bool) -> GatewayConfig {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZeroUsize::get);
    let usual = if with_models { 1 } else { cores.min(SHARDS_MAX) };
    let usual = u32::try_from(usual).ok().and_then(NonZeroU32::new);
    // With more, a burst of uploads would get the process killed instead of a 503.
    let half =
        lineside_node::total_memory().and_then(|total| usize::try_from(total / 2).ok()).unwrap_or(usize::MAX);
    // Runs and models need their share, but the largest body must still fit beside its response.
    let room = if with_models {
        (half / 2).max(config.gateway.body_bytes_max.saturating_mul(2)).min(half)
    } else {
        half
    };
    GatewayConfig {
        bodies_bytes_max: config.gateway.bodies_bytes_max.min(room),
        shards: config.gateway.shards.or(usual),
        drain_max: config.member.drain_within,
        ..config.gateway.clone()
    }
}
