//! Reads the query of a URL.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

/// The names and values of a query, decoded.
pub fn query_pairs(query: &str) -> impl Iterator<Item = (Cow<'_, str>, Cow<'_, str>)> {
    let pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.map(|(name, value)| (form_decoded(name), form_decoded(value)))
}

/// Decodes a name or value of a query, in which `+` is a space.
pub fn form_decoded(text: &str) -> Cow<'_, str> {
    if text.contains('+') { decoded(&text.replace('+', " ")).into_owned().into() } else { decoded(text) }
}

/// Percent-decodes a path segment. An invalid one is returned unchanged, and matches no model.
pub(crate) fn decoded(segment: &str) -> Cow<'_, str> {
    if !segment.as_bytes().contains(&b'%') {
        return Cow::Borrowed(segment);
    }
    percent_decode_str(segment).decode_utf8().unwrap_or(Cow::Borrowed(segment))
}
