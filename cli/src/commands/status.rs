//! `lineside status`: whether the cluster is healthy, as a summary and as the exit code.

mod station_count;

use std::{collections::BTreeSet, fmt::Write as _, net::SocketAddr, time::Duration};

use clap::Args;
use lineside_client::{Roster, Standing};
use lineside_diagnosis::{
    ClusterDiagnostic,
    redundancy::{MachineLosses, losses},
    subject,
};
use lineside_wire::{
    ClusterStatus, ExecutionInfo, MemberRow, MembersResult, ModelState, display::printable,
    time::unix_seconds, wall_clock,
};
use serde::Serialize;

use self::station_count::StationCount;
use super::{
    connect::{ConnectArgs, label, members},
    members::newest_trust,
    redundancy, stations,
};
use crate::{
    commands::station_list,
    exit::{Exit, Outcome},
    output::{self, Format, FormatArgs},
};

/// The subjects whose warnings are labelled `warning`. All others are labelled `note`.
const URGENT: &[&str] = &[
    subject::CA_HOST,
    subject::OTHER_CLUSTER,
    subject::ACCESS_LOG,
    subject::DISK,
    subject::RETENTION,
    subject::JOB_STORE,
    subject::API_KEYS,
    subject::QUOTAS,
    subject::CAPACITY,
    subject::HTTPS_CERTIFICATE,
    subject::CA_CERTIFICATE,
    lineside_wire::problem::COPIES,
];

/// `lineside status`.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Also list what would stop or be lost without each machine
    #[arg(long)]
    redundancy: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl StatusArgs {
    /// Prints the cluster's status.
    pub(crate) fn run(self) -> Outcome {
        let (output, lists_losses) = (self.format.output, self.redundancy);
        if let Some(data_dir) = self.connect.expired_here() {
            stations::expired::note_problems(&data_dir);
        }
        self.connect.run(async move |client| {
            let list = members(client).await?;
            let now = unix_seconds(wall_clock());
            let rows = list.members.as_slice();
            let (stations, holdings) = tokio::join!(
                Box::pin(station_list::for_status(client, rows)),
                Box::pin(redundancy::holdings(client, rows))
            );
            let backup = |row: &MemberRow| {
                let age_s = now.saturating_sub(holdings.get(&row.node)?.backup_time?);
                Some(Backup { member: label(rows, row), age_s })
            };
            let backups = rows.iter().filter_map(backup).collect();
            let present = rows.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
            let machines = present.map(|row| losses(rows, row, holdings.get(&row.node), now)).collect();
            let redundancy = lists_losses.then_some(machines);
            let status = Status { stations: stations.into(), backups, redundancy, ..Status::of(list, now) };
            match output {
                Format::Json => output::json(&status)?,
                Format::Table => output::data(output::pasteable(status.text()))?,
            }
            Ok(if status.degraded { Exit::Degraded } else { Exit::Ok })
        })
    }
}

/// The cluster's status, which is also the JSON output.
#[derive(Debug, Serialize)]
struct Status {
    #[serde(flatten)]
    numbers: ClusterStatus,
    answered_by_name: String,
    #[serde(skip)]
    member_counts: String,
    /// The providers and precisions with which models run.
    execution: BTreeSet<ExecutionInfo>,
    stations: StationCount,
    /// The gateways' HTTP addresses.
    gateways: Vec<SocketAddr>,
    /// The version of the newest trust list.
    trust: u64,
    /// The members that hold the CA key.
    authorities: Vec<String>,
    degraded: bool,
    problems: Vec<String>,
    /// The warnings, which do not degrade the cluster.
    notes: Vec<String>,
    /// The problems and warnings of the cluster, each with its subject, member and model.
    diagnostics: Vec<ClusterDiagnostic>,
    backups: Vec<Backup>,
    /// Only with `--redundancy`.
    #[serde(skip_serializing_if = "Option::is_none")]
    redundancy: Option<Vec<MachineLosses>>,
}

/// A member's newest backup.
#[derive(Debug, Serialize)]
struct Backup {
    member: String,
    age_s: u64,
}

