//! What a client may use in a day or a month.

use std::{fmt, str::FromStr, time::Duration};

use serde::{Deserialize, Serialize};

use crate::duration;

/// A calendar day or month, in UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Period {
    /// From midnight to midnight.
    Day,
    /// From the first of a month to that of the next.
    Month,
}

/// What a quota counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QuotaUnit {
    /// Inferences.
    Requests,
    /// Tokens of prompts, completions and embedded or ranked texts.
    Tokens,
    /// Run time on the nodes, in microseconds.
    Compute,
}

/// One limit, written `requests=1000/day`, `tokens=5000000/month` or `compute=2h/day`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Quota {
    /// When it returns.
    pub period: Period,
    /// What it counts.
    pub unit: QuotaUnit,
    /// The most that is admitted.
    pub amount: u64,
}

/// The error for text that is no [`Quota`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a quota such as requests=1000/day, tokens=5000000/month or compute=2h/day")]
#[non_exhaustive]
pub struct InvalidQuota;

impl Period {
    /// Both periods. `period as usize` is the index.
    pub const ALL: [Self; 2] = [Self::Day, Self::Month];

    /// The period's name in a quota.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Day => "day",
            Self::Month => "month",
        }
    }
}

impl QuotaUnit {
    const ALL: [Self; 3] = [Self::Requests, Self::Tokens, Self::Compute];

    const fn name(self) -> &'static str {
        match self {
            Self::Requests => "requests",
            Self::Tokens => "tokens",
            Self::Compute => "compute",
        }
    }
}

impl Quota {
    /// Whether both limit the same unit in the same period.
    #[must_use]
    pub fn is_like(&self, other: &Self) -> bool {
        (self.period, self.unit) == (other.period, other.unit)
    }
}

impl FromStr for Quota {
    type Err = InvalidQuota;

    fn from_str(text: &str) -> Result<Self, InvalidQuota> {
        let (unit, rest) = text.split_once('=').unwrap_or((QuotaUnit::Requests.name(), text));
        let (amount, period) = rest.split_once('/').ok_or(InvalidQuota)?;
        let is = |text: &str, name| text.trim().eq_ignore_ascii_case(name);
        let unit = QuotaUnit::ALL.into_iter().find(|known| is(unit, known.name())).ok_or(InvalidQuota)?;
        let period = Period::ALL.into_iter().find(|known| is(period, known.name())).ok_or(InvalidQuota)?;
        let amount = match unit {
            QuotaUnit::Requests | QuotaUnit::Tokens => amount.trim().parse().ok(),
            QuotaUnit::Compute => duration::parse(amount).map(duration::micros),
        };
        Ok(Self { period, unit, amount: amount.ok_or(InvalidQuota)? })
    }
}

impl fmt::Display for Quota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let amount: &dyn fmt::Display = match self.unit {
            QuotaUnit::Requests | QuotaUnit::Tokens => &self.amount,
            QuotaUnit::Compute => &duration::display(Duration::from_micros(self.amount)),
        };
        write!(f, "{}={amount}/{}", self.unit.name(), self.period.name())
    }
}

impl TryFrom<String> for Quota {
    type Error = InvalidQuota;

    fn try_from(text: String) -> Result<Self, InvalidQuota> {
        text.parse()
    }
}

impl From<Quota> for String {
    fn from(quota: Quota) -> Self {
        quota.to_string()
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::select};

    use super::*;

    #[test]
    fn a_quota_is_read_as_people_write_it() {
        let read = |text: &str| text.parse::<Quota>().map(|quota| quota.to_string()).ok();
        assert_eq!(read("1000/day").unwrap(), "requests=1000/day");
        assert_eq!(read("Tokens = 5 / Month").unwrap(), "tokens=5/month");
        assert_eq!(read("compute=1.5h/day").unwrap(), "compute=90m/day");
        for wrong in
            ["", "1000", "1000/h", "compute=5/day", "tokens=1,000/day", "rows=1/day", "-1/day", "2h/day"]
        {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn a_quota_reads_back(period in select(&Period::ALL[..]), unit in select(&QuotaUnit::ALL[..]), amount: u64) {
            let quota = Quota { period, unit, amount };
            prop_assert_eq!(quota.to_string().parse(), Ok(quota));
        }

        #[test]
        fn what_is_read_reads_back(text in "(requests=|tokens=|compute=)?[-+0-9. hms]{0,24}/(day|month|h)") {
            if let Ok(quota) = text.parse::<Quota>() {
                prop_assert_eq!(quota.to_string().parse(), Ok(quota));
            }
        }
    }
}
