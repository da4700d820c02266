//! The flags that filter records.

use std::time::Duration;

use anyhow::anyhow;
use clap::Args;
use lineside_records::{Filter, Verdict};
use lineside_wire::{duration, time, time::since_epoch, wall_clock};

use crate::exit::{Exit, Failure};

/// Filters, all of which must match.
#[derive(Debug, Args)]
pub(crate) struct FilterArgs {
    /// From this time on: 8h or 7d ago, a date in UTC, or 2026-12-24T06:00:00+01:00
    #[arg(long, value_name = "TIME", value_parser = Time::parse)]
    since: Option<Time>,
    /// Before this time
    #[arg(long, value_name = "TIME", value_parser = Time::parse)]
    until: Option<Time>,
    /// Only these recorded verdicts, with commas: ok, nok, unsure, error, none
    #[arg(long, value_delimiter = ',', value_parser = |text: &str| text.to_lowercase().parse::<Verdict>())]
    verdict: Vec<Verdict>,
    /// Only records in which the model found this label
    #[arg(long)]
    label: Option<String>,
    /// Only this part number
    #[arg(long)]
    part: Option<String>,
    /// Only this station
    #[arg(long, value_name = "NAME")]
    station: Option<String>,
    /// Only records that this version of the model made
    #[arg(long, value_name = "N")]
    model_version: Option<u64>,
    /// Only records with a correction
    #[arg(long)]
    corrected: bool,
}

impl FilterArgs {
    pub(crate) fn filter(self, model: Option<String>) -> Result<Filter, Failure> {
        let now = since_epoch(wall_clock());
        let [since_ms, until_ms] = [self.since, self.until].map(|time| time.map(|time| time.ms(now)));
        if since_ms.zip(until_ms).is_some_and(|(since, until)| until <= since) {
            let remedy = "swap them, as in --since 8h --until 1h";
            return Err(Failure::new(Exit::Usage, "--since is not before --until", "", remedy));
        }
        Ok(Filter {
            since_ms,
            until_ms,
            model,
            station: self.station,
            verdicts: self.verdict,
            label: self.label,
            part: self.part,
            version: self.model_version.map(|version| version.to_string()),
            corrected: self.corrected.then_some(true),
            ..Filter::default()
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Time {
    Ago(Duration),
    /// The time since 1970.
    At(Duration),
}

impl Time {
    fn parse(text: &str) -> anyhow::Result<Self> {
        let at = |text: &str| time::parse(text).map(Duration::from_millis).map(Self::At);
        let ago = duration::parse(text).map(Self::Ago);
        ago.or_else(|| at(text)).or_else(|| at(&format!("{text}T00:00:00Z"))).ok_or_else(|| {
            anyhow!(
                "expected a duration (30m, 8h, 7d), a date (2026-12-24), or a time with its offset \
             (2026-12-24T06:00:00+01:00)"
            )
        })
    }

    /// Returns the time in milliseconds since 1970.
    fn ms(self, now: Duration) -> u64 {
        let at = match self {
            Self::Ago(ago) => now.saturating_sub(ago),
            Self::At(at) => at,
        };
        u64::try_from(at.as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_a_duration_a_date_or_has_an_offset() {
        let ms = |text| Time::parse(text).ok().map(|time| time.ms(Duration::from_secs(1_798_092_000)));
        for same in ["6h", "360m", "2026-12-24", "2026-12-24T01:00:00+01:00", "2026-12-24 00:00:00Z"] {
            assert_eq!(ms(same), Some(1_798_070_400_000), "{same}");
        }
        assert_eq!((ms("1d"), ms("99999d")), (Some(1_798_005_600_000), Some(0)));
        for wrong in ["", "8", "d", "-1d", "yesterday", "2026-12-24T06:00:00", "2026-02-30", "1969-12-31"] {
            assert_eq!(ms(wrong), None, "{wrong}");
        }
    }
}
