//! Decides each packet's impairments from a seed. Pure.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::StdRng};

/// The impairments of one direction of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct LinkFaults {
    /// The fraction of packets that are lost; 1 cuts the link.
    pub loss: f64,
    /// The fraction of packets that arrive twice.
    pub duplicates: f64,
    /// The fraction of packets with one corrupted byte.
    pub damage: f64,
    /// The fixed delay of each packet.
    pub delay: Duration,
    /// The maximum additional random delay, which reorders packets.
    pub jitter: Duration,
    /// Longer packets are dropped, as on a path with a smaller MTU; 0 means no limit.
    pub bytes_max: usize,
}

impl LinkFaults {
    /// No impairments.
    pub const FAIR: Self = Self {
        loss: 0.0,
        duplicates: 0.0,
        damage: 0.0,
        delay: Duration::ZERO,
        jitter: Duration::ZERO,
        bytes_max: 0,
    };

    /// Total loss.
    pub const CUT: Self = Self { loss: 1.0, ..Self::FAIR };

    /// Returns the impairments of a path through this link and then `next`.
    #[must_use]
    pub fn and(self, next: Self) -> Self {
        let either = |one: f64, other: f64| 1.0 - (1.0 - one.clamp(0.0, 1.0)) * (1.0 - other.clamp(0.0, 1.0));
        let bytes_max = match (self.bytes_max, next.bytes_max) {
            (0, any) | (any, 0) => any,
            (one, other) => one.min(other),
        };
        Self {
            loss: either(self.loss, next.loss),
            duplicates: either(self.duplicates, next.duplicates),
            damage: either(self.damage, next.damage),
            delay: self.delay.saturating_add(next.delay),
            jitter: self.jitter.saturating_add(next.jitter),
            bytes_max,
        }
    }
}

/// The outcome for one packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The packet is dropped at random.
    Lost,
    /// The packet is dropped for its length.
    TooLong,
    /// The packet is delivered.
    Arrives {
        /// The delay.
        after: Duration,
        /// The delay of a duplicate, if there is one.
        again_after: Option<Duration>,
        /// The corruption, if there is any.
        damage: Option<Damage>,
    },
}

/// The corruption of one byte of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Damage {
    at: usize,
    flips: u8,
}

impl Damage {
    /// Corrupts the byte. A packet that is too short for it is unchanged.
    pub(super) fn apply(self, packet: &mut [u8]) {
        if let Some(byte) = packet.get_mut(self.at) {
            *byte ^= self.flips;
        }
    }
}

/// The random generator of one direction. The same seed, packets and impairments give the same outcomes.
#[derive(Debug)]
pub(super) struct FaultSource(StdRng);

impl FaultSource {
    pub(super) fn new(seed: u64) -> Self {
        Self(StdRng::seed_from_u64(seed))
    }

    /// Decides the outcome for one packet of `bytes` bytes.
    ///
    /// Every packet consumes the same number of random values, so that changing one rate does not change the other
    /// draws.
    pub(super) fn draw(&mut self, link_faults: &LinkFaults, bytes: usize) -> Outcome {
        let Self(rng) = self;
        let [lost, doubled, damaged, late, later]: [f64; 5] = std::array::from_fn(|_| rng.random());
        let entropy: u64 = rng.random();
        if link_faults.bytes_max != 0 && link_faults.bytes_max < bytes {
            return Outcome::TooLong;
        }
        if lost < link_faults.loss {
            return Outcome::Lost;
        }
        let delay_of = |share: f64| link_faults.delay.saturating_add(link_faults.jitter.mul_f64(share));
        Outcome::Arrives {
            after: delay_of(late),
            again_after: (doubled < link_faults.duplicates).then(|| delay_of(later)),
            damage: (damaged < link_faults.damage && bytes != 0).then(|| Damage::at(entropy, bytes)),
        }
    }
}

