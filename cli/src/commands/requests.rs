//! `lineside requests`: the recent requests of all gateways, with their clients and attempts.

use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use lineside_client::{Client, Standing};
use lineside_wire::{
    Empty, MemberRow, display::printable, duration, gateway_method::REQUESTS_LIST, time::unix_ms, wall_clock,
};
use serde::{Deserialize, Serialize};

use super::connect::{ConnectArgs, label, members};
use crate::{
    exit::{Exit, Failure, Outcome},
    output::{self, FormatArgs, Table, ago, time_us, utc},
};

/// The minimum length to which a gateway truncates a long id: 256 bytes, less a part of a character.
const TRUNCATED_BYTES_MIN: usize = 253;

/// `lineside requests`.
#[derive(Debug, Args)]
#[command(after_help = "Exits with 1 if no gateway has the ID, and with 3 if a gateway does not respond.")]
pub(crate) struct RequestsArgs {
    #[command(flatten)]
    filter: Filter,
    /// One line for each request, instead of one for each group of like requests
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Args)]
struct Filter {
    /// Show the request with this id in full: its X-Request-Id, the id of its body or call, or its trace id
    id: Option<String>,
    /// Only requests of these kinds
    #[arg(long, value_delimiter = ',', value_parser = ["ok", "slow", "retried", "failed", "rejected"])]
    kind: Vec<String>,
    /// Only requests for this model
    #[arg(long, value_name = "NAME")]
    model: Option<String>,
    /// Only requests of the client with this name, id or address
    #[arg(long)]
    client: Option<String>,
    /// Only requests with an attempt on this node
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Only requests with this HTTP status
    #[arg(long)]
    status: Option<u16>,
    /// Only requests within this time, such as 15m
    #[arg(long, value_name = "TIME", value_parser = |text: &str| duration::parse(text).ok_or("expected a time such as 15m"))]
    since: Option<Duration>,
}

/// The result of `requests.list`.
#[derive(Deserialize)]
struct Lists {
    requests: Vec<Request>,
    errors: Vec<Request>,
}

/// A gateway's record of a request.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Request {
    gateway: String,
    id: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    other_ids: Vec<String>,
    at: u64,
    kind: String,
    kinds: Vec<String>,
    route: String,
    model: Option<String>,
    client: Caller,
    status: u16,
    code: Option<String>,
    limit: Option<String>,
    message: Option<String>,
    node_name: Option<String>,
    source: Option<String>,
    failed_attempts: Vec<Attempt>,
    total_us: u64,
    #[serde(flatten)]
    others: serde_json::Map<String, serde_json::Value>,
}

#[derive(Default, Serialize, Deserialize)]
struct Caller {
    name: Option<String>,
    id: Option<String>,
    address: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Attempt {
    node: String,
    node_name: String,
    outcome: String,
    duration_us: u64,
}

impl RequestsArgs {
    /// Lists the requests, or shows one.
    pub(crate) fn run(self) -> Outcome {
        let Self { mut filter, all, connect, format } = self;
        // `list` is not an id: every listing command accepts this word.
        filter.id.take_if(|id| id == "list");
        connect.run(async move |client| {
            let rows = members(client).await?.members;
            let is_gateway = |row: &&MemberRow| {
                row.state.parse().is_ok_and(Standing::is_present)
                    && row.member.as_ref().is_some_and(|member| member.gateway)
            };
            let lists = join_all(rows.iter().filter(is_gateway).map(|row| fetch(client, &rows, row))).await;
            let (is_complete, now_ms) = (lists.iter().all(Option::is_some), unix_ms(wall_clock()));
            let mut requests: Vec<_> =
                lists.into_iter().flatten().flatten().filter(|one| filter.matches(one, now_ms)).collect();
            requests.sort_by_key(|request| request.at);
            let text = match &filter.id {
                Some(id) if requests.is_empty() => return Err(not_found(id)),
                Some(_) => requests.iter().map(Request::details_text).collect::<Vec<_>>().join("\n"),
                None => table(&requests, all, now_ms).to_string(),
            };
            format.output.write(text, &requests)?;
            Ok(if is_complete { Exit::Ok } else { Exit::Degraded })
        })
    }
}

async fn fetch(client: &Client, rows: &[MemberRow], row: &MemberRow) -> Option<Vec<Request>> {
    let gateway = label(rows, row);
    let lists = client.ask_member(row.node, REQUESTS_LIST, &Empty {}).await;
    let Lists { requests, errors } = lists
        .inspect_err(|error| {
            output::note(format_args!("warning: the requests of {gateway} are missing: {error}"));
        })
        .ok()?;
    Some(
        requests
            .into_iter()
            .chain(errors)
            .map(|request| Request { gateway: gateway.clone(), ..request })
            .collect(),
    )
}

fn not_found(id: &str) -> Failure {
    Failure::new(
        Exit::Failure,
        format!("no gateway has the request {id:?}"),
        "each keeps 100 requests of each kind until it restarts, and only a sample of the ordinary ones",
        "to keep all, set gateway.access_log",
    )
}

impl Filter {
    fn matches(&self, request: &Request, now_ms: u64) -> bool {
        let has_node = |name| {
            request
                .node_name
                .iter()
                .chain(request.failed_attempts.iter().map(|one| &one.node_name))
                .any(|own| own == name)
        };
        self.id.as_ref().is_none_or(|id| request.has_id(id))
            && self.node.as_ref().is_none_or(has_node)
            && (self.kind.is_empty() || request.kinds.iter().any(|kind| self.kind.contains(kind)))
            && (self.model.is_none() || self.model == request.model)
            && self.client.as_deref().is_none_or(|client| request.client_names().contains(&client))
            && self.status.is_none_or(|status| status == request.status)
            && self.since.is_none_or(|since| request.age(now_ms) <= since)
    }
}

impl Request {
    const fn age(&self, now_ms: u64) -> Duration {
        Duration::from_millis(now_ms.saturating_sub(self.at))
    }

