//! What a plant can set.

use std::{fmt, str::FromStr, time::Duration};

/// `[quality]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// The shortest time without a result that is a silence; zero never warns.
    pub silent_after: Duration,
    /// NOK shares that are no reason to warn.
    pub accepted_nok: Vec<AcceptedNok>,
}

/// The NOK share that a model or station may have, written `weld=15%`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcceptedNok {
    name: String,
    percent: u8,
}

/// A text is not of the form `weld=15%`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidAcceptedNok;

impl Default for Settings {
    fn default() -> Self {
        Self { silent_after: Duration::from_secs(60), accepted_nok: Vec::new() }
    }
}

impl Settings {
    /// The accepted share, from 0 to 1. A station's own entry comes before that of its model.
    pub(crate) fn accepted(&self, model: &str, station: Option<&str>) -> f64 {
        let of = |name: &str| self.accepted_nok.iter().rfind(|entry| entry.name == name);
        station.and_then(of).or_else(|| of(model)).map_or(0.0, |entry| f64::from(entry.percent) / 100.0)
    }
}

impl FromStr for AcceptedNok {
    type Err = InvalidAcceptedNok;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, share) = text.split_once('=').ok_or(InvalidAcceptedNok)?;
        let percent = share.trim().strip_suffix('%').and_then(|number| number.trim_end().parse().ok());
        let percent = percent.filter(|percent| (1..=100).contains(percent)).ok_or(InvalidAcceptedNok)?;
        let name = name.trim();
        let is_name =
            !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        is_name.then(|| Self { name: name.to_owned(), percent }).ok_or(InvalidAcceptedNok)
    }
}

impl fmt::Display for AcceptedNok {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}%", self.name, self.percent)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn entry_of_a_station_comes_before_that_of_its_model() {
        let accepted_nok = ["weld=15%", "press = 100 %"].map(|text| text.parse().unwrap()).to_vec();
        let settings = Settings { accepted_nok, ..Settings::default() };
        let shares = [("weld", None), ("weld", Some("belt")), ("weld", Some("press")), ("seam", None)];
        assert_eq!(shares.map(|(model, station)| settings.accepted(model, station)), [0.15, 0.15, 1.0, 0.0]);
        for text in ["weld", "weld=15", "weld=0%", "weld=101%", "weld=0.5%", "=5%", "weld-*=5%"] {
            assert_eq!(text.parse::<AcceptedNok>(), Err(InvalidAcceptedNok), "{text}");
        }
    }

    proptest! {
        #[test]
        fn what_is_accepted_reads_back_the_same(text in "[a-zü* ]{0,3}=? ?[0-9+-]{0,3} ?%?") {
            if let Ok(entry) = text.parse::<AcceptedNok>() {
                prop_assert_eq!(entry.to_string().parse(), Ok(entry));
            }
        }
    }
}