impl Status {
    /// `now` is in seconds since 1970.
    fn of(list: MembersResult, now: u64) -> Self {
        let roster = Roster::new(list);
        let rows = roster.rows();
        let numbers = roster.status();
        let answering = rows.iter().find(|row| row.node == numbers.answered_by);
        let diagnostics = roster.diagnostics(now);
        let messages = |is_problem: bool| -> Vec<String> {
            let of_severity = diagnostics.iter().filter(|one| one.is_problem() == is_problem);
            of_severity.map(|one| one.message.clone()).collect()
        };
        let (problems, notes) = (messages(true), messages(false));
        let has_key = |row: &&MemberRow| {
            row.state == "alive" && row.member.as_ref().is_some_and(|member| member.authority)
        };
        let is_present = |row: &&MemberRow| row.state.parse().is_ok_and(Standing::is_present);
        let gateways: Vec<_> =
            rows.iter().filter(is_present).filter_map(|row| row.member.as_ref()?.http).collect();
        let members = rows.iter().filter(|row| row.state == "alive").filter_map(|row| row.member.as_ref());
        let ready =
            members.flat_map(|member| &member.models).filter(|model| model.state == ModelState::Ready);
        Self {
            execution: ready.filter_map(|model| ExecutionInfo::of(model.engine.as_ref()?)).collect(),
            answered_by_name: answering.map(|row| label(rows, row)).unwrap_or_default(),
            numbers,
            member_counts: member_counts(rows),
            stations: StationCount::default(),
            gateways,
            trust: newest_trust(rows),
            authorities: rows.iter().filter(has_key).map(|row| label(rows, row)).collect(),
            degraded: !problems.is_empty(),
            problems,
            notes,
            diagnostics,
            backups: Vec::new(),
            redundancy: None,
        }
    }

    fn text(&self) -> String {
        let ClusterStatus { cluster, models_ready, models, in_flight, slots, .. } = self.numbers;
        let verdict = if self.degraded { "degraded" } else { "healthy" };
        // No scheme: the member list does not say which gateways require HTTPS.
        let gateways: Vec<_> = self.gateways.iter().map(SocketAddr::to_string).collect();
        let gateways = if gateways.is_empty() { "none".to_owned() } else { gateways.join(", ") };
        let authorities = if self.authorities.is_empty() {
            "no member has the CA key".to_owned()
        } else {
            format!("the CA key is on {}", self.authorities.join(", "))
        };
        let executions: Vec<_> =
            self.execution.iter().map(|execution| printable(&execution.to_string())).collect();
        let on = if executions.is_empty() {
            String::new()
        } else {
            format!("runs on  {}\n", executions.join(", "))
        };
        let mut text = format!(
            "cluster  {} is {verdict} (seen from {})\nmembers  {}\nmodels   {models_ready} of \
             {models} ready\n{on}load     {in_flight} in flight, {slots} slots\ngateways {gateways}\n\
             stations {}\ntrust    list version {}, {authorities}\n",
            cluster.short(),
            printable(&self.answered_by_name),
            self.member_counts,
            self.stations,
            self.trust,
        );
        let age = |Backup { member, age_s }: &Backup| {
            format!("{member}, age {}", output::ago(Duration::from_secs((*age_s).max(1))))
        };
        let backups: Vec<_> = self.backups.iter().map(age).collect();
        let problems = self.problems.iter().map(|problem| ("problem", problem));
        let lines = backups.iter().map(|backup| ("backup", backup)).chain(problems);
        let is_urgent = |note: &String| {
            note.contains(lineside_diagnosis::redundancy::NO_WAY_TO_STANDBY)
                || self.diagnostics.iter().any(|one| one.message == *note && URGENT.contains(&&*one.about))
        };
        let notes = self.notes.iter().map(|note| (if is_urgent(note) { "warning" } else { "note" }, note));
        for (kind, line) in lines.chain(notes) {
            // Names and reasons come from other machines.
            let line = printable(line);
            writeln!(text, "{kind:<7}  {line}").expect("writing to memory does not fail");
        }
        text + &redundancy::text(self.redundancy.as_deref().unwrap_or_default())
    }
}

