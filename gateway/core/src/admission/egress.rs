//! Whether a request may leave the cluster. A caller can forbid it, and never allow it.

pub mod mark;

use http::{HeaderMap, HeaderName, HeaderValue};
use lineside_gateway_upstream::HOPS;
use lineside_wire::{Fault, Parameter, Parameters};

use crate::errors::invalid;

const LOCAL_ONLY: HeaderName = HeaderName::from_static("x-lineside-local-only");

/// Maximum number of gateways that forward one request: a line, its site and a server room. This ends routing loops.
const HOPS_MAX: u8 = 3;

/// A request's restrictions on leaving the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Egress {
    pub is_local_only: bool,
    /// The number of gateways that have forwarded the request.
    pub hops: u8,
}

impl Egress {
    /// Reads the restrictions from the headers. A malformed value forbids leaving.
    pub fn of(headers: &HeaderMap) -> Self {
        if !headers.keys().any(|name| name == HOPS || is_mark(name)) {
            return Self::default();
        }
        let hops =
            |value: &HeaderValue| value.to_str().ok().and_then(|hops| hops.parse().ok()).unwrap_or(HOPS_MAX);
        Self {
            is_local_only: headers
                .iter()
                .any(|(name, value)| is_mark(name) && mark::forbids(value.as_bytes())),
            hops: headers.get_all(HOPS).iter().map(hops).max().unwrap_or_default(),
        }
    }

    /// Encodes the restrictions as headers, the inverse of [`Self::of`].
    fn headers(self) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
        let local_only = self.is_local_only.then_some((LOCAL_ONLY, HeaderValue::from_static("1")));
        local_only.into_iter().chain((self.hops > 0).then(|| (HOPS, u16::from(self.hops).into())))
    }

    /// Returns [`Self::headers`] in the form that a job stores.
    pub fn stored(self) -> impl Iterator<Item = (String, String)> {
        self.headers().filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.to_owned())))
    }

    /// Whether a job's header is one of [`Self::stored`].
    pub fn is_header(name: &str) -> bool {
        LOCAL_ONLY == name || HOPS == name
    }

    /// Adds the local-only restriction if `is_local_only`.
    #[must_use]
    pub const fn forbid(self, is_local_only: bool) -> Self {
        Self { is_local_only: self.is_local_only || is_local_only, ..self }
    }

    /// Takes `local_only` out of a request's parameters.
    pub(crate) fn take(self, parameters: &mut Parameters) -> Result<Self, Fault> {
        let mut egress = self;
        while let Some(name) = parameters.keys().find(|name| mark::is_name(name.as_bytes())).cloned() {
            let Some(Parameter::Bool(is_local_only)) = parameters.remove(&name) else {
                return Err(invalid("the parameter local_only must be true or false"));
            };
            egress = egress.forbid(is_local_only);
        }
        Ok(egress)
    }

    /// Returns why the request must stay in the cluster.
    pub(crate) const fn prohibition(self) -> Option<&'static str> {
        if self.is_local_only {
            Some("the request or its API key is local-only")
        } else if self.hops >= HOPS_MAX {
            Some(
                "the request has been forwarded 3 times (X-Lineside-Hops): check the sites' routes for a loop",
            )
        } else {
            None
        }
    }
}

/// Whether this is [`LOCAL_ONLY`], also without its prefixes, as callers write gRPC's metadata.
fn is_mark(name: &HeaderName) -> bool {
    let name = name.as_str();
    name.ends_with("only")
        && mark::is_name(name.trim_start_matches("x-").trim_start_matches("lineside-").as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(rows: &[(HeaderName, &'static str)]) -> Egress {
        Egress::of(
            &rows.iter().map(|(name, value)| (name.clone(), HeaderValue::from_static(value))).collect(),
        )
    }

    #[test]
    fn only_a_clear_no_lets_a_request_leave() {
        assert_eq!(of(&[]).prohibition(), None);
        assert_eq!(of(&[(LOCAL_ONLY, "0"), (HOPS, "2")]).prohibition(), None);
        for value in ["1", "true", "yes", ""] {
            assert!(of(&[(LOCAL_ONLY, "0"), (LOCAL_ONLY, value)]).is_local_only, "{value}");
        }
        for value in ["3", "256", "-1", "many"] {
            assert!(of(&[(HOPS, "0"), (HOPS, value)]).prohibition().is_some(), "{value}");
        }
    }

    #[test]
    fn a_parameter_cannot_allow_what_a_header_forbids() {
        let forbidden = Egress { is_local_only: true, hops: 2 };
        let mut parameters = Parameters::from([("local_only".to_owned(), Parameter::Bool(false))]);
        assert_eq!(forbidden.take(&mut parameters), Ok(forbidden));
        assert_eq!(Egress::of(&forbidden.headers().collect()), forbidden);
    }
}
