//! The target for predictions, which an upstream may have written. The tests of `lineside-gateway-upstream` include this
//! file.

use lineside_gateway_upstream::{config::UnsureConfig, unsure};
use lineside_wire::Parameters;

/// Any document has a decision that fits a header, and one that cannot be read is unsure.
pub fn prediction(bytes: &[u8]) {
    let decision = unsure::decision(bytes);
    assert!((1..=128).contains(&decision.len()) && decision.bytes().all(|byte| byte.is_ascii_graphic()));
    let rule = UnsureConfig { below: Some(0.8), band: Some([0.1, 0.4]), ..UnsureConfig::default() };
    assert!(unsure::is_unsure(&rule, bytes, &Parameters::new()) || decision != "(unreadable)");
}
