//! A gateway's load balancing, ejection and retry settings. All of them are reloaded at runtime, so that investigating
//! an ejected node or a slow model does not require a restart.

use std::sync::Arc;

use arc_swap::ArcSwap;
use lineside_balancer::{Balancer, Balancing, Tries};
use lineside_member_config::GatewayConfig;
use tokio::time::Instant;

/// The routing policy that all shards of a gateway share.
pub struct RoutingPolicy {
    /// Chooses nodes. Its statistics about them survive a change of settings.
    pub balancer: Arc<Balancer>,
    tries: ArcSwap<Tries>,
}

impl RoutingPolicy {
    /// Creates the policy from the initial settings.
    pub fn new(gateway: &GatewayConfig) -> Arc<Self> {
        let balancer = Balancer::new(balancing(gateway), &mut rand::rng(), Instant::now().into_std());
        Arc::new(Self { balancer: Arc::new(balancer), tries: ArcSwap::from_pointee(tries(gateway)) })
    }

    /// Applies new settings: to balancing at once, and to retries from the next call on.
    pub fn put_in_force(&self, gateway: &GatewayConfig) {
        self.balancer.set(balancing(gateway));
        self.tries.store(Arc::new(tries(gateway)));
    }

    /// Returns the current retry and hedging settings.
    pub(crate) fn tries(&self) -> Arc<Tries> {
        self.tries.load_full()
    }
}

/// Extracts the load balancing and ejection settings.
fn balancing(gateway: &GatewayConfig) -> Balancing {
    Balancing {
        policy: gateway.balancing,
        eject_failures: gateway.eject_failures,
        eject_success_percent: gateway.eject_success_percent,
        eject_latency_times: gateway.eject_latency_times,
        eject_time: gateway.eject_time,
        eject_time_max: gateway.eject_time_max,
        slow_start: gateway.slow_start,
    }
}

fn tries(gateway: &GatewayConfig) -> Tries {
    Tries {
        attempts_max: gateway.attempts_max,
        stall_after: (!gateway.stall_after.is_zero()).then_some(gateway.stall_after),
        // Invalid names were already rejected when the settings were loaded.
        hedge: gateway.hedge.iter().filter_map(|name| name.parse().ok()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn retry_and_ejection_settings_are_reloaded() {
        let mut gateway = GatewayConfig::default();
        let routing = RoutingPolicy::new(&gateway);
        assert_eq!(routing.tries().stall_after, Some(gateway.stall_after));
        gateway.stall_after = Duration::ZERO;
        gateway.hedge = vec!["add".to_owned()];
        gateway.eject_failures = const { std::num::NonZeroU8::new(7).expect("7 is not 0") };
        routing.put_in_force(&gateway);
        assert_eq!((routing.tries().stall_after, routing.tries().hedge.len()), (None, 1));
        assert_eq!(routing.balancer.settings().eject_failures.get(), 7);
    }
}
