//! The settings of `[[upstreams]]`.

use std::path::Path;

use lineside_gateway::upstream::config::{BudgetConfig, Protocol, UpstreamConfig};
use lineside_http::Url;

use super::{
    error::Mistake,
    keys::{TIMEOUT_RANGE, is_name},
    setting::{OrNone, SizeOrNone},
    tables::{Problem, Table, TableKey, path, table_keys},
};
use crate::settings::Settings;

/// The maximum number of URLs of one upstream. Each request compares all of them.
const URLS_MAX: usize = 16;

/// The longest URL, in bytes. A host name has at most 253, which leaves as much for a path.
const URL_BYTES_MAX: usize = 512;

/// The maximum number of requests in flight to one upstream. Each may take a connection, and a host has no more ports.
const CONCURRENCY_MAX: u32 = 65_535;

/// The maximum number of gateways that divide a budget. A gateway whose share is spent may ask each of them.
const HOLDERS_MAX: usize = 64;

/// `edge` is the cluster itself in responses and metrics, and `none` is the same in a target.
const RESERVED_NAMES: [&str; 2] = ["edge", "none"];

impl Table for UpstreamConfig {
    const SECTION: &'static str = "upstreams";
    const ABOUT: &'static str = "One section for each server outside the cluster. By default there is none.";
    // Each upstream has its own connections, circuit breaker and metrics.
    const COUNT_MAX: usize = 64;
    const ALLOWED: &'static str = "a table for each, at most 64, that begins with [[upstreams]]";
    const REQUIRED: &'static [&'static str] = &["name", "urls", "protocol"];
    const KEYS: &'static [TableKey<Self>] = table_keys! {
        name: "a name of 1 to 48 letters, digits, '-', '_' or '.' that does not begin with '.', except \"edge\" and \"none\"",
            if |name| is_upstream_name(name);
        "Name in routes, responses and metrics. Keep it stable, because the day's budget is counted by it."
        urls: "1 to 16 http:// or https:// URLs without a login, query or fragment",
            if |urls| (1..=URLS_MAX).contains(&urls.len()) && urls.iter().all(|url| is_base_url(url));
        "Base URLs of equal servers. A request goes to the one with the fewest in flight. For \"openai\", a
        URL without a path gets `/v1`."
        protocol: "\"lineside\", \"oip\" or \"openai\"";
        "\"lineside\" is another cluster, \"oip\" the Open Inference Protocol (Triton, KServe, OVMS), and
        \"openai\" the OpenAI API (llama.cpp, Ollama, vLLM)."
        key_file: "the path of a file (not the key itself), or \"none\"" as OrNone,
            if |file| !file.as_deref().is_some_and(looks_like_a_key);
        "File with the bearer token. A relative path is in `secrets/` of the data directory."
        ca_file: "the path of a file, or \"auto\"";
        "CA file (PEM) for HTTPS, located like `key_file`. \"auto\" uses the system's CAs."
        proxy: "the URL of a proxy without a login, for example \"http://proxy.lan:3128\", or \"none\"" as OrNone,
            if |url| url.as_deref().is_none_or(is_base_url);
        "HTTP proxy. `HTTP_PROXY` and `HTTPS_PROXY` are ignored."
        concurrency_max: "a whole number from 1 to 65535", if |count| (1..=CONCURRENCY_MAX).contains(count);
        "Requests in flight from one gateway."
        timeout: "a duration from 1ms to 1h, for example \"5s\", or \"auto\"",
            if |time| time.is_none_or(|time| TIMEOUT_RANGE.contains(&time));
        "Longest wait for a response, or for the next token. \"auto\" is the request's deadline, which
        leaves no time for a later target."
        requests_per_day(budget.requests_per_day): "a whole number from 1, or \"none\"" as OrNone,
            if |count| *count != Some(0);
        "Requests that the whole cluster may send per day (UTC)."
        bytes_per_day(budget.bytes_per_day): "a size from 1B, for example \"2GiB\", or \"none\"" as SizeOrNone,
            if |bytes| *bytes != Some(0);
        "The same for the bytes of request bodies."
        tokens_per_day(budget.tokens_per_day): "a whole number from 1, or \"none\"" as OrNone,
            if |count| *count != Some(0);
        "The same for the tokens of prompts and completions."
        budget_holders(budget.budget_holders): "a list of at most 64 different names or ids of gateways",
            if |names| are_holders(names);
        "The gateways among which each day's budget is divided at first. If empty, the member that created
        the cluster holds all of it."
    };

    fn blank() -> Self {
        Self::default()
    }

    fn id(&self) -> String {
        self.name.clone()
    }

    fn problem(&self, others: &[Self]) -> Option<Problem> {
        let Self { name, budget, .. } = self;
        let BudgetConfig { requests_per_day, bytes_per_day, tokens_per_day, budget_holders } = budget;
        let has_budget = requests_per_day.or(*bytes_per_day).or(*tokens_per_day).is_some();
        let uses_tls = self.urls.iter().chain(&self.proxy).any(|url| url.starts_with("https://"));
        Some(if others.iter().any(|other| other.name == *name) {
            (
                format!("two have the name {name}"),
                "give each a name of its own, or list equal servers in urls",
            )
        } else if self.protocol == Protocol::Oip && tokens_per_day.is_some() {
            let why = format!("{name} has tokens_per_day, and the protocol \"oip\" has no tokens");
            (why, "use requests_per_day or bytes_per_day")
        } else if !budget_holders.is_empty() && !has_budget {
            let remedy = "set requests_per_day, bytes_per_day or tokens_per_day, or remove budget_holders";
            (format!("{name} has budget_holders and no budget"), remedy)
        } else if self.ca_file.is_some() && !uses_tls {
            (format!("{name} has a ca_file and no https:// URL"), "use https://, or remove ca_file")
        } else {
            return None;
        })
    }
}

