//! A record's id, which is also the cursor of a search.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// The largest time that an id's 12 digits hold: the year 10889.
pub(crate) const TIME_MS_MAX: u64 = (1 << 48) - 1;

const TIME_DIGITS: usize = 12;
const SEQUENCE_DIGITS: usize = 10;
const MEMBER_BYTES_MAX: usize = 256;

/// Identifies a record in the cluster. Ids sort by time first, and equally on every member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RecordId {
    pub(crate) time_ms: u64,
    pub(crate) sequence: u64,
    pub(crate) member: String,
}

/// A text is no [`RecordId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid record id: use an `id` or `next` from a list of records")]
pub struct InvalidRecordId;

impl RecordId {
    /// The [`Member::id`](crate::Member::id) of the member that has the record.
    #[must_use]
    pub fn member(&self) -> &str {
        &self.member
    }

    /// The same record at a member that has restored it.
    #[must_use]
    pub const fn with_member(&self, member: String) -> Self {
        Self { time_ms: self.time_ms, sequence: self.sequence, member }
    }

    /// The record's time, in milliseconds since 1970.
    #[must_use]
    pub const fn time_ms(&self) -> u64 {
        self.time_ms
    }
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:0TIME_DIGITS$x}{:0SEQUENCE_DIGITS$x}-{}", self.time_ms, self.sequence, self.member)
    }
}

impl FromStr for RecordId {
    type Err = InvalidRecordId;

    fn from_str(text: &str) -> Result<Self, InvalidRecordId> {
        let (digits, member) = text.split_once('-').ok_or(InvalidRecordId)?;
        let is_valid = digits.len() == TIME_DIGITS + SEQUENCE_DIGITS
            && digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
            && (1..=MEMBER_BYTES_MAX).contains(&member.len());
        if !is_valid {
            return Err(InvalidRecordId);
        }
        let number = |digits| u64::from_str_radix(digits, 16).map_err(|_| InvalidRecordId);
        let (time, sequence) = digits.split_at(TIME_DIGITS);
        Ok(Self { time_ms: number(time)?, sequence: number(sequence)?, member: member.to_owned() })
    }
}

impl TryFrom<String> for RecordId {
    type Error = InvalidRecordId;

    fn try_from(text: String) -> Result<Self, InvalidRecordId> {
        text.parse()
    }
}

impl From<RecordId> for String {
    fn from(id: RecordId) -> Self {
        id.to_string()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn id_survives_its_text(time_ms in 0..=TIME_MS_MAX, sequence in 0..1u64 << 40, member in "[a-z.-]{1,9}") {
            let id = RecordId { time_ms, sequence, member };
            prop_assert_eq!(id.to_string().parse(), Ok(id));
        }

        #[test]
        fn only_one_text_names_an_id(text in "[+äA0]?[0-9a-f]{20,22}-?.{0,2}") {
            if let Ok(id) = text.parse::<RecordId>() {
                prop_assert_eq!(id.to_string(), text);
            }
        }
    }
}
