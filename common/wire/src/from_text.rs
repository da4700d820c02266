//! Deserializes a type from its string form without allocating.

use std::{fmt, marker::PhantomData, str::FromStr};

use serde::{
    Deserializer,
    de::{Error, Unexpected, Visitor},
};

/// Parses a string in place. Accepts the same encodings as `String`.
pub(crate) fn from_text<'de, T, D>(deserializer: D) -> Result<T, D::Error>
where
    T: FromStr<Err: fmt::Display>,
    D: Deserializer<'de>,
{
    deserializer.deserialize_str(Parse(PhantomData::<T>))?.map_err(D::Error::custom)
}

struct Parse<T>(PhantomData<T>);

impl<T: FromStr> Visitor<'_> for Parse<T> {
    type Value = Result<T, T::Err>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(text.parse())
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Self::Value, E> {
        std::str::from_utf8(bytes)
            .map(str::parse)
            .map_err(|_| E::invalid_value(Unexpected::Bytes(bytes), &self))
    }
}
