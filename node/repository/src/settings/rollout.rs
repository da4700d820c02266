//! The key `rollout`: the canary steps by which a new version replaces the previous one, such as `"10%, 50%, 100%"`.

use std::{fmt, time::Duration};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, IntoDeserializer as _},
};

use super::{SettingError, Settings, Span};

/// The default duration of a step: long enough for a few hundred parts, and short enough for a person to watch.
const STEP_TIME: Duration = Duration::from_secs(5 * 60);

/// The maximum number of steps, which is enough for increments of 10%.
const STEPS_MAX: usize = 16;

/// The steps, in their order. Without any, a new version takes over at once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RolloutSteps(Vec<RolloutStep>);

/// One step of a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RolloutStep {
    /// The traffic that the new version gets.
    pub share: RolloutShare,
    /// The minimum duration of the step.
    pub time: Duration,
}

/// The traffic that a new version gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RolloutShare {
    /// Mirrored copies of the calls that the old version serves.
    Shadow,
    /// This percentage of the calls.
    Percent(u8),
}

/// By how many percentage points the NOK shares of the two versions may differ, written `"5%"` or `"0.5%"`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct NokDifference(f64);

impl NokDifference {
    /// The key in a settings file.
    pub const KEY: &str = "rollout_nok_difference";

    /// Returns the difference as a fraction from 0 to 1.
    pub fn share(self) -> f64 {
        self.0 / 100.0
    }
}

impl Settings {
    pub(super) fn check_rollout(&self) -> Result<(), SettingError> {
        let first = self.rollout.0.first();
        if self.rollout_nok_difference.is_none() || first.is_some_and(|step| step.share.has_both()) {
            return Ok(());
        }
        let reason = "it needs a step in which both versions get parts: write rollout = \"50%, 100%\"";
        Err(SettingError::new(NokDifference::KEY, reason))
    }
}

impl RolloutShare {
    /// Whether the old version gets calls, too.
    pub fn has_both(self) -> bool {
        self < Self::Percent(100)
    }
}

impl RolloutSteps {
    pub fn as_slice(&self) -> &[RolloutStep] {
        &self.0
    }

    fn parse(text: &str) -> Result<Self, String> {
        let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        let steps: Vec<_> = parts.map(step).collect::<Result<_, _>>()?;
        if steps.len() > STEPS_MAX {
            return Err(format!("there are {} steps: at most {STEPS_MAX} are allowed", steps.len()));
        }
        if !steps.is_sorted_by(|before, after| before.share < after.share) {
            return Err(
                "each step must get more than the one before: write \"shadow, 10%, 50%, 100%\"".to_owned()
            );
        }
        Ok(Self(steps))
    }
}

fn step(text: &str) -> Result<RolloutStep, String> {
    let invalid =
        || format!("{text:?} is not a step: write \"10%\", \"10% 30m\" or \"shadow\", several with commas");
    let mut words = text.split_whitespace();
    let share = words.next().unwrap_or_default();
    let percent = || share.strip_suffix('%')?.parse().ok().filter(|percent| (1..=100).contains(percent));
    let share = match share {
        "shadow" => RolloutShare::Shadow,
        _ => RolloutShare::Percent(percent().ok_or_else(invalid)?),
    };
    let time = words.next().map(|time| Span::deserialize(time.into_deserializer()));
    let time = time.transpose().map_err(|error: de::value::Error| error.to_string())?;
    if words.next().is_some() {
        return Err(invalid());
    }
    Ok(RolloutStep { share, time: time.map_or(STEP_TIME, |time| time.0) })
}

impl fmt::Display for RolloutShare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shadow => f.write_str("shadow"),
            Self::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

impl fmt::Display for RolloutSteps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, RolloutStep { share, time }) in self.0.iter().enumerate() {
            let comma = if at == 0 { "" } else { ", " };
            write!(f, "{comma}{share}")?;
            if *time != STEP_TIME {
                write!(f, " {}", Span(*time))?;
            }
        }
        Ok(())
    }
}

impl<'de> Deserialize<'de> for RolloutSteps {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::parse(&text).map_err(de::Error::custom)
    }
}

impl Serialize for RolloutSteps {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl fmt::Display for NokDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}%", self.0)
    }
}

impl<'de> Deserialize<'de> for NokDifference {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = toml::Value::deserialize(deserializer)?;
        let percent = value.as_str().and_then(|text| text.strip_suffix('%')?.trim().parse().ok());
        // A smaller difference would take millions of parts to detect.
        percent.filter(|percent| (0.1..100.0).contains(percent)).map(Self).ok_or_else(|| {
            de::Error::custom(format!("{value} is not a percentage from 0.1% to below 100%: write \"5%\""))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nok_difference_is_a_percentage_and_needs_a_step_with_both_versions() {
        let read = |steps: &str, value: &str| {
            let text = format!("rollout = {steps:?}\nrollout_nok_difference = {value}");
            let settings: Settings = toml::from_str(&text).map_err(|error| error.to_string())?;
            settings.check(None).map_err(|invalid| invalid.reason)?;
            Ok::<_, String>(settings.rollout_nok_difference.map(NokDifference::share))
        };
        assert_eq!(read("shadow", "'0.5%'"), Ok(Some(0.005)));
        assert_eq!(read("99%, 100%", "'5 %'"), Ok(Some(0.05)));
        for value in ["0.05", "'5'", "'0%'", "'100%'", "'NaN%'"] {
            assert!(read("10%", value).unwrap_err().contains("is not a percentage"), "{value}");
        }
        for steps in ["", "100%"] {
            assert!(read(steps, "'5%'").unwrap_err().contains("both versions"), "{steps}");
        }
    }

    #[test]
    fn steps_are_read_as_people_write_them_and_written_back() {
        for (text, again) in [
            ("10%, 50%, 100%", "10%, 50%, 100%"),
            ("shadow 1h,5% 30s , 100%", "shadow 1h, 5% 30s, 100%"),
            ("", ""),
            ("100% 5m", "100%"),
        ] {
            let steps = RolloutSteps::parse(text).unwrap();
            assert_eq!(steps.to_string(), again);
            assert_eq!(RolloutSteps::parse(again), Ok(steps));
        }
        for (text, expected) in [
            ("10", "is not a step"),
            ("0%", "is not a step"),
            ("101%", "is not a step"),
            ("10% 5m 3", "is not a step"),
            ("10% soon", "is not a duration"),
            ("50%, 10%", "more than the one before"),
            ("10%, shadow", "more than the one before"),
        ] {
            let error = RolloutSteps::parse(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
