//! Converts metrics to the Prometheus text format 0.0.4, for programs that read no other: promtool, Telegraf. Pure.

use std::{borrow::Cow, collections::BTreeSet};

use http::{HeaderMap, header};

use crate::transport::compression::thousandths;

/// The media type of the Prometheus text format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Whether a client prefers the Prometheus text format to OpenMetrics, which is the default.
pub fn wants_plain(headers: &HeaderMap) -> bool {
    let mut plain = 0;
    let mut open = 0;
    for line in headers.get_all(header::ACCEPT) {
        for range in line.to_str().unwrap_or_default().split(',') {
            let mut parts = range.split(';').map(str::trim);
            let media = parts.next().unwrap_or_default().to_ascii_lowercase();
            let weight = parts.find_map(|part| part.strip_prefix("q="));
            let weight = weight.map_or(1_000, |text| thousandths(text).unwrap_or(0));
            match media.as_str() {
                "text/plain" | "text/*" => plain = plain.max(weight),
                "application/openmetrics-text" => open = open.max(weight),
                _ => {}
            }
        }
    }
    open < plain
}

/// Converts OpenMetrics to the Prometheus text format, in which a counter has the name of its samples, and there are no
/// `UNIT` or `EOF` lines.
pub fn plain(text: &str) -> String {
    let of = |line: &'_ str, kind: &str| line.strip_circumfix("# TYPE ", kind).map(str::to_owned);
    let counters: BTreeSet<_> = text.lines().filter_map(|line| of(line, " counter")).collect();
    let mut out = String::with_capacity(text.len());
    for line in text.lines() {
        let mut words = line.splitn(4, ' ');
        let line = match (words.next(), words.next(), words.next(), words.next()) {
            (Some("#"), Some("UNIT" | "EOF"), ..) => continue,
            (Some("#"), Some(what), Some(name), Some(rest)) if counters.contains(name) => {
                Cow::Owned(format!("# {what} {name}_total {rest}"))
            }
            _ => Cow::Borrowed(line),
        };
        out.push_str(&line);
        out.push('\n');
    }
    out
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn only_who_likes_the_older_form_better_gets_it() {
        for (accept, plain) in [
            ("", false),
            ("*/*", false),
            ("text/html, */*;q=0.8", false),
            ("text/plain", true),
            ("text/plain;version=0.0.4;q=1,*/*;q=0.1", true),
            ("application/openmetrics-text", false),
            // Prometheus itself.
            (
                "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.3,*/*;q=0.2",
                false,
            ),
            ("application/openmetrics-text; q=0.3, text/plain; q=0.5", true),
        ] {
            let headers = HeaderMap::from_iter([(header::ACCEPT, HeaderValue::from_static(accept))]);
            assert_eq!(wants_plain(&headers), plain, "{accept}");
        }
        assert!(!wants_plain(&HeaderMap::new()));
    }

    #[test]
    fn counters_are_called_as_their_samples_are() {
        let open = "# HELP calls Calls that came.\n# TYPE calls counter\n# UNIT calls seconds\ncalls_total{a=\"b c\"} 7\n\
                    # HELP open Connections.\n# TYPE open gauge\nopen 1\n# EOF\n";
        let expected = "# HELP calls_total Calls that came.\n# TYPE calls_total counter\ncalls_total{a=\"b c\"} 7\n\
                        # HELP open Connections.\n# TYPE open gauge\nopen 1\n";
        assert_eq!(plain(open), expected);
    }
}