impl Settings {
    /// Lists the files of upstreams that this machine lacks, except those of the `known` upstreams.
    ///
    /// Missing files do not keep a member from starting, because local models must work without any upstream.
    pub fn missing_upstream_files(&self, known: &[UpstreamConfig]) -> Vec<Mistake> {
        let mut mistakes = Vec::new();
        for upstream in self.config.gateway.routing.upstreams.iter().filter(|new| !known.contains(new)) {
            let files =
                [("upstreams.key_file", &upstream.key_file), ("upstreams.ca_file", &upstream.ca_file)];
            mistakes.extend(files.into_iter().filter_map(|(key, file)| {
                let file = file.as_ref().filter(|file| !file.is_file())?;
                Some(Mistake::Conflict {
                    place: self.origin(&path(upstream)).clone(),
                    key: key.to_owned(),
                    why: format!("the upstream {} needs the file {}", upstream.name, file.display()),
                    remedy: "copy the file to each gateway",
                })
            }));
        }
        mistakes
    }
}

fn is_upstream_name(name: &str) -> bool {
    is_name(name)
        && !name.starts_with('.')
        && !RESERVED_NAMES.iter().any(|word| word.eq_ignore_ascii_case(name))
}

/// Whether `url` is an HTTP URL to which a path can be appended, and which is safe to display.
fn is_base_url(url: &str) -> bool {
    let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
    // The parser would silently repair a third slash, a backslash or a tab.
    let is_plain = url.bytes().all(|byte| byte.is_ascii_graphic() && !b"@?#\\,".contains(&byte));
    rest.is_some_and(|rest| !rest.starts_with('/'))
        && is_plain
        && url.len() <= URL_BYTES_MAX
        && Url::parse(url).is_ok_and(|url| url.port() != Some(0))
}

/// Whether a Lineside or OpenAI key was pasted instead of its file's name, where messages would quote it.
fn looks_like_a_key(file: &Path) -> bool {
    let name = file.to_string_lossy();
    (name.starts_with("lsk_") || name.starts_with("sk-")) && !name.contains(['.', '/'])
}

fn are_holders(names: &[String]) -> bool {
    let is_first = |(index, name): (usize, &String)| is_name(name) && !names[..index].contains(name);
    names.len() <= HOLDERS_MAX && names.iter().enumerate().all(is_first)
}
