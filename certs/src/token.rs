//! The join token: one line of text that enrols a machine.
//!
//! ```text
//! ls1.<SHA-256 of the CA's SPKI>.<id, 8 bytes>.<secret, 16 bytes>@host:7443,host:7443
//!     each field in base64url without padding                       the CA hosts
//! ```
//!
//! The encoding before the `@` is canonical: changing any character yields a different or an invalid token.

mod address;

use std::{fmt, str::FromStr};

use aws_lc_rs::hmac;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use lineside_wire::Role;
use zeroize::Zeroizing;

use crate::x509::sha256;

/// The maximum number of addresses in a token. If eight are unreachable, a ninth is unlikely to help.
pub const TOKEN_ADDRESSES_MAX: usize = 8;

/// The default port of a token's addresses, which is the port that members listen on.
pub(crate) const TOKEN_PORT: u16 = 7443;

/// The maximum length of a token, in bytes: the fields before the `@`, and eight addresses of maximum length.
pub const TOKEN_BYTES_MAX: usize = 84 + TOKEN_ADDRESSES_MAX * (address::HOST_BYTES_MAX + ":65535,".len());

/// Label of the TLS exporter that a proof is bound to; its context is the token's id.
pub const JOIN_EXPORTER_LABEL: &[u8] = b"EXPORTER-lineside-join-v1";

/// The prefix of every token, which includes the format version.
const PREFIX: &str = "ls1.";

/// The public id of a token, written as 16 lower-case hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenId(pub [u8; 8]);

/// A join token. Its secret is omitted from `Debug` output and zeroised on drop.
#[derive(Clone)]
pub struct Token {
    pub(crate) authority: [u8; 32],
    pub(crate) id: TokenId,
    pub(crate) secret: Zeroizing<[u8; 16]>,
    pub(crate) addresses: Vec<String>,
}

/// The reason why a token cannot be parsed. No variant includes the secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidToken {
    /// The text lacks the token prefix.
    #[error("this is not a join token (one begins with {PREFIX}): {COPY}")]
    NotAToken,
    /// The token has a format version that this release does not support.
    #[error("this join token is from another release of lineside: use the same release on both machines")]
    OtherVersion,
    /// The text exceeds [`TOKEN_BYTES_MAX`].
    #[error("this is longer than any join token ({TOKEN_BYTES_MAX} bytes): {COPY}")]
    TooLong,
    /// The token contains whitespace or another invalid character.
    #[error("the join token contains whitespace or an invalid character: {COPY}")]
    StrayCharacter,
    /// A field is missing because the token is truncated.
    #[error("the join token is cut off: {COPY}")]
    CutOff,
    /// The token has too many fields.
    #[error("the join token has an extra '.' before the '@': {COPY}")]
    TooManyParts,
    /// A field has the wrong length or an invalid character.
    #[error("{part} in the join token is damaged: {COPY}")]
    Part {
        /// The name of the malformed field.
        part: &'static str,
    },
    /// The token has no address.
    #[error(
        "the join token does not say where to join: append @HOST:PORT, the address of the machine that \
         created it"
    )]
    NoAddress,
    /// The token has more than [`TOKEN_ADDRESSES_MAX`] addresses.
    #[error("the join token has {0} addresses, but the limit is {TOKEN_ADDRESSES_MAX}: remove some")]
    TooManyAddresses(usize),
    /// An address is malformed.
    #[error(
        "{address:?} in the join token is not an address ({reason}): write host:7443, 10.0.0.7:7443 or \
         [fd00::7]:7443"
    )]
    Address {
        /// The address as written, truncated to 80 characters.
        address: String,
        /// The problem with the address.
        reason: &'static str,
    },
}

/// The remedy for most [`InvalidToken`] errors.
const COPY: &str = "copy the whole line that `lineside token create` printed, or make another token";

impl Token {
    /// The fingerprint of the CA that the joiner pins: the SHA-256 of its SPKI.
    #[must_use]
    pub const fn authority(&self) -> &[u8; 32] {
        &self.authority
    }

    /// The token's public id.
    #[must_use]
    pub const fn id(&self) -> TokenId {
        self.id
    }

    /// The addresses of CA hosts, as `host:port`. A parsed token has at least one.
    #[must_use]
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Replaces the token's addresses. Each must be in the form that [`Token::address`] returns.
    ///
    /// Addresses beyond [`TOKEN_ADDRESSES_MAX`] are dropped, since the token could not be parsed with them.
    #[must_use]
    pub fn at(self, mut addresses: Vec<String>) -> Self {
        addresses.truncate(TOKEN_ADDRESSES_MAX);
        Self { addresses, ..self }
    }

    /// Parses an address for a token, and returns its canonical form, including the port.
    ///
    /// # Errors
    /// The address is malformed: see [`InvalidToken::Address`].
    pub fn address(text: &str) -> Result<String, InvalidToken> {
        address::canonical(text).map_err(|reason| {
            // The input is untrusted, so keep only enough to identify it.
            InvalidToken::Address { address: text.chars().take(80).collect(), reason }
        })
    }

    /// Computes a proof of the secret. It is bound to one TLS connection and one request, so it cannot be relayed or
    /// reused for a modified request.
    #[must_use]
    pub fn proof(&self, exporter: &[u8; 32], role: Role, name: &str, csr: &[u8]) -> [u8; 32] {
        let tag = hmac::sign(&self.key().hmac_key(), &proof_message(exporter, role, name, csr));
        tag.as_ref().try_into().expect("HMAC-SHA-256 has 32 bytes")
    }

