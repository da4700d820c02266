//! Reads the query of a URL.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

/// The names and values of a query, decoded.
pub fn query_pairs(query: &str) -> impl Iterator<Item = (Cow<'_, str>, Cow<'_, str>)> {
    form_urlencoded::parse(query.as_bytes())
}

/// Percent-decodes a path segment. An invalid one is returned unchanged, and matches no model.
pub(crate) fn decoded(segment: &str) -> Cow<'_, str> {
    percent_decode_str(segment).decode_utf8().unwrap_or(Cow::Borrowed(segment))
}
