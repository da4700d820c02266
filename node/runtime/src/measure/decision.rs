//! Decides the batch size from a measurement and the settings.

use lineside_node_repository::{
    LoadError,
    settings::{Batching, BatchingMode},
};

use super::Measurement;

/// The speed-up from which batching is enabled. A smaller one is within the measurement noise of a busy machine, and a
/// batch makes its first caller wait for its last.
const GAIN_MIN: f64 = 1.3;

/// The smallest size that reaches this fraction of the best throughput is chosen. Larger ones add latency but little
/// throughput.
const BEST_FRACTION_MIN: f64 = 0.9;

/// The maximum batch size if the settings enable batching without giving a size.
const SIZE_DEFAULT: u64 = 16;

/// The batching decision, and its reason.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// The maximum batch size, in rows. 1 disables batching.
    pub max_size: u64,
    /// The explanation for users: the measurement, or the deciding setting.
    pub finding: String,
}

impl Decision {
    fn unbatched(finding: impl Into<String>) -> Self {
        Self { max_size: 1, finding: finding.into() }
    }
}

/// Returns the throughput of `timing` relative to that of the first argument.
pub(super) fn gain((rows, ns): (u64, u64), timing: (u64, u64)) -> f64 {
    #[expect(clippy::cast_precision_loss, reason = "a ratio for a person")]
    let per_second = |(rows, ns): (u64, u64)| rows as f64 / ns.max(1) as f64;
    per_second(timing) / per_second((rows, ns))
}

/// Decides the batch size from the measurement and the settings.
///
/// # Errors
/// The settings require batching, but the model cannot be batched.
pub fn decide(measured: &Measurement, batching: &Batching) -> Result<Decision, LoadError> {
    let configured = batching.max_size.map(u64::from);
    match (batching.mode, &measured.unfit) {
        (BatchingMode::Off, _) => Ok(Decision::unbatched("off: its settings say so")),
        (BatchingMode::On, Some(reason)) => Err(LoadError::Settings(format!(
            "[batching] mode = \"on\", and requests of this model cannot be batched: {reason}"
        ))),
        (BatchingMode::Auto, Some(reason)) => Ok(Decision::unbatched(format!("not batched: {reason}"))),
        (_, None) if configured.is_some_and(|size| size <= 1) => {
            Ok(Decision::unbatched("off: its settings say at most 1 row"))
        }
        (BatchingMode::On, None) => {
            let max_size = configured.unwrap_or(SIZE_DEFAULT);
            let measured =
                best(&measured.timings).map(|(size, gain)| format!("; {}", describe_gain(size, gain)));
            let measured = measured.unwrap_or_default();
            Ok(Decision {
                max_size,
                finding: format!("batched up to {max_size} rows: its settings say so{measured}"),
            })
        }
        (BatchingMode::Auto, None) => Ok(decide_auto(&measured.timings, configured)),
    }
}

fn decide_auto(timings: &[(u64, u64)], configured: Option<u64>) -> Decision {
    let Some((best_size, best_gain)) = best(timings) else {
        return Decision::unbatched("not batched: nothing was measured at load");
    };
    if best_gain < GAIN_MIN {
        return Decision::unbatched(format!("not batched: {}", describe_gain(best_size, best_gain)));
    }
    let enough = timings.iter().map(|timing| (timing.0, gain(timings[0], *timing)));
    let mut enough = enough.filter(|(_, gain)| BEST_FRACTION_MIN * best_gain <= *gain);
    let (size, gain) = enough.next().unwrap_or((best_size, best_gain));
    match configured {
        None => Decision {
            max_size: size,
            finding: format!(
                "batched up to {size} rows: {gain:.1} times the rows per second of one by one (measured at \
                 load)"
            ),
        },
        Some(configured) => Decision {
            max_size: configured,
            finding: format!(
                "batched up to {configured} rows, as its settings say: {}",
                describe_gain(size, gain)
            ),
        },
    }
}

