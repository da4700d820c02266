//! Job ids.

use std::{fmt, str::FromStr};

use lineside_wire::NodeId;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

/// Identifies a job and the member that accepted it, so that any gateway can route requests for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobId {
    /// The member that stores the job.
    pub member: NodeId,
    /// A random number. For a client without a key, knowing it proves that the job is its own.
    pub number: u64,
}

/// The error for a string that is not a valid job id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a job id: expected a member's id, a hyphen, and 16 hexadecimal digits")]
pub struct InvalidJobId(String);

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}", self.member, self.number)
    }
}

impl FromStr for JobId {
    type Err = InvalidJobId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (member, number) = text.split_once('-')?;
            let is_number =
                number.len() == 16 && number.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            let number = u64::from_str_radix(number, 16).ok().filter(|_| is_number)?;
            Some(Self { member: member.parse().ok()?, number })
        };
        parse().ok_or_else(|| InvalidJobId(text.chars().take(80).collect()))
    }
}

impl Serialize for JobId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for JobId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_an_id_names_the_same_job() {
        let id = JobId { member: NodeId::from_bytes([7; 16]), number: 0x0123_4567_89ab_cdef };
        assert_eq!(id.to_string().parse(), Ok(id));
        assert!(id.to_string().ends_with("-0123456789abcdef"));
        for text in ["", "-", "07-1", &id.to_string().to_uppercase(), &format!("{id}0"), "ä-0123456789abcdef"]
        {
            assert!(text.parse::<JobId>().is_err(), "{text}");
        }
    }
}