    /// Derives the key that the CA stores instead of the secret.
    pub(crate) fn key(&self) -> TokenKey {
        TokenKey(Zeroizing::new(sha256(&[&b"lineside join token v1\0"[..], &self.secret[..]].concat())))
    }

    fn parse(text: &str) -> Result<Self, InvalidToken> {
        if text.len() > TOKEN_BYTES_MAX {
            return Err(InvalidToken::TooLong);
        }
        let Some(rest) = text.strip_prefix(PREFIX) else { return Err(prefix_error(text)) };
        if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(InvalidToken::StrayCharacter);
        }
        let (parts, addresses) = match rest.split_once('@') {
            Some((parts, addresses)) => (parts, Some(addresses)),
            None => (rest, None),
        };
        let parts: Vec<&str> = parts.split('.').collect();
        let [authority, id, secret] = match parts[..] {
            [authority, id, secret] => [authority, id, secret],
            [] | [_] | [_, _] => return Err(InvalidToken::CutOff),
            [..] => return Err(InvalidToken::TooManyParts),
        };
        let authority = *decode(authority, "the CA's fingerprint")?;
        let id = TokenId(*decode(id, "the id")?);
        let secret = decode(secret, "the secret")?;
        let addresses = match addresses {
            None | Some("") => return Err(InvalidToken::NoAddress),
            Some(addresses) => addresses.split(',').map(Self::address).collect::<Result<Vec<_>, _>>()?,
        };
        if addresses.len() <= TOKEN_ADDRESSES_MAX {
            Ok(Self { authority, id, secret, addresses })
        } else {
            Err(InvalidToken::TooManyAddresses(addresses.len()))
        }
    }
}

/// Returns the error for a text that does not start with [`PREFIX`].
fn prefix_error(text: &str) -> InvalidToken {
    let version = text.strip_prefix("ls").and_then(|rest| rest.split_once('.')).map(|(version, _)| version);
    match version {
        Some(version) if !version.is_empty() && version.bytes().all(|byte| byte.is_ascii_digit()) => {
            InvalidToken::OtherVersion
        }
        Some(_) | None => InvalidToken::NotAToken,
    }
}

/// Decodes exactly `N` bytes of base64url. Trailing bits must be zero, so that the encoding is canonical.
fn decode<const N: usize>(text: &str, part: &'static str) -> Result<Zeroizing<[u8; N]>, InvalidToken> {
    let mut bytes = Zeroizing::new([0; N]);
    // The decoder rounds its estimate of the output length up to a multiple of three: 33 for the longest field.
    let mut buffer = Zeroizing::new([0; 33]);
    let right_length = text.len() == (N * 8).div_ceil(6);
    let decoded = if right_length { URL_SAFE_NO_PAD.decode_slice(text, &mut buffer[..]).ok() } else { None };
    match decoded {
        Some(length) if length == N => {
            bytes.copy_from_slice(&buffer[..N]);
            Ok(bytes)
        }
        Some(_) | None => Err(InvalidToken::Part { part }),
    }
}

/// The hash of a token's secret, which the CA stores. The token cannot be recovered from it, but it can create proofs
/// as well as verify them, so it is protected like the CA's key.
#[derive(Clone)]
pub(crate) struct TokenKey(pub(crate) Zeroizing<[u8; 32]>);

impl TokenKey {
    /// Verifies a [`Token::proof`] in constant time.
    pub(crate) fn accepts(
        &self,
        proof: &[u8; 32],
        exporter: &[u8; 32],
        role: Role,
        name: &str,
        csr: &[u8],
    ) -> bool {
        hmac::verify(&self.hmac_key(), &proof_message(exporter, role, name, csr), proof).is_ok()
    }

    fn hmac_key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &self.0[..])
    }
}

/// Builds the message that a proof authenticates. It is unambiguous, since the role contains no zero byte and the last
/// field has a fixed length.
fn proof_message(exporter: &[u8; 32], role: Role, name: &str, csr: &[u8]) -> Vec<u8> {
    [
        b"lineside join proof v1\0",
        &exporter[..],
        role.as_str().as_bytes(),
        b"\0",
        name.as_bytes(),
        b"\0",
        &sha256(csr)[..],
    ]
    .concat()
}

impl FromStr for Token {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        Self::parse(text)
    }
}

/// Formats the token including its secret.
impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [authority, id] = [URL_SAFE_NO_PAD.encode(self.authority), URL_SAFE_NO_PAD.encode(self.id.0)];
        let secret = Zeroizing::new(URL_SAFE_NO_PAD.encode(&self.secret[..]));
        write!(f, "{PREFIX}{authority}.{id}.{}", *secret)?;
        match &self.addresses[..] {
            [] => Ok(()),
            addresses => write!(f, "@{}", addresses.join(",")),
        }
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token")
            .field("id", &self.id)
            .field("addresses", &self.addresses)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenId({self})")
    }
}

/// The error for a malformed token id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a token id: it has 16 digits of 0-9 and a-f; `lineside token list` shows them")]
pub struct InvalidTokenId(String);

impl FromStr for TokenId {
    type Err = InvalidTokenId;

    fn from_str(text: &str) -> Result<Self, InvalidTokenId> {
        let parsed = u64::from_str_radix(text, 16).ok().map(|number| Self(number.to_be_bytes()));
        // Accept only the canonical form: no sign, no upper case, all 16 digits.
        let parsed = parsed.filter(|id| id.to_string() == text);
        parsed.ok_or_else(|| InvalidTokenId(text.chars().take(40).collect()))
    }
}

#[cfg(test)]
mod tests;
