//! Newtypes for identifiers and names.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::from_text::from_text;

/// The error for a string that is not a valid identifier.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not {expected}")]
pub struct InvalidId {
    text: String,
    expected: &'static str,
}

impl InvalidId {
    fn new(text: &str, expected: &'static str) -> Self {
        Self { text: text.chars().take(80).collect(), expected }
    }
}

/// Hex-encodes an id. Every response contains one, so this avoids the overhead of `fmt`.
fn digits_of(bytes: &[u8; 16]) -> [u8; 32] {
    let mut digits = [0; 32];
    for (pair, byte) in digits.as_chunks_mut().0.iter_mut().zip(bytes) {
        *pair = [byte >> 4, byte & 15];
    }
    // Arithmetic, not a table, so that all digits are made at once with SIMD.
    for digit in &mut digits {
        *digit += if *digit < 10 { b'0' } else { b'a' - 10 };
    }
    digits
}

fn text_of(digits: &[u8]) -> &str {
    std::str::from_utf8(digits).expect("digits are ASCII")
}

/// Decodes 32 lower-case hexadecimal digits.
fn bytes_of(text: &str) -> Option<[u8; 16]> {
    let mut nibbles: [u8; 32] = text.as_bytes().try_into().ok()?;
    // Without an early return, so that all digits are read at once with SIMD.
    let mut is_valid = true;
    for nibble in &mut nibbles {
        let (decimal, letter) = (nibble.wrapping_sub(b'0'), nibble.wrapping_sub(b'a'));
        is_valid &= (decimal < 10) | (letter < 6);
        *nibble = if decimal < 10 { decimal } else { letter.wrapping_add(10) };
    }
    is_valid.then(|| std::array::from_fn(|at| nibbles[2 * at] << 4 | nibbles[2 * at + 1]))
}

/// Defines an id of 128 random bits, which is both displayed and serialised as 32 lower-case hexadecimal digits.
macro_rules! id128 {
    ($(#[$doc:meta])* $name:ident, $expected:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name([u8; 16]);

        impl $name {
            /// Creates an id from its bytes.
            #[must_use]
            pub const fn from_bytes(bytes: [u8; 16]) -> Self {
                Self(bytes)
            }

            /// The bytes, in the order of the hexadecimal text.
            #[must_use]
            pub const fn as_bytes(&self) -> &[u8; 16] {
                &self.0
            }

            /// Returns the first eight digits, which are enough to distinguish a cluster's members in messages.
            #[must_use]
            pub fn short(&self) -> String {
                self.to_string()[..8].to_owned()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(text_of(&digits_of(&self.0)))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self)
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;

            fn from_str(text: &str) -> Result<Self, InvalidId> {
                bytes_of(text).map(Self).ok_or_else(|| InvalidId::new(text, $expected))
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(text_of(&digits_of(&self.0)))
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                from_text(deserializer)
            }
        }
    };
}

id128!(
    /// Identifies a cluster, which has one certificate authority.
    ClusterId,
    "a cluster id (32 lower-case hexadecimal digits)"
);
id128!(
    /// Identifies a member, whatever its role, address or key. The id is in the member's certificate, and survives
    /// restarts and renewals.
    NodeId,
    "a node id (32 lower-case hexadecimal digits)"
);

/// The role that a certificate grants its holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Runs models. `lineside up`, which is node and gateway in one process, also has this role.
    Node,
    /// The gateway, for HTTP and QUIC.
    Gateway,
    /// Calls models and reads the state of the cluster.
    Client,
    /// Administers the cluster.
    Admin,
}

impl Role {
    /// Every role, in the order that lists show.
    pub const ALL: [Self; 4] = [Self::Node, Self::Gateway, Self::Client, Self::Admin];

    /// The role's name in certificates, messages and commands.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Gateway => "gateway",
            Self::Client => "client",
            Self::Admin => "admin",
        }
    }

    /// Whether holders take part in gossip and are dialled by others.
    #[must_use]
    pub const fn is_member(self) -> bool {
        matches!(self, Self::Node | Self::Gateway)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Role {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        Self::ALL
            .into_iter()
            .find(|role| role.as_str() == text)
            .ok_or_else(|| InvalidId::new(text, "a role (node, gateway, client or admin)"))
    }
}

/// The error for a string that is not a valid model name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} cannot name a model: use 1 to 128 letters, digits, '.', '_' or '-', not beginning with '.'")]
pub struct InvalidModelName(String);

