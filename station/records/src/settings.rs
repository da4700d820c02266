//! The `[records]` table.

use lineside_wire::matches_pattern;

/// Smallest `bytes_max`. Half of it is set aside for SQLite's write-ahead log and free pages.
pub const BYTES_MIN: u64 = 16 << 20;
/// Largest `days_max`.
pub const DAYS_MAX: u32 = 3650;

/// Every request is compared with each pattern.
const MODELS_MAX: usize = 256;
const PATTERN_BYTES_MAX: usize = 128;

/// What is recorded, and for how long. `lineside-member-config` reads the keys.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// The models whose requests are recorded: names, in which `*` stands for any characters.
    pub models: Vec<String>,
    /// Total size of the database and the images.
    pub bytes_max: u64,
    /// How long a record is kept.
    pub days_max: u32,
    /// The share of OK results whose image is kept, from 0 to 1.
    pub ok_image_share: f64,
}

/// What is wrong with the settings.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{key}` {problem}")]
pub struct InvalidSettings {
    /// The key, such as `days_max`.
    pub key: &'static str,
    /// The rest of the sentence.
    pub problem: String,
}

impl Default for Settings {
    fn default() -> Self {
        Self { models: Vec::new(), bytes_max: 10 << 30, days_max: 30, ok_image_share: 0.05 }
    }
}

impl Settings {
    /// Checks every value.
    ///
    /// # Errors
    ///
    /// The first key that is wrong.
    pub fn validate(&self) -> Result<(), InvalidSettings> {
        let is_pattern = |text: &String| (1..=PATTERN_BYTES_MAX).contains(&text.len());
        let (key, problem) = if self.models.len() > MODELS_MAX || !self.models.iter().all(is_pattern) {
            ("models", format!("must list at most {MODELS_MAX} names of 1 to {PATTERN_BYTES_MAX} bytes"))
        } else if self.bytes_max < BYTES_MIN {
            ("bytes_max", format!("must be at least {}MiB", BYTES_MIN >> 20))
        } else if !(1..=DAYS_MAX).contains(&self.days_max) {
            ("days_max", format!("must be from 1 to {DAYS_MAX}"))
        } else if !(0.0..=1.0).contains(&self.ok_image_share) {
            ("ok_image_share", "must be from 0 to 1, for example 0.05".to_owned())
        } else {
            return Ok(());
        };
        Err(InvalidSettings { key, problem })
    }

    /// Whether requests for `model` are recorded.
    #[must_use]
    pub fn includes(&self, model: &str) -> bool {
        self.models.iter().any(|pattern| matches_pattern(pattern, model))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_invalid_value_is_rejected_by_its_key() {
        let edge = || Settings { models: vec![], bytes_max: BYTES_MIN, days_max: 1, ok_image_share: 1.0 };
        assert_eq!(edge().validate(), Ok(()));
        assert_eq!(Settings::default().validate(), Ok(()));
        for (settings, key) in [
            (Settings { models: vec![String::new()], ..edge() }, "models"),
            (Settings { bytes_max: BYTES_MIN - 1, ..edge() }, "bytes_max"),
            (Settings { days_max: 0, ..edge() }, "days_max"),
            (Settings { days_max: DAYS_MAX + 1, ..edge() }, "days_max"),
            (Settings { ok_image_share: 1.01, ..edge() }, "ok_image_share"),
            (Settings { ok_image_share: f64::NAN, ..edge() }, "ok_image_share"),
        ] {
            assert_eq!(settings.validate().unwrap_err().key, key);
        }
    }
}
