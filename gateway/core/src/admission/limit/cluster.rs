//! Drives the [`Exchange`] with a gateway's limiters. The member calls these methods, off the request path.

use std::time::Instant;

use lineside_wire::{NodeId, UsageReport};

use super::{ClientKey, Exchange, Limit, RateLimits, store::Bucket};

impl RateLimits {
    /// Starts or continues counting usage for the cluster. Call it every
    /// [`EXCHANGE_INTERVAL`](super::EXCHANGE_INTERVAL).
    pub fn count_usage(&self, now: Instant) {
        self.collect(self.exchange.lock().get_or_insert_with(|| Exchange::new(rand::random(), now)), now);
    }

    /// Stops counting usage for the cluster. Existing debts expire over time.
    pub fn stop_counting_usage(&self) {
        let mut exchange = self.exchange.lock();
        *exchange = None;
        let (limits, keys) = (self.limits.load(), self.keys.load());
        limits.all().chain(keys.limiters()).for_each(|limiter| limiter.store.stop_counting());
    }

    /// Returns the usage that this gateway has admitted; `None` while it is not counting.
    pub fn usage_report(&self, now: Instant) -> Option<UsageReport> {
        let mut exchange = self.exchange.lock();
        let exchange = exchange.as_mut()?;
        self.collect(exchange, now);
        Some(exchange.report(self.limit_settings()))
    }

    /// Charges the usage in a peer's report.
    pub fn subtract_usage(&self, peer: NodeId, report: &UsageReport, requested_at: Instant, now: Instant) {
        let mut exchange = self.exchange.lock();
        let Some(exchange) = exchange.as_mut() else { return };
        // Collect local usage first, or the cluster's debt would replace it instead of adding to it.
        self.collect(exchange, now);
        let (limits, keys) = (self.limits.load(), self.keys.load());
        let limiter_of = |limit, bucket| match (limit, bucket) {
            (Limit::Client, Bucket::Key(id)) => {
                keys.limiter(ClientKey::Key(id)).or_else(|| limits.get(limit))
            }
            (Limit::Client, Bucket::Peer(node)) => {
                keys.limiter(ClientKey::Peer(node)).or_else(|| limits.get(limit))
            }
            _ => limits.get(limit),
        };
        exchange.receive(peer, report, limiter_of, requested_at, now);
    }

    /// Returns the configured limits, in the order of [`UsageReport::settings`].
    pub fn limit_settings(&self) -> [u32; 4] {
        let config = self.config.get();
        // Settings are only compared. The bits of a fractional rate exceed every whole rate that can be set.
        let encode = |rate: f64| if rate.fract() == 0.0 { rate as u32 } else { (rate as f32).to_bits() };
        let [client, model] = [config.client_rate(), config.model_rate()].map(encode);
        [client, config.burst, config.bytes_per_second, model]
    }

    fn collect(&self, exchange: &mut Exchange, now: Instant) {
        let (limits, keys) = (self.limits.load(), self.keys.load());
        exchange.collect(limits.all().chain(keys.limiters()), now);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use lineside_wire::ApiKey;

    use super::*;
    use crate::{
        admission::limit::{Allowances, ClientKey, Cost},
        config::GatewayConfig,
        gateway::shared::Shared,
    };

    fn key() -> ApiKey {
        let (models, methods) = (vec!["*".to_owned()], vec!["infer".to_owned()]);
        let (id, hash, name) = ([1; 8].into(), [2; 32].into(), "press".to_owned());
        ApiKey {
            id,
            hash,
            name,
            models,
            methods: methods.into(),
            expires: None,
            rate: Some(1),
            burst: Some(7),
        }
    }

    fn gateway(now: Instant) -> Arc<Shared> {
        let shared = Shared::new(GatewayConfig {
            cluster_limits: true,
            rate_per_second: 1,
            burst: 5,
            bytes_per_second: 1024,
            model_rate_per_second: 1,
            ..GatewayConfig::default()
        });
        shared.auth.set_keys(vec![key()]);
        shared.limits.count_usage(now);
        shared
    }

    #[test]
    fn every_limit_and_every_kind_of_client_is_shared() {
        let now = tokio::time::Instant::now().into_std();
        let (here, there) = (gateway(now), gateway(now));
        let peer = NodeId::from_bytes([9; 16]);
        let exchange =
            || here.limits.subtract_usage(peer, &there.limits.usage_report(now).unwrap(), now, now);
        exchange();
        // Each puts its client minutes into debt, so the speed of this test does not matter.
        let charge_all = |shared: &Shared| {
            let (limits, keys) = (shared.limits.limits.load(), shared.auth.keys.load());
            let name = ClientKey::Name { name: shared.limits.names.hash(b"sk-secret"), address: 7 };
            let (client, model) = (limits.get(Limit::Client).unwrap(), limits.get(Limit::Model).unwrap());
            let bytes = Cost::of_bytes(500 << 10);
            let left = &mut Allowances::default();
            [
                client.charge(name, 500).is_ok(),
                client.charge(ClientKey::Address(u128::MAX), 500).is_ok(),
                client.charge(ClientKey::Peer(peer), 500).is_ok(),
                client.charge(ClientKey::Key([3; 8]), 500).is_ok(),
                keys.limiter(ClientKey::Key(*key().id)).unwrap().charge(ClientKey::Key([1; 8]), 500).is_ok(),
                limits.charge(name, None, None, bytes, |_, _| ClientKey::OtherModels, left).is_ok(),
                model.charge(ClientKey::Model(shared.limits.names.hash(b"add")), 500).is_ok(),
                model.charge(ClientKey::OtherModels, 500).is_ok(),
            ]
        };
        assert_eq!(charge_all(&there), [true; 8]);
        exchange();
        assert_eq!(charge_all(&here), [false; 8]);
    }

    #[test]
    fn a_gateway_that_stopped_counting_keeps_nothing_and_reports_nothing() {
        let now = tokio::time::Instant::now().into_std();
        let shared = gateway(now);
        shared.limits.stop_counting_usage();
        shared.limits.limits.load().get(Limit::Client).unwrap().charge(ClientKey::Address(1), 1).unwrap();
        assert_eq!(shared.limits.usage_report(now), None);
        shared.limits.count_usage(now);
        assert_eq!(shared.limits.usage_report(now).unwrap().counters, []);
    }

    #[test]
    fn whole_rates_are_reported_as_they_are_and_fractional_ones_differ_from_all_others() {
        let settings = |rate: f64| {
            let mut config = GatewayConfig::default();
            config.set_client_rate(rate);
            Shared::new(config).limits.limit_settings()
        };
        assert_eq!(settings(900.0), [900, 100, 0, 0]);
        let fractional = [0.001, 0.5, 1.5].map(|rate| settings(rate)[0]);
        assert!(1_000_000 < fractional[0] && fractional[0] < fractional[1] && fractional[1] < fractional[2]);
    }

    #[test]
    fn the_hash_of_a_name_is_that_of_the_protocol() {
        // printf 'lineside rate limit v1\0add' | sha256sum
        assert_eq!(
            gateway(tokio::time::Instant::now().into_std()).limits.names.hash(b"add"),
            0x4378_d566_b175_619c
        );
    }
}
