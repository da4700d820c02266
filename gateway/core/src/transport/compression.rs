//! Decompresses requests while they are read, and compresses responses while they are written.
//!
//! Neither blocks the shard's other connections for more than about a millisecond, and both stay within the memory
//! budget: a few bytes that expand to a gigabyte are rejected as soon as they pass the limit.

mod pack;
mod unpack;

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};

pub use self::pack::pack;
pub(crate) use self::unpack::collect;
use super::headers::OptionalHeaders as _;
use crate::errors::Rejection;

/// A content encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// `gzip`, also written `x-gzip`.
    Gzip,
    /// `deflate`, in the zlib format. Raw deflate, which some clients send, is accepted too.
    Deflate,
}

impl Encoding {
    fn named(name: &str) -> Option<Self> {
        match name {
            _ if name.eq_ignore_ascii_case("gzip") || name.eq_ignore_ascii_case("x-gzip") => Some(Self::Gzip),
            _ if name.eq_ignore_ascii_case("deflate") => Some(Self::Deflate),
            _ => None,
        }
    }

    fn value(self) -> HeaderValue {
        HeaderValue::from_static(match self {
            Self::Gzip => "gzip",
            Self::Deflate => "deflate",
        })
    }
}

/// Returns the encoding of a request's body; `None` if it is not compressed.
///
/// # Errors
/// 415 if the encoding is not supported, or there are several.
pub fn of_request(headers: &HeaderMap) -> Result<Option<Encoding>, Rejection> {
    if !headers.has(&header::CONTENT_ENCODING) {
        return Ok(None);
    }
    let unknown =
        |text: String| Rejection::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "UNSUPPORTED_MEDIA_TYPE", text);
    let mut compressed = None;
    for line in headers.get_all(header::CONTENT_ENCODING) {
        let names = line.to_str().map_err(|_| unknown("Content-Encoding is not valid text".to_owned()))?;
        for name in names.split(',').map(str::trim) {
            if name.is_empty() || name.eq_ignore_ascii_case("identity") {
                continue;
            }
            let encoding = Encoding::named(name).ok_or_else(|| {
                let name: String = name.chars().take(32).collect();
                unknown(format!(
                    "the body is compressed as {name:?}: send it as gzip or deflate, or without \
                     Content-Encoding"
                ))
            })?;
            if compressed.replace(encoding).is_some() {
                return Err(unknown(
                    "the body is compressed more than once: compress it once, or not at all".to_owned(),
                ));
            }
        }
    }
    Ok(compressed)
}

/// The encodings that a client accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Accepts {
    /// The client's preferred encoding among the supported ones; `None` for no compression.
    best: Option<Encoding>,
    /// Whether the client rejects an uncompressed body.
    rejects_identity: bool,
}

impl Accepts {
    /// Whether the client prefers gzip, for serving a precompressed body.
    pub fn takes_gzip(self) -> bool {
        self.best == Some(Encoding::Gzip)
    }
}

/// Parses `Accept-Encoding`: a list of names, each with a weight `q`.
pub fn accepted(headers: &HeaderMap) -> Accepts {
    if !headers.has(&header::ACCEPT_ENCODING) {
        return Accepts::default();
    }
    let mut gzip = None;
    let mut deflate = None;
    let mut identity = None;
    let mut others = None;
    for line in headers.get_all(header::ACCEPT_ENCODING) {
        for entry in line.to_str().unwrap_or_default().split(',') {
            let mut parts = entry.split(';').map(str::trim);
            let name = parts.next().unwrap_or_default();
            let weight = parts.find_map(|part| part.strip_prefix("q=").or_else(|| part.strip_prefix("Q=")));
            // An invalid weight disables its entry.
            let weight = weight.map_or(1_000, |text| thousandths(text).unwrap_or(0));
            match Encoding::named(name) {
                Some(Encoding::Gzip) => gzip = Some(weight),
                Some(Encoding::Deflate) => deflate = Some(weight),
                None if name.eq_ignore_ascii_case("identity") => identity = Some(weight),
                None if name == "*" => others = Some(weight),
                None => {}
            }
        }
    }
    let weight = |own: Option<u16>| own.or(others).unwrap_or(0);
    let gzip = weight(gzip);
    let deflate = weight(deflate);
    let best = if gzip < deflate { Encoding::Deflate } else { Encoding::Gzip };
    let compressed = gzip.max(deflate);
    // If `identity` is not listed, it is acceptable, but ranks below every listed encoding.
    let rejects_identity = identity.or(others) == Some(0);
    let prefers_compression = compressed > 0 && identity.unwrap_or(0) <= compressed;
    Accepts { best: prefers_compression.then_some(best), rejects_identity }
}