impl Damage {
    fn at(entropy: u64, bytes: usize) -> Self {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let flips = u8::try_from((entropy >> 32) % 255).unwrap_or(0) + 1; // Never 0, which would change nothing.
        Self { at: usize::try_from(entropy % bytes).unwrap_or(0), flips }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn outcomes(seed: u64, link_faults: &LinkFaults, packets: usize) -> Vec<Outcome> {
        let mut faults = FaultSource::new(seed);
        (0..packets).map(|_| faults.draw(link_faults, 1200)).collect()
    }

    fn count(outcomes: &[Outcome], wanted: impl Fn(&Outcome) -> bool) -> usize {
        outcomes.iter().filter(|outcome| wanted(outcome)).count()
    }

    const IMPAIRED: LinkFaults = LinkFaults {
        loss: 0.2,
        duplicates: 0.1,
        damage: 0.05,
        delay: Duration::from_millis(5),
        jitter: Duration::from_millis(20),
        bytes_max: 0,
    };

    #[test]
    fn the_seed_determines_the_outcomes() {
        assert_eq!(outcomes(7, &IMPAIRED, 500), outcomes(7, &IMPAIRED, 500));
        assert_ne!(outcomes(7, &IMPAIRED, 500), outcomes(8, &IMPAIRED, 500));
    }

    #[test]
    fn without_impairments_every_packet_arrives_once_undelayed_and_intact() {
        let arrives = Outcome::Arrives { after: Duration::ZERO, again_after: None, damage: None };
        assert_eq!(outcomes(1, &LinkFaults::FAIR, 1000), vec![arrives; 1000]);
    }

    #[test]
    fn a_cut_link_loses_every_packet() {
        assert_eq!(outcomes(1, &LinkFaults::CUT, 1000), vec![Outcome::Lost; 1000]);
    }

    #[test]
    fn the_rates_match_the_configured_ones() {
        let all = outcomes(3, &IMPAIRED, 10_000);
        let lost = count(&all, |outcome| *outcome == Outcome::Lost);
        assert!((1800..2200).contains(&lost), "{lost} lost");
        let twice = count(
            &all,
            |outcome| matches!(outcome, Outcome::Arrives { again_after, .. } if again_after.is_some()),
        );
        assert!((680..920).contains(&twice), "{twice} of 8,000 twice");
        let damaged =
            count(&all, |outcome| matches!(outcome, Outcome::Arrives { damage, .. } if damage.is_some()));
        assert!((310..490).contains(&damaged), "{damaged} of 8,000 damaged");
    }

    #[test]
    fn jitter_lets_packets_overtake_each_other_within_its_bounds() {
        let times: Vec<_> = outcomes(5, &IMPAIRED, 1000)
            .into_iter()
            .filter_map(|outcome| match outcome {
                Outcome::Arrives { after, .. } => Some(after),
                Outcome::Lost | Outcome::TooLong => None,
            })
            .collect();
        assert!(times.windows(2).any(|pair| pair[1] + Duration::from_millis(5) < pair[0]), "none overtakes");
        let bounds = IMPAIRED.delay..=IMPAIRED.delay + IMPAIRED.jitter;
        assert!(times.iter().all(|time| bounds.contains(time)));
    }

    #[test]
    fn changing_one_rate_leaves_the_other_draws_alone() {
        let without = outcomes(9, &LinkFaults { duplicates: 0.0, ..IMPAIRED }, 500);
        let with = outcomes(9, &IMPAIRED, 500);
        let lost = |outcomes: &[Outcome]| {
            outcomes.iter().map(|outcome| *outcome == Outcome::Lost).collect::<Vec<_>>()
        };
        assert_eq!(lost(&without), lost(&with));
    }

    #[test]
    fn a_path_takes_packets_up_to_its_mtu() {
        let link_faults = LinkFaults { bytes_max: 1200, ..LinkFaults::FAIR };
        let mut faults = FaultSource::new(1);
        assert_ne!(faults.draw(&link_faults, 1200), Outcome::TooLong);
        assert_eq!(faults.draw(&link_faults, 1201), Outcome::TooLong);
    }

    #[test]
    fn the_impairments_of_two_links_combine() {
        let one = LinkFaults { loss: 0.5, bytes_max: 1400, ..IMPAIRED };
        let other = LinkFaults { loss: 0.5, bytes_max: 1200, ..IMPAIRED };
        let path = one.and(other);
        assert!((path.loss - 0.75).abs() < 1e-9 && path.bytes_max == 1200);
        assert_eq!(path.delay, IMPAIRED.delay * 2);
        assert_eq!(IMPAIRED.and(LinkFaults::FAIR).bytes_max, 0);
        assert_eq!(LinkFaults::FAIR.and(one).bytes_max, 1400);
        assert!((LinkFaults::CUT.and(IMPAIRED).loss - 1.0).abs() < 1e-9);
    }

    proptest! {
        #[test]
        fn damage_changes_one_byte_of_any_packet(seed: u64, bytes in 1..2000_usize) {
            let link_faults = LinkFaults { damage: 1.0, ..LinkFaults::FAIR };
            let Outcome::Arrives { damage: Some(damage), .. } = FaultSource::new(seed).draw(&link_faults, bytes) else {
                panic!("it arrives, with damage");
            };
            let whole = vec![0x55; bytes];
            let mut packet = whole.clone();
            damage.apply(&mut packet);
            prop_assert_eq!(packet.iter().zip(&whole).filter(|(now, before)| now != before).count(), 1);
        }
    }
}
