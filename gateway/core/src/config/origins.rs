//! Origins, and the entries of `gateway.allowed_origins` that match them. Pure.

use std::net::Ipv6Addr;

/// The maximum length of an entry: a host name of 253 bytes, with a scheme and a port.
const ENTRY_BYTES_MAX: usize = 300;

/// The components of `[scheme://]host[:port]`, from an `Origin` header or a setting.
struct Parts<'a> {
    scheme: Option<&'a str>,
    /// Without brackets, and without a dot at its end. Empty in `file://`.
    host: &'a str,
    port: Option<&'a str>,
}

impl<'a> Parts<'a> {
    fn split(text: &'a str) -> Self {
        let (scheme, rest) =
            text.split_once("://").map_or((None, text), |(scheme, rest)| (Some(scheme), rest));
        // A URL copied from a browser's address bar ends with a slash.
        let rest = rest.trim_suffix('/');
        let (host, port) = match rest.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') && rest.parse::<Ipv6Addr>().is_err() => {
                (host, Some(port))
            }
            _ => (rest, None),
        };
        let host = host.trim_start_matches('[').trim_end_matches(']');
        Self { scheme, host: host.trim_suffix('.'), port }
    }

    /// Returns the port, or else the scheme's default, which browsers omit.
    fn port_or_default(&self) -> Option<&str> {
        let is = |name: &str| self.scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(name));
        self.port.or_else(|| is("http").then_some("80")).or_else(|| is("https").then_some("443"))
    }

    fn matches(&self, origin: &Self) -> bool {
        let is_scheme = |own: &str| origin.scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(own));
        let is_host = match self.host.strip_prefix('*') {
            Some(domain) => origin.host.to_ascii_lowercase().ends_with(&domain.to_ascii_lowercase()),
            None => self.host.eq_ignore_ascii_case(origin.host),
        };
        let is_any_port = match self.port {
            Some(port) => port == "*",
            None => self.scheme.is_none() || self.host == "*",
        };
        self.scheme.is_none_or(is_scheme)
            && is_host
            && (is_any_port || self.port_or_default() == origin.port_or_default())
    }
}

/// Returns whether `entry` is valid in `gateway.allowed_origins`.
#[must_use]
pub fn is_origin_pattern(entry: &str) -> bool {
    let Parts { scheme, host, port } = Parts::split(entry);
    let consists_of = |text: &str, others: &str| {
        !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
    };
    let is_pattern = scheme.is_none_or(|scheme| consists_of(scheme, "+-."))
        && (host == "*" || consists_of(host.trim_prefix("*."), ".-_:"))
        && port.is_none_or(|port| port == "*" || port.parse::<u16>().is_ok());
    // Stored settings may have any of these characters, and a gateway must still start with them.
    entry.len() <= ENTRY_BYTES_MAX && (is_pattern || consists_of(entry, ".-:[]"))
}

/// Whether one of `entries` matches the value of an `Origin` header.
pub fn is_listed(origin: &str, entries: &[String]) -> bool {
    let origin = Parts::split(origin);
    // Any page can become `null` in a sandboxed frame, so only an entry for all pages matches that.
    let matches =
        |entry: &String| entry == "*" || origin.scheme.is_some() && Parts::split(entry).matches(&origin);
    entries.iter().any(matches)
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn an_entry_matches_its_origins_and_no_others() {
        let cases: &[(&str, &[&str], &[&str])] = &[
            (
                "panel.lan",
                &["http://panel.lan", "https://PANEL.lan.:8443"],
                &["http://a.panel.lan", "panel.lan"],
            ),
            ("panel.lan:3000", &["http://panel.lan:3000"], &["http://panel.lan"]),
            ("https://panel.lan/", &["https://panel.lan"], &["http://panel.lan", "https://panel.lan:8443"]),
            ("https://panel.lan:443", &["https://panel.lan"], &["https://panel.lan.evil.example"]),
            (
                "http://localhost:*",
                &["http://localhost:5173", "http://localhost"],
                &["https://localhost:5173"],
            ),
            (
                "https://*.plant.lan",
                &["https://a.b.plant.lan"],
                &["https://plant.lan", "https://evilplant.lan"],
            ),
            ("vscode-webview://*", &["vscode-webview://1qdb4g0h"], &["https://1qdb4g0h", "null"]),
            ("app://obsidian.md", &["app://obsidian.md"], &["https://obsidian.md"]),
            ("file://*", &["file://"], &["null"]),
            ("fd00::1", &["http://[fd00::1]:3000", "http://[fd00::1]"], &["http://[fd00::2]"]),
            ("[fd00::1]:3000", &["http://[fd00::1]:3000"], &["http://[fd00::1]"]),
            ("null", &[], &["null"]),
            ("*", &["https://anywhere.example", "null"], &[]),
        ];
        for (entry, matching, others) in cases {
            assert!(is_origin_pattern(entry), "{entry}");
            let entries = [(*entry).to_owned()];
            assert!(matching.iter().all(|origin| is_listed(origin, &entries)), "{entry}");
            assert!(!others.iter().any(|origin| is_listed(origin, &entries)), "{entry}");
        }
    }

    #[test]
    fn entries_that_would_match_nothing_or_too_much_are_rejected() {
        for entry in
            ["", "http://", "://panel", "https://panel/app", "*plant.lan", "a.*.lan", "http://panel:x", "a b"]
        {
            assert!(!is_origin_pattern(entry), "{entry}");
        }
    }

    #[test]
    fn no_origin_of_another_host_matches() {
        let pieces = ["http", "://", "panel.lan", "evil", ".", ":", "[", "]", "/", "*", "@", "80", "é"];
        let entries = ["panel.lan".to_owned(), "http://panel.lan:80".to_owned()];
        let mut random = StdRng::seed_from_u64(lineside_testing::seed());
        for _ in 0..20_000 {
            let rest: String = (0..random.random_range(0..6))
                .map(|_| pieces[random.random_range(0..pieces.len())])
                .collect();
            let origin = format!("http://{rest}");
            let host = origin.parse::<http::Uri>().ok().and_then(|uri| uri.host().map(str::to_owned));
            let is_other = host.is_some_and(|host| host.contains("evil") && !rest.contains('@'));
            assert!(!(is_other && is_listed(&origin, &entries)), "{origin}");
        }
    }
}
