//! `lineside config push`: pushes one settings file to many members.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use lineside_client::{AskError, Client, Standing};
use lineside_diagnosis::{redundancy::LossKind, subject};
use lineside_member::{ApplyError, PairChange, SettingsPush, address_warnings, config::PushHeader};
use lineside_station::{Block, StationConfig, TriggerConfig};
use lineside_wire::{MemberRow, MemberState, NodeId, SettingsResult, SettingsStep, display::one_line};
use serde::{Deserialize as _, Serialize};
use serde_json::{Map, Value};
use tokio::time::{Instant, sleep};

use super::{
    history::InForce,
    rolling::{RollingRestart, check_healthy},
};
use crate::{
    commands::{
        connect::{ConnectArgs, call_failed, label, not_answered_by, runtime},
        drain::Operator,
        passphrase::PassphraseArgs,
        redundancy, station_list,
    },
    config::{BrokerChange, Settings},
    exit::{Exit, Failure, Outcome},
    output::{self, Format, FormatArgs, Progress},
};

/// Timeout for a restarted member to become as healthy as before. Shorter than the member's wait for the confirmation.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(240);

/// How long a push waits for the same condition before printing it.
const EXPLAIN_AFTER: Duration = Duration::from_secs(3);

/// How long the confirmation to a healthy member is retried.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// The interval between polls of a restarting member, and between retries of its confirmation.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// `lineside config push`.
#[derive(Debug, Args)]
pub(crate) struct PushArgs {
    /// The settings file. Its keys override each member's local file, and other keys are unchanged
    file: PathBuf,
    /// Replace all earlier pushes: keys that are not in the file revert to each member's local file
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    options: PushOptions,
}

/// The flags of every command that pushes settings.
#[derive(Debug, Args)]
pub(super) struct PushOptions {
    /// Only members with this label, such as line=4 [default: all]
    #[arg(long, value_name = "LABEL")]
    to: Option<String>,
    /// Show what would change, without changing it
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    passphrase: PassphraseArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// The changes to one member's settings.
#[derive(Debug, Serialize)]
pub(in crate::commands) struct MemberChanges {
    name: String,
    live: Vec<String>,
    restarted: Vec<String>,
    /// Names of the `[[brokers]]` tables that stop.
    stopped: Vec<String>,
    #[serde(skip)]
    missing_files: Vec<String>,
}

impl MemberChanges {
    /// Returns the keys that change, each paired with this member's name.
    pub(super) fn changes(&self) -> impl Iterator<Item = (&str, &str)> {
        self.live.iter().chain(&self.restarted).map(|key| (self.name.as_str(), key.as_str()))
    }

    /// Names the files that this member lacks for its cameras.
    pub(in crate::commands) fn missing_files(&self) -> impl Iterator<Item = String> {
        self.missing_files.iter().map(|file| format!("the file {file} on {}", self.name))
    }