/// Returns the batch size above one row with the highest throughput, and its speed-up.
fn best(timings: &[(u64, u64)]) -> Option<(u64, f64)> {
    let (first, more) = timings.split_first()?;
    let gains = more.iter().map(|timing| (timing.0, gain(*first, *timing)));
    gains.max_by(|one, other| one.1.total_cmp(&other.1))
}

fn describe_gain(size: u64, gain: f64) -> String {
    // A second decimal shows whether a small gain is above or below 1.
    let gain = if gain < 2.0 { format!("{gain:.2}") } else { format!("{gain:.1}") };
    format!("{size} rows together give {gain} times the rows per second of one by one (measured at load)")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(timings: &[(u64, u64)]) -> Measurement {
        Measurement { unfit: None, timings: timings.to_vec() }
    }

    fn auto(timings: &[(u64, u64)]) -> Decision {
        decide(&measured(timings), &Batching::default()).unwrap()
    }

    fn batching(mode: BatchingMode, max_size: Option<u32>) -> Batching {
        Batching { mode, max_size, ..Batching::default() }
    }

    #[test]
    fn the_smallest_batch_size_near_the_best_throughput_is_chosen() {
        let much = auto(&[(1, 40_000), (4, 46_800), (16, 108_475)]);
        assert_eq!(much.max_size, 16);
        assert_eq!(
            much.finding,
            "batched up to 16 rows: 5.9 times the rows per second of one by one (measured at load)"
        );
        // Four rows give 3.0 times, sixteen 3.2: four are enough.
        assert_eq!(auto(&[(1, 1200), (4, 1600), (16, 6000)]).max_size, 4);
        assert_eq!(auto(&[(1, 1200), (4, 3000)]).max_size, 4);
    }

    #[test]
    fn a_small_gain_disables_batching_and_is_reported() {
        let loses = auto(&[(1, 100), (4, 417)]);
        assert_eq!(loses.max_size, 1);
        assert_eq!(
            loses.finding,
            "not batched: 4 rows together give 0.96 times the rows per second of one by one (measured at load)"
        );
        assert_eq!(auto(&[(1, 129), (4, 400)]).max_size, 1, "1.29 is too little");
        assert_eq!(auto(&[(1, 130), (4, 400)]).max_size, 4, "1.3 is enough");
        assert_eq!(auto(&[(1, 100)]).max_size, 1);
        assert_eq!(auto(&[]).finding, "not batched: nothing was measured at load");
    }

    #[test]
    fn the_settings_override_the_measurement() {
        let loses = measured(&[(1, 100), (4, 417)]);
        let on = decide(&loses, &batching(BatchingMode::On, None)).unwrap();
        assert_eq!(on.max_size, 16);
        assert!(on.finding.contains("its settings say so; 4 rows together give 0.96"), "{}", on.finding);
        assert_eq!(decide(&loses, &batching(BatchingMode::On, Some(8))).unwrap().max_size, 8);
        let gains = measured(&[(1, 100), (4, 100), (16, 100)]);
        assert_eq!(
            decide(&gains, &batching(BatchingMode::Off, Some(8))).unwrap(),
            Decision::unbatched("off: its settings say so")
        );
        assert_eq!(decide(&gains, &batching(BatchingMode::Auto, Some(8))).unwrap().max_size, 8);
        assert_eq!(decide(&gains, &batching(BatchingMode::Auto, Some(1))).unwrap().max_size, 1);
        assert_eq!(decide(&loses, &batching(BatchingMode::Auto, Some(8))).unwrap().max_size, 1);
    }

    #[test]
    fn an_unfit_model_is_not_batched_and_forcing_it_is_an_error() {
        let reason = "the first dimension of the input \"x\" is fixed at 1".to_owned();
        let unfit = Measurement { unfit: Some(reason.clone()), timings: Vec::new() };
        let auto = decide(&unfit, &Batching::default()).unwrap();
        assert_eq!(auto, Decision::unbatched(format!("not batched: {reason}")));
        assert!(decide(&unfit, &batching(BatchingMode::On, None)).unwrap_err().to_string().contains(&reason));
        assert_eq!(decide(&unfit, &batching(BatchingMode::Off, None)).unwrap().max_size, 1);
    }
}
