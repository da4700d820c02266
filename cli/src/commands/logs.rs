//! `lineside logs`: the recent lines of a member's log.

use std::time::Duration;

use clap::Args;
use lineside_certs::roles;
use lineside_client::{AskError, Client};
use lineside_member::log_buffer;
use lineside_wire::{
    display::printable,
    logs::{LogLevel, LogLine, LogPage, LogQuery},
    time,
};
use tokio::time::sleep;

use super::{
    connect::{ConnectArgs, call_failed, label, members, runtime, select},
    usage::moment,
};
use crate::{
    exit::{Exit, Failure, OrFail as _, Outcome},
    output::{self, Format, FormatArgs},
};

/// How often `--follow` asks for new lines.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);

/// `lineside logs`.
#[derive(Debug, Args)]
#[command(
    after_help = "A member keeps about 20,000 lines, also across a crash. As JSON, each line is one object."
)]
pub(crate) struct LogsArgs {
    /// The member's name or id prefix [default: the one on this machine, whether or not it runs]
    member: Option<String>,
    /// From this long ago, such as 10m or 2d, or from a date or time such as 2027-01-31
    #[arg(long, value_name = "TIME", value_parser = moment)]
    since: Option<u64>,
    /// Only lines of this level or a more important one: error, warn, info, debug or trace
    #[arg(long, value_parser = level)]
    level: Option<LogLevel>,
    /// Only this many of the newest lines
    #[arg(long, value_name = "N")]
    tail: Option<u32>,
    /// Go on printing new lines, also after a restart of the member
    #[arg(short, long)]
    follow: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

fn level(text: &str) -> Result<LogLevel, &'static str> {
    let text = text.to_lowercase();
    let found = LogLevel::ALL.into_iter().find(|level| level.as_str() == text.trim_suffix("ing"));
    found.ok_or("expected error, warn, info, debug or trace")
}

impl LogsArgs {
    pub(crate) fn run(self) -> Outcome {
        let Some(wanted) = &self.member else { return self.of_this_machine() };
        self.connect.clone().run_for(Some(roles::MEMBER_LOGS), async |client: &Client| {
            let rows = members(client).await?.members;
            let (row, mut is_away) = (select(&rows, wanted)?, false);
            let name = printable(&label(&rows, row));
            let read =
                async |query: LogQuery| match client.ask_member(row.node, roles::MEMBER_LOGS, &query).await {
                    Err(error @ AskError::Refused { .. }) => Err(call_failed(&error)),
                    Err(error) if !self.follow => Err(Failure::new(
                        Exit::Unreachable,
                        format!("{name} does not respond"),
                        error,
                        "its log can be read when it is back, or with `lineside logs` on that machine",
                    )),
                    page => {
                        if !std::mem::replace(&mut is_away, page.is_err()) && is_away {
                            output::note(format_args!("{name} does not respond: waiting for it"));
                        }
                        Ok(page.ok())
                    }
                };
            self.print(read).await
        })
    }

    fn of_this_machine(&self) -> Outcome {
        // Invalid settings may be why the member does not run.
        let pushed = self.connect.settings().clone().config_source(Vec::new()).pushed();
        let directory = pushed.directory().join(log_buffer::DIRECTORY);
        if !self.connect.is_local() || directory.try_exists().is_ok_and(|exists| !exists) {
            let why = "without a name, this reads the log in the data directory of a member on this machine";
            return Err(Failure::new(Exit::Usage, "name a member", why, "`lineside members` lists them"));
        }
        let what = format!("cannot read {}", directory.display());
        let read = async |query: LogQuery| {
            log_buffer::read(&directory, &query).map(Some).or_fail(
                Exit::Failure,
                &what,
                "run this as the member's user",
            )
        };
        runtime()?.block_on(self.print(read))
    }

    /// Prints the pages that `read` returns. It has none while the member is away.
    async fn print(
        &self,
        mut read: impl AsyncFnMut(LogQuery) -> Result<Option<LogPage>, Failure>,
    ) -> Outcome {
        let since_ms = self.since.unwrap_or(0).saturating_mul(1000);
        let mut query = LogQuery { after: 0, since_ms, level: self.level, tail: self.tail };
        loop {
            if let Some(page) = read(query).await? {
                output::data(String::from_iter(
                    page.lines.iter().map(|line| text(line, self.format.output)),
                ))?;
                (query.after, query.tail) = (page.cursor, None);
                match (page.more, self.follow) {
                    (true, _) => continue,
                    (false, false) => return Ok(Exit::Ok),
                    (false, true) => {}
                }
            }
            sleep(FOLLOW_INTERVAL).await;
        }
    }
}

fn text(line: &LogLine, format: Format) -> String {
    // The text comes from another machine.
    let (time, level, message) = (time::text(line.at_ms), line.level.as_str(), printable(&line.message));
    match format {
        Format::Table => format!("{time} {:5} {message}\n", level.to_uppercase()),
        Format::Json => {
            format!("{}\n", serde_json::json!({"time": time, "level": level, "message": message}))
        }
    }
}