    fn new(name: String, SettingsResult { live, later, missing_files, .. }: SettingsResult) -> Self {
        let mut pushed = Self { name, live, restarted: Vec::new(), stopped: Vec::new(), missing_files };
        for entry in later {
            match BrokerChange::parse(&entry) {
                None => pushed.restarted.push(entry),
                Some(BrokerChange::Stops(broker)) => pushed.stopped.push(broker),
                Some(BrokerChange::Starts(_) | BrokerChange::Changes(_)) => {}
            }
        }
        pushed
    }
}

impl PushArgs {
    pub(super) fn run(self) -> Outcome {
        let Self { file, replace, options } = self;
        let unreadable = |error: String| {
            let what = format!("cannot read {}", file.display());
            Failure::new(Exit::Config, what, error, "name an existing, readable text file")
        };
        let bytes = std::fs::read(&file).map_err(|error| unreadable(error.to_string()))?;
        let loaded = Settings::load_file(&file, &bytes)?;
        loaded.check_pushable()?;
        loaded.check_delays()?;
        let text = lineside_disk::text::read(bytes).map_err(|error| unreadable(error.to_string()))?;
        let text = if replace { format!("{}{text}", PushHeader::REPLACE_ALL) } else { text };
        options.push(&text, Some(&loaded))
    }
}

impl PushOptions {
    /// Validates `text` on all members, then applies it with a rolling restart. `loaded` are the settings that it has.
    pub(super) fn push(self, text: &str, loaded: Option<&Settings>) -> Outcome {
        let Self { to, check, passphrase, connect, format } = self;
        let settings = connect.settings().clone();
        let options = connect.ready()?;
        runtime()?.block_on(async {
            let (operator, rows) = Operator::connect_as_admin(options, passphrase).await?;
            let mut progress = Progress::start(format.output == Format::Json);
            let pushed = push(operator.client(), &rows, to.as_deref(), text, check, &mut progress).await;
            operator.close().await;
            drop(progress);
            let pushed = pushed?;
            format.output.write(describe(&pushed, check), &pushed)?;
            for missing in pushed.iter().flat_map(MemberChanges::missing_files) {
                output::note(format_args!("warning: a camera needs {}", one_line(&missing)));
            }
            if let Some((loaded, in_force)) = loaded.zip(settings.load(Vec::new()).ok()) {
                super::note_burst(loaded, in_force.config.gateway.burst);
            }
            Ok(Exit::Ok)
        })
    }
}

/// Pushes the settings in `text` to all live members, or to those with the label `to`.
pub(in crate::commands) async fn push(
    client: &Client,
    rows: &[MemberRow],
    to: Option<&str>,
    text: &str,
    is_dry_run: bool,
    progress: &mut Progress,
) -> Result<Vec<MemberChanges>, Failure> {
    let mut members: Vec<_> = rows.iter().filter(|row| is_target(row, to)).collect();
    if members.is_empty() {
        let why =
            to.map_or("no member is alive".to_owned(), |to| format!("no live member has the label {to}"));
        return Err(Failure::new(
            Exit::Failure,
            "nothing was changed",
            why,
            "`lineside members` lists the members",
        ));
    }
    // An undo or a restore may bring back a station without a camera delay.
    parse(text).map_or(Ok(()), |settings| settings.check_delays())?;
    let user = ["SUDO_USER", "USER"].into_iter().find_map(|name| std::env::var(name).ok());
    let push =
        SettingsPush::new(client, rows, &members, to, text, user.as_deref().unwrap_or("an administrator"))
            .await;
    let push = push.map_err(|error| call_failed(&error))?;
    for row in rows.iter().filter(|row| is_absent_target(row, to)) {
        let outcome = if push.is_relayed() {
            "gets the settings when it is back"
        } else {
            "gets no settings: push again when it is back"
        };
        output::note(format_args!("{} is away ({}), and {outcome}", label(rows, row), row.state));
    }
    let checked = check_all(&push, rows, &members).await?;
    Box::pin(check_blocks(client, rows, &members, text)).await?;
    Box::pin(warn_of_losses(client, rows, &checked, text)).await;
    let pushed = members
        .iter()
        .map(|row| MemberChanges::new(label(rows, row), checked.get(&row.node).cloned().unwrap_or_default()));
    let pushed: Vec<_> = pushed.collect();
    if !is_dry_run && !(push.is_relayed() && Box::pin(is_repeated(client, rows, &checked, to, text)).await?) {
        let needs_restart =
            |row: &&MemberRow| checked.get(&row.node).is_some_and(|result| !result.later.is_empty());
        let rolling = RollingRestart::new(members.iter().map(|row| (row.node, needs_restart(row))));
        SettingsPush::sort(&mut members);
        let work = async {
            push.apply_all(&members).await.map_err(|(row, error)| match error {
                ApplyError::Rejected(why) => Failure::new(
                    Exit::Failure,
                    format!("nothing was changed: {} rejected the push", label(rows, row)),
                    why,
                    "",
                ),
                ApplyError::Lost(error) => not_answered_by(&label(rows, row), &error),
            })?;
            restart_all(&push, rows, rolling, progress).await
        };
        let before = station_list::current(client).await;
        push.leased(&members, Box::pin(work)).await?;
        // An unsigned push has no revision, and changes only this member.
        if let Some(id) = push.id() {
            let changed = checked.into_values().flat_map(|result| result.live).collect();
            station_list::confirm(client, PairChange::settings(text, id.counter, changed), Some(before))
                .await?;
        }
        Box::pin(warn_of_addresses(client, text)).await;
    }
    Ok(pushed)
}

/// Whether the cluster has all that a push says, so that it needs no revision.
async fn is_repeated(
    client: &Client,
    rows: &[MemberRow],
    checked: &BTreeMap<NodeId, SettingsResult>,
    to: Option<&str>,
    text: &str,
) -> Result<bool, Failure> {
    // Pushing again repairs a member that differs, and has a pair confirm its settings.
    let differs = |member: &MemberState| {
        member.settings.is_none_or(|it| it.changing)
            || member.diagnostics.iter().any(|it| it.about == subject::SETTINGS)
    };
    if checked.values().any(|it| !it.live.is_empty() || !it.later.is_empty())
        || rows.iter().filter(|row| is_target(row, to)).flat_map(|row| &row.member).any(differs)
        || parse(text).is_some_and(|it| it.config.stations.iter().any(|station| station.standby.is_some()))
    {
        return Ok(false);
    }
    let InForce { all, verified } = InForce::fetch(client, rows).await?;
    let mut after = all.clone();
    after.push(to, text);
    Ok(after == all && verified == all)
}

/// Parses the pushed text on its own. Returns `None` if it is not valid by itself.
fn parse(text: &str) -> Option<Settings> {
    Settings::load_file(Path::new("pushed.toml"), text.as_bytes()).ok()
}

/// Warns of the pairs of Modbus servers whose PLC may not reach the standby.
async fn warn_of_addresses(client: &Client, text: &str) {
    let Some(pushed) = parse(text) else { return };
    let is_pair =
        |it: &&StationConfig| it.standby.is_some() && matches!(it.trigger, TriggerConfig::ModbusServer(_));
    let pairs = Vec::from_iter(pushed.config.stations.iter().filter(is_pair).map(|it| it.name.as_str()));
    if pairs.is_empty() && pushed.config.gateway.virtual_ip.is_none() {
        return;
    }
    for warning in address_warnings(&pairs, || station_list::current(client)).await {
        output::note(format_args!("warning: {}", one_line(&warning)));
    }
}

/// Warns of what is out of service while a member restarts, and of running stations whose tables the push removes.
async fn warn_of_losses(
    client: &Client,
    rows: &[MemberRow],
    checked: &BTreeMap<NodeId, SettingsResult>,
    text: &str,
) {
    let pushed = parse(text).map(|settings| settings.config.stations);
    let is_removed = |name: &&str| pushed.as_ref().is_some_and(|all| all.iter().all(|one| one.name != *name));
    for row in rows {
        let Some(SettingsResult { live, later, .. }) = checked.get(&row.node) else { continue };
        let removed: Vec<_> =
            live.iter().filter_map(|key| key.strip_prefix("stations.")).filter(is_removed).collect();
        if removed.is_empty() && later.is_empty() {
            continue;
        }
        let machine = redundancy::without(client, rows, row).await;
        let (removed_stations, others): (Vec<_>, Vec<_>) = machine
            .losses
            .into_iter()
            .partition(|loss| loss.kind == LossKind::Station && removed.contains(&loss.name.as_str()));
        redundancy::warn_of_stop(&format!("with its table removed from {}", machine.name), &removed_stations);
        if !later.is_empty() {
            redundancy::warn_of_stop(&format!("while {} restarts", machine.name), &others);
        }
    }
}

/// Performs the rolling restart that [`RollingRestart`] plans.
async fn restart_all(
    push: &SettingsPush<'_>,
    rows: &[MemberRow],
    mut rolling: RollingRestart,
    progress: &mut Progress,
) -> Result<(), Failure> {
    let mut confirmed = BTreeSet::new();
    let mut unreached = BTreeSet::new();
    while let Some((node, step)) = rolling.next() {
        let Some(row) = rows.iter().find(|row| row.node == node) else { continue };
        let name = label(rows, row);
        if step == SettingsStep::Restart {
            let outcome = restart(push, row, &name, progress).await;
            confirmed.extend(outcome.is_ok().then_some(node));
            rolling.record_restart(outcome.map_err(anyhow::Error::msg));
        } else if let Err(error) = push.ask(node, step).await {
            unreached.insert(node);
            if step == SettingsStep::Keep {
                output::note(format_args!(
                    "warning: {name} did not receive the confirmation, and rolls the new settings back after \
                     its next start: push them again ({})",
                    reason(&error)
                ));
            }
        }
    }
    let Some((node, why)) = rolling.failed() else { return Ok(()) };
    let name = rows.iter().find(|row| row.node == *node).map_or_else(|| node.short(), |row| label(rows, row));
    if unreached.contains(node) {
        return Err(Failure::new(
            Exit::Degraded,
            format!("{name} did not come up with the new settings, and does not respond"),
            why,
            "check its log and start it: it tries the new settings for 5 minutes, then rolls back; members \
             that were healthy keep the new ones, the others have the old ones",
        ));
    }
    Err(Failure::new(
        Exit::Degraded,
        format!("{name} was not healthy with the new settings, and has rolled back"),
        why,
        "members that were healthy keep the new ones, the others have the old ones; fix the settings and push them \
         again",
    ))
}

/// Restarts a member with the new settings, and confirms them once it is healthy.
async fn restart(
    push: &SettingsPush<'_>,
    row: &MemberRow,
    name: &str,
    progress: &mut Progress,
) -> Result<(), String> {
    let client = push.client;
    // Fetch a fresh row: a member that was wrongly declared down meanwhile has a new epoch without having restarted.
    let list = client.members().await.map_err(|error| error.to_string())?;
    let now = list.members.iter().find(|now| now.node == row.node && now.member.is_some());
    let before = now.unwrap_or(row);
    push.ask(row.node, SettingsStep::Restart).await.map_err(|error| reason(&error))?;
    progress.stage(format_args!("{name} restarts with the new settings"));
    wait_until_healthy(client, before, |missing| {
        progress.stage(format_args!("waiting for {name}: {missing}"));
    })
    .await?;
    let until = Instant::now() + CONFIRM_TIMEOUT;
    loop {
        match push.ask(row.node, SettingsStep::Keep).await {
            Ok(_) => return Ok(()),
            // The member did not start with the new settings, and is healthy with the old ones.
            Err(error @ AskError::Refused { .. }) => return Err(reason(&error)),
            Err(error) if until <= Instant::now() => return Err(reason(&error)),
            // The member's address may have changed, which this client learns a moment later.
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Returns the member's own error message, or why it did not respond.
fn reason(error: &AskError) -> String {
    match error {
        AskError::Refused { fault, .. } => fault.message.clone(),
        _ => error.to_string(),
    }
}

/// Waits until a restarted member is healthy. Calls `explain` with a condition that stays unmet for [`EXPLAIN_AFTER`].
async fn wait_until_healthy(
    client: &Client,
    before: &MemberRow,
    mut explain: impl FnMut(&str),
) -> Result<(), String> {
    let (mut last, mut explain_at) = (String::new(), None);
    let mut until = Instant::now() + HEALTHY_TIMEOUT;
    loop {
        let missing = match client.members().await {
            Ok(list) => {
                let now = list.members.iter().find(|row| row.node == before.node);
                match check_healthy(before, now) {
                    Ok(()) => return Ok(()),
                    Err(missing) => {
                        if now.is_some_and(is_draining) {
                            until = Instant::now() + HEALTHY_TIMEOUT;
                        }
                        missing.to_string()
                    }
                }
            }
            Err(error) => error.to_string(),
        };
        if until <= Instant::now() {
            return Err(missing);
        }
        if missing != last {
            (last, explain_at) = (missing, Some(Instant::now() + EXPLAIN_AFTER));
        } else if explain_at.take_if(|at| *at <= Instant::now()).is_some() {
            explain(&last);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether a member is still draining, which may take up to `member.drain_within`.
fn is_draining(row: &MemberRow) -> bool {
    row.state.parse().is_ok_and(Standing::is_present)
        && row.member.as_ref().is_some_and(|member| member.draining)
}

/// Validates the settings on every member, and returns what they would change on each.
async fn check_all(
    push: &SettingsPush<'_>,
    rows: &[MemberRow],
    members: &[&MemberRow],
) -> Result<BTreeMap<NodeId, SettingsResult>, Failure> {
    let mut results = BTreeMap::new();
    let mut mistakes = Vec::new();
    for row in members {
        let result = push
            .ask(row.node, SettingsStep::Check)
            .await
            .map_err(|error| not_answered_by(&label(rows, row), &error))?;
        mistakes.extend(result.mistakes.iter().map(|mistake| format!("{}: {mistake}", label(rows, row))));
        results.insert(row.node, result);
    }
    if mistakes.is_empty() {
        return Ok(results);
    }
    let what = "nothing was changed: the settings cannot be used everywhere";
    Err(Failure::new(Exit::Config, what, mistakes.join("\n"), "fix them, or choose members with --to LABEL"))
}

/// Checks the pushed stations' PLC blocks against those on members that the push leaves out. The targeted members have
/// checked their own.
async fn check_blocks(
    client: &Client,
    rows: &[MemberRow],
    members: &[&MemberRow],
    text: &str,
) -> Result<(), Failure> {
    let is_target =
        |member: &str| members.iter().any(|row| row.name == member || row.node.to_string() == member);
    let mut pushed = parse(text).map(|settings| settings.config.stations).unwrap_or_default();
    pushed.retain(|station| station.trigger.block().is_some() && station.members().any(is_target));
    if pushed.is_empty() || members.len() == rows.len() {
        return Ok(());
    }
    let mut running = station_list::known(client).await.stations;
    running.retain(|row| !row.get("member").and_then(Value::as_str).is_some_and(is_target));
    let Some(why) = pushed.iter().find_map(|station| running.iter().find_map(|row| overlap(station, row)))
    else {
        return Ok(());
    };
    let what = "nothing was changed: two stations would write the same registers";
    Err(Failure::new(
        Exit::Config,
        what,
        why,
        "correct the station's trigger, or remove the other station first",
    ))
}

/// Describes the overlap, if any, between the PLC blocks of `station` and of this row of `stations.list`.
fn overlap(station: &StationConfig, row: &Map<String, Value>) -> Option<String> {
    let block = Block::deserialize(row.get("plc")?.get("block")?).ok()?;
    // Printed as JSON, so that another machine's text cannot control the terminal.
    let (name, member) = (row.get("name")?, row.get("member")?);
    let overlaps = station.blocks().iter().any(|own| own.overlaps(&block));
    overlaps.then(|| format!("station {} overlaps station {name} on {member} in the same PLC", station.name))
}

/// Whether a member is alive and has this label.
fn is_target(row: &MemberRow, label: Option<&str>) -> bool {
    row.state.parse().is_ok_and(|state: Standing| state == Standing::Alive) && has_label(row, label)
}

/// Whether a member has this label but is not alive. A revoked member does not count, since it never returns.
fn is_absent_target(row: &MemberRow, label: Option<&str>) -> bool {
    let comes_back = |state: Standing| !matches!(state, Standing::Alive | Standing::Revoked);
    row.state.parse().is_ok_and(comes_back) && has_label(row, label)
}

/// Whether a member has this label: `line=4`, or `line` whatever its value.
fn has_label(row: &MemberRow, label: Option<&str>) -> bool {
    label.is_none()
        || row.member.as_ref().is_some_and(|member| lineside_wire::is_selected(label, &member.labels))
}

pub(in crate::commands) fn describe(pushed: &[MemberChanges], is_dry_run: bool) -> String {
    let line = |MemberChanges { name, live, restarted, stopped, .. }: &MemberChanges| {
        let all = [live.as_slice(), restarted].concat();
        let restart = match (restarted.is_empty(), is_dry_run) {
            (true, _) => "",
            (false, true) => " (needs a restart)",
            (false, false) => " (restarted)",
        };
        let stops = match (stopped.is_empty(), is_dry_run) {
            (true, _) => String::new(),
            (false, true) => format!("; would stop {}", stopped.join(", ")),
            (false, false) => format!("; stopped {}", stopped.join(", ")),
        };
        if all.is_empty() {
            format!("{name}: nothing changes\n")
        } else {
            format!("{name}: {}{restart}{stops}\n", all.join(", "))
        }
    };
    pushed.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::connect::tests as rows;

    #[test]
    fn a_label_selects_members_by_its_name_or_its_value() {
        let mut row = rows::row("press", Vec::new());
        assert!(is_target(&row, None) && !is_target(&row, Some("line")));
        row.member.as_mut().unwrap().labels = [("line".to_owned(), "4".to_owned())].into();
        assert!(
            is_target(&row, Some("line"))
                && is_target(&row, Some("line=4"))
                && !is_target(&row, Some("line=5"))
        );
        assert!(!is_absent_target(&row, None));
        row.state = "down".to_owned();
        assert!(
            !is_target(&row, None)
                && is_absent_target(&row, Some("line=4"))
                && !is_absent_target(&row, Some("line=5"))
        );
        row.state = "revoked".to_owned();
        assert!(!is_absent_target(&row, None));
    }

    #[test]
    fn brokers_that_a_push_would_stop_are_listed() {
        let result = |later: &[&str]| SettingsResult {
            later: later.iter().map(|key| (*key).to_owned()).collect(),
            ..SettingsResult::default()
        };
        let merged = result(&["brokers", "stops camera-4", "starts camera-5"]);
        assert_eq!(
            describe(&[MemberChanges::new("press".to_owned(), merged)], true),
            "press: brokers (needs a restart); would stop camera-4\n"
        );
    }

    #[test]
    fn the_changes_are_described_per_member() {
        let pushed = |restarted: &[&str]| MemberChanges {
            name: "press".to_owned(),
            live: vec!["log.level".to_owned()],
            restarted: restarted.iter().map(|key| (*key).to_owned()).collect(),
            stopped: Vec::new(),
            missing_files: Vec::new(),
        };
        assert_eq!(
            describe(&[pushed(&["gateway.shards"])], false),
            "press: log.level, gateway.shards (restarted)\n"
        );
        assert_eq!(describe(&[pushed(&[])], true), "press: log.level\n");
    }
}