/// Counts the members by state: always those alive and down, and the others if there are any.
fn member_counts(rows: &[MemberRow]) -> String {
    let count = |state: Standing| rows.iter().filter(|row| row.state == state.as_str()).count();
    let others =
        [Standing::Suspect, Standing::Left, Standing::Revoked].into_iter().filter(|state| count(*state) > 0);
    let states = [Standing::Alive, Standing::Down].into_iter().chain(others);
    states.map(|state| format!("{} {state}", count(state))).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use lineside_wire::ModelInfo;

    use super::*;
    use crate::commands::{connect::tests as rows, models::tests::model};

    #[test]
    fn a_cluster_is_healthy_when_all_members_are_alive_and_every_model_is_served() {
        let mut press = rows::row("press", vec![model("add", ModelState::Ready)]);
        press.member.as_mut().unwrap().http = Some(([10, 0, 0, 7], 8080).into());
        let mut gone = rows::row("gone", Vec::new());
        gone.state = "left".to_owned();
        let status = Status::of(rows::list(vec![press, gone]), 0);
        assert_eq!((status.degraded, &status.problems[..]), (false, &[][..]));
        let text = status.text();
        assert!(
            text.starts_with(
                "cluster  01010101 is healthy (seen from press)\nmembers  1 alive, 0 down, 1 left\n"
            ),
            "{text}"
        );
        assert!(
            text.ends_with(
                "load     3 in flight, 4 slots\ngateways 10.0.0.7:8080\nstations none\n\
                 trust    list version 0, no member has the CA key\n"
            ),
            "{text}"
        );
    }

    #[test]
    fn a_down_member_or_an_unserved_model_degrades_the_cluster() {
        let mut weld = rows::row("weld", vec![model("defects", ModelState::Ready)]);
        weld.state = "down".to_owned();
        let press = rows::row("press", vec![model("add", ModelState::Ready)]);
        let status = Status::of(rows::list(vec![press, weld]), 0);
        assert!(status.degraded);
        assert_eq!(
            status.problems,
            [
                "weld (10.0.0.7:7443) is down, last seen: now",
                "no node serves defects version 1: weld is down"
            ]
        );
        let json = serde_json::to_value(&status).unwrap();
        assert_eq!((&json["degraded"], &json["not_alive"]), (&true.into(), &1.into()));
    }

    #[test]
    fn a_node_that_serves_less_than_the_others_degrades_the_cluster() {
        let mut kept = model("defects", ModelState::Ready);
        kept.reason = Some("its changed files were not loaded".to_owned());
        let mut away = model("defects", ModelState::Unavailable);
        away.engine = Some(Box::new(lineside_wire::EngineInfo {
            on_demand: true,
            ..lineside_wire::EngineInfo::default()
        }));
        let mut gone = rows::row("gone", vec![model("add", ModelState::Unavailable)]);
        gone.state = "left".to_owned();
        let status = Status::of(
            rows::list(vec![
                gone,
                rows::row("press", vec![model("add", ModelState::Ready), kept]),
                rows::row("weld", vec![model("add", ModelState::Unavailable), away.clone()]),
                rows::row("glue", vec![ModelInfo { name: "rare".parse().unwrap(), ..away }]),
            ]),
            0,
        );
        assert_eq!(
            status.problems,
            [
                "press serves defects version 1, but its changed files were not loaded",
                "weld does not serve add version 1: it is no ONNX model"
            ]
        );
    }

    #[test]
    fn a_model_unloaded_on_request_is_only_a_note() {
        let reason = "unloaded on request; load it again to serve it";
        let mut away = model("defects", ModelState::Unavailable);
        away.reason = Some(reason.to_owned());
        let ready = model("add", ModelState::Ready);
        let status = Status::of(rows::list(vec![rows::row("press", vec![ready, away])]), 0);
        assert_eq!((status.degraded, status.notes.len()), (false, 1));
        assert!(status.notes[0].starts_with("no node serves defects"), "{:?}", status.notes);
    }

    #[test]
    fn an_isolated_model_is_not_a_problem_and_its_crash_is_a_note() {
        let isolated = |killed_by: Option<&str>| {
            let isolation =
                lineside_wire::Isolation { killed_by: killed_by.map(str::to_owned), is_hearsay: false };
            let engine = lineside_wire::EngineInfo { isolation: Some(isolation), ..Default::default() };
            let reason = Some("it ran when this node's process died".to_owned());
            ModelInfo { reason, engine: Some(Box::new(engine)), ..model("weld", ModelState::Ready) }
        };
        let status = |model| Status::of(rows::list(vec![rows::row("press", vec![model])]), 0);
        let suspect = status(isolated(None));
        assert_eq!((suspect.degraded, &suspect.notes[..]), (false, &[][..]));
        let killer = status(isolated(Some("signal 8, SIGFPE")));
        assert!(
            !killer.degraded && killer.notes[0].contains("weld version 1 (signal 8, SIGFPE)"),
            "{:?}",
            killer.notes
        );
    }

    #[test]
    fn a_note_leaves_the_cluster_healthy() {
        let mut status =
            Status::of(rows::list(vec![rows::row("press", vec![model("add", ModelState::Ready)])]), 0);
        status.notes = vec!["a key ends".to_owned()];
        let text = status.text();
        assert!(!status.degraded && text.ends_with("\nnote     a key ends\n"), "{text}");
    }

    #[test]
    fn a_cluster_without_a_node_is_degraded() {
        let mut gate = rows::row("gate", Vec::new());
        gate.role = Some(lineside_wire::Role::Gateway);
        gate.member.as_mut().unwrap().role = lineside_wire::Role::Gateway;
        let status = Status::of(rows::list(vec![gate]), 0);
        assert!(status.degraded && status.problems[0].contains("no node"), "{:?}", status.problems);
    }
}