    fn has_id(&self, id: &str) -> bool {
        // The id of a call in a batch or a stream is its request's id, a slash and a suffix.
        let is_own = self.id.strip_prefix(id).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        // The gateway keeps only the start of a long id.
        let is_start = |other: &str| {
            other
                .strip_suffix('…')
                .is_some_and(|start| start.len() >= TRUNCATED_BYTES_MIN && id.starts_with(start))
        };
        is_own || self.other_ids.iter().any(|other| other == id || is_start(other))
    }

    fn client_names(&self) -> Vec<&str> {
        let Caller { name, id, address } = &self.client;
        [name, id, address].into_iter().filter_map(Option::as_deref).collect()
    }

    /// Returns the STATUS column, such as `429:RATE_LIMITED:client`.
    fn result(&self) -> String {
        self.code
            .iter()
            .chain(&self.limit)
            .fold(self.status.to_string(), |text, word| format!("{text}:{word}"))
    }

    /// Returns each attempt's node or upstream, its outcome, and the duration of a failed one.
    fn attempts(&self) -> impl Iterator<Item = (&str, &str, Option<u64>)> {
        let failed =
            self.failed_attempts.iter().map(|one| (&*one.node_name, &*one.outcome, Some(one.duration_us)));
        let last = self.source.as_deref().filter(|source| source.contains('/')).or(self.node_name.as_deref());
        let last = last.filter(|_| self.code.is_none() || self.failed_attempts.is_empty());
        failed.chain(last.map(|name| (name, self.code.as_deref().unwrap_or("OK"), None)))
    }

    /// Returns the columns by which similar requests are grouped.
    fn summary(&self) -> [String; 6] {
        let client = self.client_names().first().copied().unwrap_or_default().to_owned();
        let attempts: Vec<_> =
            self.attempts().map(|(name, outcome, _)| format!("{name}:{outcome}")).collect();
        let model = self.model.as_ref().unwrap_or(&self.route).clone();
        [self.kinds.join(","), self.gateway.clone(), client, model, self.result(), attempts.join(",")]
    }

    fn details_text(&self) -> String {
        let mut lines = vec![
            ("request", format!("{} ({})", self.id, self.kinds.join(", "))),
            ("other ids", self.other_ids.join(", ")),
            ("ended", format!("{} at {}", utc(self.at / 1000), self.gateway)),
            ("client", self.client_names().join(", ")),
            ("route", self.route.clone()),
            ("model", self.model.clone().unwrap_or_default()),
            ("status", self.result()),
            ("error", self.message.clone().unwrap_or_default()),
        ];
        for (name, outcome, us) in self.attempts() {
            let after = us.map(|us| format!(" after {}", time_us(us))).unwrap_or_default();
            lines.push(("attempt", format!("{name}: {outcome}{after}")));
        }
        for step in ["upload", "link", "transfer", "load", "queue", "run"] {
            let us = self.others.get(&format!("{step}_us")).and_then(serde_json::Value::as_u64);
            lines.extend(us.filter(|us| *us > 0).map(|us| (step, time_us(us))));
        }
        lines.push(("total", time_us(self.total_us)));
        lines.retain(|(_, text)| !text.is_empty());
        lines.iter().map(|(name, text)| format!("{name:10}{}\n", printable(text))).collect()
    }
}

/// Lists the oldest first. A group of similar requests is shown as its latest request.
fn table(requests: &[Request], all: bool, now_ms: u64) -> Table {
    let head = ["AGE", "COUNT", "KIND", "GATEWAY", "CLIENT", "MODEL", "STATUS", "ATTEMPTS", "TIME", "ID"];
    let mut table = Table::new(head).right([1, 8]);
    let mut groups = std::collections::BTreeMap::<_, Vec<&Request>>::new();
    for (index, request) in requests.iter().enumerate() {
        groups.entry((all.then_some(index), request.summary())).or_default().push(request);
    }
    let mut lines: Vec<_> = groups
        .into_iter()
        .map(|((_, summary), group)| (group[group.len() - 1], group.len(), summary))
        .collect();
    lines.sort_by_key(|(latest, ..)| latest.at);
    for (latest, count, [kind, gateway, client, model, status, attempts]) in lines {
        let (age, time) = (ago(latest.age(now_ms)), time_us(latest.total_us));
        table.row([
            age,
            count.to_string(),
            kind,
            gateway,
            client,
            model,
            status,
            attempts,
            time,
            latest.id.clone(),
        ]);
    }
    table
}
