//! Protects against cross-site requests from web pages. Pure, except for one warning.
//!
//! Any page can make a browser on the line's network send requests to this gateway: forms, plain text bodies and
//! WebSockets need no preflight. The browser reports the page's origin in headers that a page cannot forge. Other
//! clients send none of these, and are not checked. Two kinds of pages are rejected:
//!
//! * A page from another host or port.
//! * A page whose owner has pointed its host name at the gateway (DNS rebinding), so that `Origin` and `Host` agree.
//!
//! Names that only the local network resolves cannot be rebound, and with HTTPS a certificate proves the name.

pub(crate) mod cors;

use http::{HeaderName, header, request::Parts};
use lineside_gateway_core::{
    config::origins::{is_listed, is_origin_pattern},
    telemetry::throttle::LogThrottle,
    transport::{headers::OptionalHeaders as _, host::Host},
};
use lineside_wire::{Fault, FaultCode};

/// The header in which browsers report whether a request is cross-site. It is sent over HTTPS and to `localhost`.
const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Checks the origin of a request. Origins that match `allowed` always pass.
///
/// # Errors
/// The origin is blocked.
pub(crate) fn check(head: &Parts, allowed: &[String]) -> Result<(), BlockCause> {
    let is_other_site = matches!(
        head.headers.first(&FETCH_SITE).map(|site| site.as_bytes()),
        Some(b"cross-site" | b"same-site")
    );
    let Some(origin) = head.headers.first(&header::ORIGIN) else {
        return if is_other_site { Err(BlockCause::OtherOrigin) } else { Ok(()) };
    };
    let origin = origin.to_str().unwrap_or_default();
    if is_listed(origin, allowed) {
        return Ok(());
    }
    let Some((scheme, page)) =
        origin.split_once("://").and_then(|(scheme, rest)| Some((scheme, Host::parse(rest)?)))
    else {
        return Err(BlockCause::UnknownOrigin);
    };
    let is_https = scheme == "https";
    let is_own = Host::of(&head.headers).is_some_and(|own| own.is(&page, if is_https { 443 } else { 80 }));
    // Without a port in either header, only the browser can tell port 80 from port 443.
    if !is_own || is_other_site {
        return Err(BlockCause::OtherOrigin);
    }
    if is_https || page.is_local() { Ok(()) } else { Err(BlockCause::Rebinding) }
}

/// Why a page may not send a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BlockCause {
    UnknownOrigin,
    OtherOrigin,
    Rebinding,
}

impl BlockCause {
    /// Returns the 403, and logs it: a browser hides the response to a WebSocket request.
    #[cold]
    pub(crate) fn report(self, head: &Parts, now_ms: u64) -> Fault {
        static LOGGED: [LogThrottle; 3] = [const { LogThrottle::unused() }; 3];
        let message = self.message(head);
        if LOGGED[self as usize].allows(now_ms) {
            tracing::warn!(reason = message.as_str(), "a web page was blocked");
        }
        Fault::new(FaultCode::PermissionDenied, message)
    }

