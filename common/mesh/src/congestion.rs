//! Fewer acknowledgements on connections for small calls, and the congestion window that they need.
//!
//! By default a peer acknowledges every second packet at once. Under load that is before it has an answer to send, so a
//! quarter of all datagrams carry nothing else. Asked to wait for more packets, it sends the acknowledgement with its data.

use std::{any::Any, sync::Arc, time::Instant};

use quinn::{
    AckFrequencyConfig, TransportConfig,
    congestion::{Controller, ControllerFactory, CubicConfig},
};
use quinn_proto::RttEstimator;

/// Packets that a peer may leave unacknowledged until it sends something, or for 25 ms.
const UNACKNOWLEDGED_MAX: u8 = 6;

/// Smallest congestion window, in packets. It must let out the packet that forces an acknowledgement, and quinn keeps one
/// more free: with less, each round trip would wait those 25 ms. It is below QUIC's initial window.
const WINDOW_PACKETS_MIN: u64 = UNACKNOWLEDGED_MAX as u64 + 2;

/// Asks the peer for fewer acknowledgements. One that does not know the extension sends them as before.
pub(crate) fn delay_acknowledgements(transport: &mut TransportConfig) {
    let mut frequency = AckFrequencyConfig::default();
    // A gap is still reported at once.
    frequency.ack_eliciting_threshold(UNACKNOWLEDGED_MAX.into()).reordering_threshold(1_u8.into());
    transport.ack_frequency_config(Some(frequency)).congestion_controller_factory(Arc::new(Factory));
}

struct Factory;

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(FlooredCubic { cubic: Arc::new(CubicConfig::default()).build(now, mtu), mtu })
    }
}

/// quinn's CUBIC, with a window of at least [`WINDOW_PACKETS_MIN`].
struct FlooredCubic {
    cubic: Box<dyn Controller>,
    mtu: u16,
}

impl Controller for FlooredCubic {
    fn window(&self) -> u64 {
        self.cubic.window().max(WINDOW_PACKETS_MIN * u64::from(self.mtu))
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.cubic.on_congestion_event(now, sent, is_persistent, lost_bytes);
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.mtu = mtu;
        self.cubic.on_mtu_update(mtu);
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { cubic: self.cubic.clone_box(), mtu: self.mtu })
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_any_loss_the_window_lets_out_enough_to_force_an_acknowledgement() {
        let now = tokio::time::Instant::now().into_std();
        let mut controller = Arc::new(Factory).build(now, 1_200);
        controller.on_mtu_update(1_452);
        let initial = controller.window();
        controller.on_congestion_event(now, now, true, 1_452);
        assert!(controller.window() < initial);
        // quinn sends a packet only while it leaves the window not quite full.
        assert!((u64::from(UNACKNOWLEDGED_MAX) + 1) * 1_452 < controller.window());
    }
}