/// The name of a model: also the name of its directory, therefore never a path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct ModelName(std::sync::Arc<str>);

impl ModelName {
    /// The maximum length of a name, in bytes. It is valid as a directory name everywhere, and many fit in a gossip
    /// packet.
    pub const BYTES_MAX: usize = 128;

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ModelName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::borrow::Borrow<str> for ModelName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl FromStr for ModelName {
    type Err = InvalidModelName;

    fn from_str(text: &str) -> Result<Self, InvalidModelName> {
        let legal = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
        if text.is_empty()
            || text.len() > Self::BYTES_MAX
            || text.starts_with('.')
            || !text.bytes().all(legal)
        {
            return Err(InvalidModelName(text.chars().take(160).collect()));
        }
        Ok(Self(text.into()))
    }
}

impl<'de> Deserialize<'de> for ModelName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        from_text(deserializer)
    }
}

/// A model's version: the number of its directory. It is a string on the wire, as in the Open Inference Protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ModelVersion(pub u64);

impl ModelVersion {
    /// The version of a model that is one file without version directories.
    pub const ONLY: Self = Self(1);
}

impl fmt::Display for ModelVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for ModelVersion {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        // No sign, no leading zero: one version has one spelling.
        let canonical = text.bytes().all(|b| b.is_ascii_digit()) && (text == "0" || !text.starts_with('0'));
        match text.parse() {
            Ok(number) if canonical => Ok(Self(number)),
            _ => Err(InvalidId::new(text, "a model version (a whole number without sign or leading zero)")),
        }
    }
}

impl Serialize for ModelVersion {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // In every response: `collect_str` would allocate, and go through the formatter.
        let mut digits = [0; u64::MAX.ilog10() as usize + 1];
        let length = self.0.checked_ilog10().unwrap_or(0) as usize + 1;
        let mut rest = self.0;
        for digit in digits[..length].iter_mut().rev() {
            *digit = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
        serializer.serialize_str(text_of(&digits[..length]))
    }
}

impl<'de> Deserialize<'de> for ModelVersion {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        from_text(deserializer)
    }
}

/// Matches a response to its request. Chosen by the caller, and unique among its calls in flight on a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RequestId(pub u64);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_has_exactly_one_spelling() {
        let id = NodeId::from_bytes([0xab; 16]);
        assert_eq!(id.to_string().parse(), Ok(id));
        for wrong in ["", "ab", &"AB".repeat(16), &"ab".repeat(17), &format!("+{}", "a".repeat(31))] {
            assert!(wrong.parse::<NodeId>().is_err(), "{wrong:?} was taken for a node id");
        }
    }

    #[test]
    fn a_model_name_is_never_a_path() {
        for wrong in ["", ".", "..", ".hidden", "a/b", "a\\b", "a b", "a\0", &"x".repeat(129)] {
            assert!(wrong.parse::<ModelName>().is_err(), "{wrong:?} was taken for a model name");
        }
        assert_eq!(
            "surface-defects.v2".parse::<ModelName>().map(|n| n.to_string()).as_deref(),
            Ok("surface-defects.v2")
        );
    }

    #[test]
    fn a_version_has_exactly_one_spelling() {
        for wrong in ["", "01", "+1", "-1", "1.0", "18446744073709551616"] {
            assert!(wrong.parse::<ModelVersion>().is_err(), "{wrong:?} was taken for a version");
        }
        assert_eq!("0".parse(), Ok(ModelVersion(0)));
    }

    #[test]
    fn versions_are_written_as_the_formatter_writes_them() {
        for number in [0, 1, 9, 10, 99, 100, 20_260_101, u64::MAX] {
            assert_eq!(serde_json::to_value(ModelVersion(number)).unwrap(), number.to_string());
        }
    }

    #[test]
    fn ids_hold_lower_case_hexadecimal_digits_only() {
        for digit in (0..128_u8).map(char::from) {
            let text = format!("{digit}{:030}{digit}", 7);
            let expected = u128::from_str_radix(&text, 16).ok().filter(|_| !digit.is_ascii_uppercase());
            assert_eq!(bytes_of(&text), expected.map(u128::to_be_bytes), "{text:?}");
            assert!(bytes_of(&text).is_none_or(|bytes| text_of(&digits_of(&bytes)) == text));
        }
    }
}
