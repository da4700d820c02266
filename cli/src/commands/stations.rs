//! `lineside stations`: lists the stations of the cluster, and shows, triggers, switches, restores or removes one.

pub(super) mod expired;
mod revisions;
mod watch;

use std::{fmt::Write as _, time::Duration};

use clap::{Args, Subcommand};
use lineside_certs::roles;
use lineside_client::{AskError, Client};
use lineside_gateway::stations::{ActiveMember, Part, StationList, SwitchParams, TriggerParams};
use lineside_mesh::Destination;
use lineside_wire::{MemberRow, display::one_line};
use serde_json::Value;
use tokio::time::Instant;

use self::revisions::{Action, ChangeArgs};
use super::{
    connect::{ConnectArgs, call_failed},
    station_list::{gateway, stations},
};
use crate::{
    exit::{Exit, Failure, Outcome},
    output::{self, Format, FormatArgs, Table},
};

/// Timeout for a result: more than a station's longest deadline plus the gateway's search for the station.
const TRIGGER_TIMEOUT: Duration = Duration::from_secs(70);

/// Timeout for a switch: more than the member's own timeout plus its search for the station.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(30);

/// `lineside stations`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, after_help = "Exits with 3 if a station has a problem.")]
pub(crate) struct StationsArgs {
    #[command(subcommand)]
    command: Option<StationsCommand>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Subcommand)]
