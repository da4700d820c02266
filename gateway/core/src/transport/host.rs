//! The host that a request names, which tells a page that uses DNS rebinding from a client of this gateway. Pure.
//!
//! The owner of a public name can point it at the gateway, and the browser then lets the owner's page read the
//! responses. Only `Host` shows that.

use std::net::{IpAddr, SocketAddr};

use http::{HeaderMap, HeaderValue, Request, Version, header, uri::Authority};
use lineside_certs::WebName;

use crate::config::origins;

/// A host and its port, as in `Host` or `Origin`.
#[derive(Debug, PartialEq, Eq)]
pub struct Host {
    /// In lower case, without a trailing dot or brackets.
    name: String,
    port: Option<u16>,
}

impl Host {
    /// Parses `name[:port]`.
    pub fn parse(authority: &str) -> Option<Self> {
        let authority = Authority::try_from(authority).ok()?;
        let name = authority.host().trim_start_matches('[').trim_end_matches(']');
        let name = name.trim_suffix('.');
        (!name.is_empty()).then(|| Self { name: name.to_ascii_lowercase(), port: authority.port_u16() })
    }

    /// Returns the host that a request is addressed to.
    pub fn of(headers: &HeaderMap) -> Option<Self> {
        Self::parse(headers.get(header::HOST)?.to_str().ok()?)
    }

    /// Whether both have the same name and port, where no port means `default_port`.
    pub fn is(&self, other: &Self, default_port: u16) -> bool {
        self.name == other.name && self.port.unwrap_or(default_port) == other.port.unwrap_or(default_port)
    }

    /// Whether the name cannot be rebound from outside the network: an IP address, a name without a dot, or a name in a
    /// domain that public DNS does not resolve.
    pub fn is_local(&self) -> bool {
        let name = &self.name;
        !name.contains('.')
            || name.parse::<IpAddr>().is_ok()
            || name.ends_with(".localhost")
            // Reserved for private use. It is not a `WebName`, because the CA must not sign member names for HTTPS.
            || name.ends_with(".internal")
            || name.parse::<WebName>().is_ok()
    }
}

/// Whether a request names no host, a local one, or one of `allowed_origins`.
pub(crate) fn is_known(headers: &HeaderMap, allowed_origins: &[String]) -> bool {
    headers.get_all(header::HOST).iter().all(|host| {
        let Ok(host) = host.to_str() else { return false };
        let is_listed = |scheme| origins::is_listed(&format!("{scheme}://{host}"), allowed_origins);
        host.is_empty()
            // The usual form, which this reads in a fifth of the instructions.
            || host.parse::<SocketAddr>().is_ok()
            || Host::parse(host).is_some_and(|host| host.is_local())
            || is_listed("http")
            || is_listed("https")
    })
}

/// Gives an HTTP/2 request without `Host` that of its `:authority`, so that there is one place to look.
pub fn set_from_uri<B>(request: &mut Request<B>) {
    if request.version() == Version::HTTP_2
        && let Some(Ok(host)) = request.uri().authority().map(|host| HeaderValue::from_str(host.as_str()))
    {
        request.headers_mut().entry(header::HOST).or_insert(host);
    }
}
