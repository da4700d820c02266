//! `lineside usage`: who has used which model, at all gateways.

use std::time::Duration;

use clap::{Args, ValueEnum};
use lineside_client::Client;
use lineside_gateway::usage::{Counts, QuotaRow, Step, UsageQuery, UsageReport, UsageRow};
use lineside_records::export::csv;
use lineside_wire::{QuotaUnit, display::printable, duration, gateway_method::USAGE_QUERY, time, wall_clock};

use super::connect::{ConnectArgs, call_failed};
use crate::{
    exit::{Exit, Outcome},
    output::{self, Format, FormatArgs, Table, percent, time_us, utc},
};

/// `lineside usage`.
#[derive(Debug, Args)]
#[command(
    after_help = "Usage is counted by the hour, in UTC. Exits with 3 if the counts of a gateway are lacking."
)]
pub(crate) struct UsageArgs {
    /// From this long ago, such as 12h or 30d, or from a date or time such as 2027-01-31
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = moment)]
    since: u64,
    /// Up to this long ago, or up to the start of this date
    #[arg(long, value_name = "TIME", value_parser = moment)]
    until: Option<u64>,
    /// A row for each hour or day
    #[arg(long, value_enum)]
    by: Option<By>,
    /// Only the client with this name, id or address
    #[arg(long)]
    client: Option<String>,
    /// Only this model
    #[arg(long, value_name = "NAME")]
    model: Option<String>,
    /// Print CSV, for a spreadsheet
    #[arg(long, conflicts_with = "output")]
    csv: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum By {
    Hour,
    Day,
}

impl UsageArgs {
    pub(crate) fn run(self) -> Outcome {
        let Self { since, until, by, client, model, csv, connect, format } = self;
        let step = by.map(|by| if matches!(by, By::Hour) { Step::Hour } else { Step::Day });
        let query = UsageQuery { since, until, step, client, model };
        connect.run(async |client: &Client| {
            let report: UsageReport = client.ask(USAGE_QUERY, &query).await.map_err(|error| call_failed(&error))?;
            match format.output {
                _ if csv => output::data(as_csv(&report))?,
                Format::Json => output::json(&report)?,
                Format::Table => output::data(as_text(&report, step.is_some()))?,
            }
            if report.missing.is_empty() {
                return Ok(Exit::Ok);
            }
            let missing = printable(&report.missing.join(", ")).to_string();
            output::note(format_args!(
                "\nwarning: this lacks the counts of {missing}, which did not respond as a gateway: start it; \
                 `lineside members rm` gives up its counts for good"
            ));
            Ok(Exit::Degraded)
        })
    }
}

fn as_text(report: &UsageReport, has_step: bool) -> String {
    let head =
        ["TIME", "CLIENT", "ID", "MODEL", "REQUESTS", "REJECTED", "FAILED", "ROWS", "TOKENS", "COMPUTE"];
    let table = Table::new(head).right([4, 5, 6, 7, 8, 9]);
    let mut table = if has_step { table } else { table.hide(0) };
    for UsageRow { time, client, name, model, counts } in &report.rows {
        let Counts { requests, rejected, failed, rows, tokens, compute_us } = *counts;
        let (name, id) = if name.is_empty() { (client.as_str(), "") } else { (name.as_str(), short(client)) };
        let [requests, rejected, failed, rows, tokens] =
            [requests, rejected, failed, rows, tokens].map(|it| it.to_string());
        let (time, model) = (time.map(utc).unwrap_or_default(), if model.is_empty() { "-" } else { model });
        table.row([
            time,
            name.into(),
            id.into(),
            model.into(),
            requests,
            rejected,
            failed,
            rows,
            tokens,
            time_us(compute_us),
        ]);
    }
    let since = utc(report.since);
    let mut text = if report.rows.is_empty() {
        format!("No usage since {since}.\n")
    } else {
        format!("Since {since}:\n\n{table}")
    };
    if !report.quotas.is_empty() {
        let mut table = Table::new(["CLIENT", "ID", "QUOTA", "USED", "USED%", "RETURNS"]).right([3, 4]);
        for QuotaRow { client, name, quota, limit, used, returns } in &report.quotas {
            let amount = if quota.unit == QuotaUnit::Compute { time_us(*used) } else { used.to_string() };
            table.row([
                name.clone(),
                short(client).into(),
                quota.to_string(),
                amount,
                percent(*used, *limit),
                utc(*returns),
            ]);
        }
        text += &format!("\n{table}");
    }
    text
}

fn short(id: &str) -> &str {
    id.get(..8).unwrap_or(id)
}

fn as_csv(report: &UsageReport) -> String {
    let mut text = "time,client,name,model,requests,rejected,failed,rows,tokens,compute_s\r\n".to_owned();
    for UsageRow { time, client, name, model, counts } in &report.rows {
        let Counts { requests, rejected, failed, rows, tokens, compute_us } = counts;
        let [client, name, model] = [client, name, model].map(|cell| csv::text(cell));
        let (time, compute) =
            (time::text(time.unwrap_or(report.since) * 1000), Duration::from_micros(*compute_us));
        text += &format!(
            "{time},{client},{name},{model},{requests},{rejected},{failed},{rows},{tokens},{:.6}\r\n",
            compute.as_secs_f64()
        );
    }
    text
}

/// Parses a time before now, a date or a time, into seconds since 1970.
pub(super) fn moment(text: &str) -> Result<u64, &'static str> {
    let ago = duration::parse(text).map(|ago| time::unix_seconds(wall_clock()).saturating_sub(ago.as_secs()));
    let at = || time::parse(text).or_else(|| time::parse(&format!("{text}T00:00:00Z"))).map(|ms| ms / 1000);
    ago.or_else(at)
        .ok_or("expected a duration such as 24h or 30d, a date such as 2027-01-31, or 2027-01-31T06:00:00Z")
}
