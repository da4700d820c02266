//! The texts of inspection records that come from outside.

use std::{fmt::Debug, str::FromStr};

use lineside_records::{RecordId, quality::AcceptedNok};

/// A record's id, or an accepted NOK share.
pub fn records(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    round_trip::<RecordId>(&text);
    round_trip::<AcceptedNok>(&text);
}

fn round_trip<T: FromStr + ToString + PartialEq + Debug>(text: &str) {
    if let Ok(value) = text.parse::<T>() {
        assert_eq!(value.to_string().parse::<T>().ok(), Some(value));
    }
}