/// Parses a weight from `0` to `1` with up to three decimal places, in thousandths.
pub(crate) fn thousandths(text: &str) -> Option<u16> {
    let (whole, places) = text.split_once('.').unwrap_or((text, ""));
    let whole: u16 = match whole {
        "0" => 0,
        "1" => 1_000,
        _ => return None,
    };
    if places.len() > 3 || !places.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let digits = places.bytes().chain(std::iter::repeat(b'0')).take(3);
    let places = digits.fold(0, |number, digit| number * 10 + u16::from(digit - b'0'));
    Some(whole + places).filter(|sum| *sum <= 1_000)
}

const VARY: (HeaderName, HeaderValue) = (header::VARY, HeaderValue::from_static("accept-encoding"));

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(name: &HeaderName, lines: &[&str]) -> HeaderMap {
        lines.iter().map(|line| (name.clone(), HeaderValue::from_str(line).unwrap())).collect()
    }

    #[test]
    fn a_body_is_packed_once_or_not_at_all() {
        let of = |lines: &[&str]| {
            of_request(&headers(&header::CONTENT_ENCODING, lines)).map_err(|error| error.status)
        };
        for none in [&[][..], &[""], &["identity"], &["Identity, "]] {
            assert_eq!(of(none).ok(), Some(None), "{none:?}");
        }
        assert_eq!(of(&["GZIP"]).ok(), Some(Some(Encoding::Gzip)));
        assert_eq!(of(&["identity, x-gzip"]).ok(), Some(Some(Encoding::Gzip)));
        assert_eq!(of(&["deflate"]).ok(), Some(Some(Encoding::Deflate)));
        for wrong in [&["br"][..], &["gzip, gzip"], &["gzip", "deflate"], &["gzip;q=1"], &["zstd"]] {
            assert_eq!(of(wrong).err(), Some(StatusCode::UNSUPPORTED_MEDIA_TYPE), "{wrong:?}");
        }
    }

    #[test]
    fn a_client_gets_what_it_likes_best() {
        use Encoding::{Deflate, Gzip};
        for (lines, best, rejects_identity) in [
            (&[][..], None, false),
            (&["gzip"][..], Some(Gzip), false),
            (&["gzip, deflate, br"], Some(Gzip), false),
            (&["gzip;q=0.5, deflate;q=0.8"], Some(Deflate), false),
            (&["gzip ; q=0.5", "deflate; Q=0.8"], Some(Deflate), false),
            (&["gzip;q=0, deflate"], Some(Deflate), false),
            (&["gzip;q=0"], None, false),
            (&["*"], Some(Gzip), false),
            (&["gzip;q=0, *"], Some(Deflate), false),
            (&["identity, gzip;q=0.5"], None, false),
            (&["identity;q=0.5, gzip;q=0.5"], Some(Gzip), false),
            (&["identity;q=0, gzip;q=0.001"], Some(Gzip), true),
            (&["identity;q=0"], None, true),
            (&["*;q=0"], None, true),
            (&["*;q=0, identity"], None, false),
            (&["br, zstd"], None, false),
            (&["gzip;q=2"], None, false),
            (&["gzip;q=1.001"], None, false),
            (&["gzip;q=0.0001"], None, false),
            (&["gzip;q="], None, false),
            (&["gzip;q=+1"], None, false),
            (&[",;,=,q=1"], None, false),
        ] {
            let accepts = accepted(&headers(&header::ACCEPT_ENCODING, lines));
            assert_eq!(accepts, Accepts { best, rejects_identity }, "{lines:?}");
        }
    }
}