    /// Returns the error message. The web UI recognises the cause by the words `allowed_origins` and `DNS rebinding`.
    fn message(self, head: &Parts) -> String {
        let (page, otherwise) = match self {
            Self::UnknownOrigin => ("a page of unknown origin", ""),
            Self::OtherOrigin => (
                "a page of another host or port",
                ". If it is this gateway's web UI, a proxy has changed the Host header. For nginx, add: \
                 proxy_set_header Host $http_host;",
            ),
            Self::Rebinding => ("a page whose host name could be used for DNS rebinding", ". Or use HTTPS"),
        };
        // The header is untrusted, so it is quoted only if it is a valid entry for a single origin.
        let origin = head.headers.first(&header::ORIGIN).and_then(|origin| origin.to_str().ok());
        let entry =
            origin.filter(|text| text.contains("://") && !text.contains('*') && is_origin_pattern(text));
        let line = entry.map(|entry| format!(" = ['{entry}']")).unwrap_or_default();
        format!(
            "{page} may not send this request: if you trust it, list its Origin in gateway.allowed_origins{line}{otherwise}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejection(headers: &[(&'static str, &str)], allowed: &[&str]) -> Option<String> {
        let mut request = http::Request::builder().method("POST").uri("/rpc");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let head = request.body(()).expect("a request").into_parts().0;
        let allowed: Vec<_> = allowed.iter().map(|host| (*host).to_owned()).collect();
        check(&head, &allowed).err().map(|cause| cause.message(&head))
    }

    fn from(origin: &str, host: &str) -> Option<String> {
        rejection(&[("origin", origin), ("host", host)], &[])
    }

    #[test]
    fn programs_are_not_asked() {
        assert_eq!(
            rejection(&[("host", "press.example.com:8080"), ("content-type", "text/plain")], &[]),
            None
        );
        for site in ["same-origin", "none"] {
            assert_eq!(
                rejection(&[("host", "press.example.com"), ("sec-fetch-site", site)], &[]),
                None,
                "{site}"
            );
        }
    }

    #[test]
    fn a_page_of_the_gateway_itself_may_and_no_other() {
        for (origin, host) in [
            ("http://press:8080", "press:8080"),
            ("https://PRESS", "press"),
            ("https://press", "press:443"),
            ("http://press.local.:8080", "press.local:8080"),
            ("http://localhost:8080", "localhost:8080"),
            ("http://192.168.1.20:8080", "192.168.1.20:8080"),
            ("http://[fd00::1]:80", "[fd00::1]"),
        ] {
            assert_eq!(from(origin, host), None, "{origin}");
        }
        for origin in [
            "http://evil.example:8080",
            "http://press.evil.example",
            "http://localhost:8080",
            "http://press:3000",
            "http://press",
        ] {
            let message = from(origin, "press:8080").unwrap_or_default();
            assert!(message.starts_with("a page of another host"), "{origin}: {message}");
        }
        for origin in ["null", "", "press:8080", "http://", "http://[", "file://"] {
            let message = from(origin, "press:8080").unwrap_or_default();
            assert!(message.starts_with("a page of unknown origin"), "{origin}: {message}");
        }
        for headers in [
            &[("host", "press"), ("sec-fetch-site", "cross-site")][..],
            &[("host", "press"), ("sec-fetch-site", "same-site")],
            &[("host", "press"), ("origin", "http://press"), ("sec-fetch-site", "cross-site")],
        ] {
            let message = rejection(headers, &[]).unwrap_or_default();
            assert!(message.starts_with("a page of another host"), "{message}");
        }
    }

    #[test]
    fn a_rejection_has_the_line_to_add_unless_the_origin_is_no_single_entry() {
        let rebinding = from("http://press.example.com:8080", "press.example.com:8080").unwrap();
        assert!(
            rebinding.contains("gateway.allowed_origins = ['http://press.example.com:8080']"),
            "{rebinding}"
        );
        let proxied = from("https://press.example.com", "10.0.0.7:8080").unwrap();
        assert!(proxied.ends_with("proxy_set_header Host $http_host;"), "{proxied}");
        for origin in ["*", "https://*", "null", "http://a'] b", &format!("http://{}", "a".repeat(400))] {
            assert!(!from(origin, "press").unwrap().contains('['), "{origin}");
        }
    }

    #[test]
    fn a_name_that_anybody_could_make_lead_here_is_taken_with_https_or_when_it_is_allowed() {
        let message_of = |origin: &str, host: &str| from(origin, host).unwrap_or_default();
        for host in [
            "evil.example:8080",
            "localhost.evil.example:8080",
            "local.",
            "10.0.0.7.evil.example",
            "a.internal.example",
            "a.notinternal",
        ] {
            let message = message_of(&format!("http://{host}"), host);
            assert_eq!(message.starts_with("a page whose host name"), host != "local.", "{host}: {message}");
        }
        for host in
            ["press.plant.lan", "press.home.arpa", "a.localhost", "press.corp", "press.plant.internal"]
        {
            assert_eq!(from(&format!("http://{host}"), host), None, "{host}");
        }
        assert_eq!(from("https://press.example.com", "press.example.com"), None);
        let own = [("origin", "http://press.example.com:8080"), ("host", "press.example.com:8080")];
        assert!(rejection(&own, &[]).is_some() && rejection(&own, &["other", "Press.Example.com"]).is_none());
        let other = [("origin", "http://panel.example.com"), ("host", "press")];
        assert!(rejection(&other, &["panel.example.com"]).is_none());
        assert!(rejection(&other, &["example.com"]).is_some());
    }
}