enum StationsCommand {
    /// List the stations (the default)
    List(CommonArgs),
    /// Show a station with the recipes that it runs
    Show {
        /// The station's name
        name: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show who changed a station, when, and what
    History {
        /// The station's name
        name: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Bring back an earlier revision of a station, with its models
    Restore {
        #[command(flatten)]
        change: ChangeArgs,
        /// The revision, as `history` lists it [default: the one before]
        #[arg(long, value_name = "REVISION")]
        to: Option<String>,
    },
    /// Remove a station; its records, images and models stay
    Rm(ChangeArgs),
    /// Inspect a part and show the result
    #[command(after_help = "Exits with 0 only if the result is OK.")]
    Trigger {
        /// The station's name
        name: String,
        /// The part's number or name, which is returned with the result
        #[arg(long)]
        part: Option<String>,
        /// The recipe's number, for a station that has recipes
        #[arg(long)]
        recipe: Option<u16>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Make a station's standby the active member, between two parts
    Switch {
        /// The station's name
        name: String,
        /// The member that shall be active [default: the standby]
        #[arg(long, value_name = "MEMBER")]
        to: Option<String>,
        /// Confirm that its models and settings are the right ones, and that an absent member is disconnected
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show the signals between a station and its PLC as they change
    #[command(after_help = "Runs until Ctrl-C. As JSON, each change is one line.")]
    Watch {
        /// The station's name
        name: String,
        #[command(flatten)]
        common: CommonArgs,
    },
}

#[derive(Debug, Args)]
struct CommonArgs {
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl StationsArgs {
    pub(crate) fn run(self) -> Outcome {
        match self.command {
            Some(StationsCommand::Trigger { name, part, recipe, common }) => {
                let params =
                    TriggerParams { station: name, part: part.map(Part::Text), recipe, client: None };
                common.run(async |client, gateway, format| inspect(client, gateway, &params, format).await)
            }
            Some(StationsCommand::Switch { name, to, force, common }) => {
                let params = SwitchParams { station: name, to, force };
                if let Some(data_dir) = common.connect.expired_here() {
                    return expired::switch(&data_dir, params, common.format.output);
                }
                common.run(async |client, gateway, format| switch(client, gateway, &params, format).await)
            }
            Some(StationsCommand::Watch { name, common }) => {
                common.run(async |client, gateway, format| watch::run(client, gateway, &name, format).await)
            }
            Some(StationsCommand::Show { name, common }) => {
                common.run(async |client, gateway, format| show(client, gateway, &name, format).await)
            }
            Some(StationsCommand::History { name, common }) => revisions::history(&name, common),
            Some(StationsCommand::Restore { change, to }) => change.run(Action::Restore(to)),
            Some(StationsCommand::Rm(change)) => change.run(Action::Remove),
            Some(StationsCommand::List(common)) => common.list(),
            None => self.common.list(),
        }
    }
}

impl CommonArgs {
    fn list(self) -> Outcome {
        match self.connect.expired_here().and_then(|data_dir| expired::list(&data_dir)) {
            Some(list) => write_list(&list, self.format.output),
            None => self
                .run(async |client, gateway, format| write_list(&stations(client, gateway).await?, format)),
        }
    }

    fn run(self, command: impl AsyncFnOnce(&Client, &MemberRow, Format) -> Outcome) -> Outcome {
        let format = self.format.output;
        self.connect.run(async move |client| command(client, &gateway(client).await?, format).await)
    }
}

fn write_list(list: &StationList, format: Format) -> Outcome {
    let problems = problems(list);
    format.write(output::pasteable(listing(list, &problems)), list)?;
    Ok(if problems.is_empty() { Exit::Ok } else { Exit::Degraded })
}

async fn show(client: &Client, gateway: &MemberRow, name: &str, format: Format) -> Outcome {
    let mut list = stations(client, gateway).await?;
    list.stations.retain(|row| row.get("name").is_some_and(|own| own == name));
    let Some(station) = list.stations.first().cloned().map(Value::Object) else {
        let what = format!("there is no station {}", one_line(name));
        return Err(Failure::new(
            Exit::Failure,
            what,
            problems(&list).join("; "),
            "`lineside stations` lists them",
        ));
    };
    list.unreachable.clear();
    let mut table = Table::new(["RECIPE", "NAME", "MODEL", "VERSION", "REGION", "THRESHOLD", "REVISION"]);
    for (number, recipe) in station["recipe_details"].as_object().into_iter().flatten() {
        let or = |key: &str, unset: &str| {
            if recipe[key].is_null() { unset.to_owned() } else { cell(&recipe[key]) }
        };
        let [name, model, revision] = ["name", "model", "revision"].map(|key| cell(&recipe[key]));
        table.row([
            number.clone(),
            name,
            model,
            or("version", "newest"),
            or("region", "all"),
            or("threshold", "the model's"),
            revision,
        ]);
    }
    let problems = problems(&list);
    format.write(output::pasteable(format!("{}\n{table}", listing(&list, &problems))), &station)?;
    Ok(if problems.is_empty() { Exit::Ok } else { Exit::Degraded })
}

async fn inspect(client: &Client, gateway: &MemberRow, params: &TriggerParams, format: Format) -> Outcome {
    // One gateway and one attempt: a second trigger would inspect another part.
    let to = Destination { node: gateway.node, address: gateway.address };
    let call = client.pool().ask_at(to, roles::STATIONS_TRIGGER, params, Instant::now() + TRIGGER_TIMEOUT);
    let result: Value = call.await.map_err(|error| {
        let AskError::Refused { fault, .. } = error else { return call_failed(&error) };
        Failure::new(Exit::Failure, "there is no result", fault.message, "treat the part as not OK")
    })?;
    output::note_if_unoptimised();
    format.write(summary(&result), &result)?;
    Ok(if result["result"] == "OK" { Exit::Ok } else { Exit::Failure })
}

async fn switch(client: &Client, gateway: &MemberRow, params: &SwitchParams, format: Format) -> Outcome {
    if params.force && format == Format::Table {
        output::note(
            "this can take some seconds: an absent member has to stay off or disconnected meanwhile",
        );
    }
    // One attempt: a second one would switch back.
    let to = Destination { node: gateway.node, address: gateway.address };
    let call = client.pool().ask_at(to, roles::STATIONS_SWITCH, params, Instant::now() + SWITCH_TIMEOUT);
    let active: ActiveMember = call.await.map_err(|error| {
        let AskError::Refused { fault, .. } = error else { return call_failed(&error) };
        Failure::new(Exit::Failure, "cannot switch", fault.message, "`lineside stations` shows both members")
    })?;
    write_active(&active, format)
}

fn write_active(active: &ActiveMember, format: Format) -> Outcome {
    format.write(format!("{} is active\n", one_line(&active.member)), active)?;
    Ok(Exit::Ok)
}

fn problems(list: &StationList) -> Vec<String> {
    let mut found = Vec::new();
    for station in list.stations.iter().cloned().map(Value::Object) {
        let problems = station["problems"].as_array().into_iter().flatten();
        found.extend(problems.map(|problem| format!("{}: {}", cell(&station["name"]), cell(problem))));
    }
    found.extend(
        list.unreachable.iter().map(|name| format!("{name} does not respond: its stations may be missing")),
    );
    found
}

fn listing(list: &StationList, problems: &[String]) -> String {
    let head = [
        "STATION",
        "MEMBER",
        "MODEL",
        "TRIGGER",
        "STATE",
        "OK",
        "NOK",
        "ERRORS",
        "MISSED",
        "LAST",
        "P99/DEADLINE",
        "COUNTS SINCE",
    ];
    let mut table = Table::new(head).right([5, 6, 7, 8]);
    for station in list.stations.iter().cloned().map(Value::Object) {
        let state = station["state"].as_str().unwrap_or("not running").to_owned();
        let [name, member, trigger] = ["name", "member", "trigger"].map(|key| cell(&station[key]));
        let member = match &station["standby"] {
            Value::Null => member,
            standby if station["active"] == false => {
                format!("{member}, {} (none active)", cell(&standby["member"]))
            }
            standby => {
                let state = if standby["ready"] == true { "ready" } else { "not ready" };
                format!("{member} (standby {}, {state})", cell(&standby["member"]))
            }
        };
        // "call" is only the default kind: a station that its camera triggers rejects calls.
        let trigger = if station["camera_triggers"] == true && trigger == "call" {
            "camera".to_owned()
        } else if station["plc"]["connection"].is_string() {
            format!("{trigger} ({})", cell(&station["plc"]["connection"]))
        } else {
            trigger
        };
        let model = match station["recipes"].as_object().map_or(0, |recipes| recipes.len()) {
            0 if station["model"] == "" => "-".to_owned(),
            0 | 1 => cell(&station["model"]),
            count => format!("{count} recipes"),
        };
        let [ok, nok, errors, missed] =
            ["ok", "nok", "errors", "missed"].map(|key| cell(&station["counts"][key]));
        let headroom = match station["p99_ms"].as_f64() {
            Some(p99) => format!("{p99:.0}/{} ms", cell(&station["deadline_ms"])),
            None => "-".to_owned(),
        };
        table.row([
            name,
            member,
            model,
            trigger,
            state,
            ok,
            nok,
            errors,
            missed,
            cell(&station["last"]["result"]),
            headroom,
            station["counts_since_ms"].as_u64().map_or_else(|| "-".to_owned(), |ms| output::utc(ms / 1000)),
        ]);
    }
    let text = if list.stations.is_empty() {
        "There are no stations. Add one in the web UI, or see docs/guides/stations.md\n".to_owned()
    } else {
        table.to_string()
    };
    let lines = [problems, &advice(list)].concat();
    if lines.is_empty() { text } else { format!("{text}\n{}\n", lines.join("\n")) }
}

/// Returns the warnings: what should be changed, although the stations work.
fn advice(list: &StationList) -> Vec<String> {
    let mut found = Vec::new();
    for station in list.stations.iter().cloned().map(Value::Object) {
        let warnings = station["warnings"].as_array().into_iter().flatten().map(cell);
        let unchecked = (station["image_check"] == false).then(|| {
            "its model has no image check, so a blank or blurred image can pass: see `lineside models limits --help`".to_owned()
        });
        let unproven = (station["missed_defects_unknown"] == true).then(|| {
            "its model was taught without bad images, so nothing is known about missed defects: see docs/guides/teaching.md".to_owned()
        });
        found.extend(
            warnings
                .chain(unchecked)
                .chain(unproven)
                .map(|line| format!("{}: {line}", cell(&station["name"]))),
        );
    }
    found
}

/// Formats an inspection as one line that begins with its result.
fn summary(result: &Value) -> String {
    let mut line = cell(&result["result"]);
    // Writing to a String cannot fail.
    if !result["part"].is_null() {
        let _ = write!(line, "  part {}", cell(&result["part"]));
    }
    if let Some(recipe) = result["recipe"].as_u64() {
        let _ = write!(line, "  recipe {recipe}");
    }
    if let Some(score) = result["score"].as_f64() {
        let _ = write!(line, "  score {score:.3}");
    }
    if let Some(total) = result["total_ms"].as_f64() {
        let _ = write!(line, "  {total:.0} ms");
    }
    if let error @ Value::Object(_) = &result["error"] {
        let _ = write!(line, "  {}: {}", cell(&error["name"]), cell(&error["message"]));
    }
    line + "\n"
}

/// Formats a value as text. A message can quote a camera, which must not control the terminal.
fn cell(value: &Value) -> String {
    if value.is_null() {
        return "-".to_owned();
    }
    value.as_str().map_or_else(|| value.to_string(), one_line)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_station_that_does_not_run_is_listed_with_its_reason() {
        let station =
            json!({"name": "press", "member": "edge", "model": "m", "trigger": "call", "problems": ["away"]});
        let list = serde_json::from_value(json!({"stations": [station], "unreachable": ["hall"]})).unwrap();
        let text = listing(&list, &problems(&list));
        assert!(
            text.contains("not running") && text.contains("press: away\nhall does not respond"),
            "{text}"
        );
    }

    #[test]
    fn a_pair_is_listed_with_its_active_member_and_its_standby() {
        let standby = json!({"member": "weld", "ready": true});
        let station = json!({"name": "cell", "member": "press", "active": true, "standby": standby});
        let list = serde_json::from_value(json!({"stations": [station], "unreachable": []})).unwrap();
        assert!(listing(&list, &[]).contains("press (standby weld, ready)"));
    }

    #[test]
    fn a_camera_that_triggers_is_listed_as_the_trigger() {
        let station = json!({"name": "press", "trigger": "call", "camera_triggers": true});
        let list = serde_json::from_value(json!({"stations": [station], "unreachable": []})).unwrap();
        let text = listing(&list, &[]);
        assert!(text.contains(" camera ") && !text.contains("call"), "{text}");
    }

    #[test]
    fn the_p99_is_listed_against_the_deadline() {
        let station = json!({"name": "press", "p99_ms": 131.7, "deadline_ms": 500});
        let list = serde_json::from_value(json!({"stations": [station], "unreachable": []})).unwrap();
        assert!(listing(&list, &[]).contains(" 132/500 ms"));
    }

    #[test]
    fn the_counts_are_listed_with_their_start() {
        let station = json!({"name": "press", "counts_since_ms": 1_000_000_000_000_u64});
        let list = serde_json::from_value(json!({"stations": [station], "unreachable": []})).unwrap();
        assert!(listing(&list, &[]).contains(" 2001-09-09 01:46 UTC"));
    }

    #[test]
    fn an_error_is_shown_with_its_reason() {
        let error = json!({"name": "camera_down", "message": "a\u{1b}b"});
        let result = json!({"result": "error", "part": "7", "score": null, "total_ms": 1.2, "error": error});
        assert_eq!(summary(&result), "error  part 7  1 ms  camera_down: a b\n");
    }
}
