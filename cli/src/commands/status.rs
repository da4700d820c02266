//! `lineside status`: in one look, whether the cluster is well. The exit code says it too.

mod keys;
mod trust;

use std::{
    fmt::Write as _,
    net::SocketAddr,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use clap::Args;
use lineside_client::{Roster, Standing};
use lineside_wire::{ClusterStatus, MemberRow, MembersResult, ModelInfo, ModelState, Role};
use serde::Serialize;

use super::{
    connect::{ConnectArgs, label, members},
    members::newest_trust,
};
use crate::{
    exit::{Exit, Outcome},
    output::{self, Format, FormatArgs, ago, first},
};

/// `lineside status`.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl StatusArgs {
    /// Says how the cluster is.
    pub(crate) fn run(self) -> Outcome {
        let output = self.format.output;
        self.connect.run(async move |client| {
            let list = members(client).await?;
            let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
            let mut status = Status::of(list, now);
            status.notes.extend(keys::ending(client.credentials().identity().trust().keys(), now));
            match output {
                Format::Json => output::json(&status)?,
                Format::Table => output::data(status.text())?,
            }
            Ok(if status.degraded { Exit::Degraded } else { Exit::Ok })
        })
    }
}

/// How the cluster is.
#[derive(Debug, Serialize)]
struct Status {
    #[serde(flatten)]
    numbers: ClusterStatus,
    answered_by_name: String,
    /// Where gateways serve HTTP.
    gateways: Vec<SocketAddr>,
    /// Deprecated: the same under the name that releases before `gateways` wrote.
    doors: Vec<SocketAddr>,
    /// The number of the newest trust list.
    trust: u64,
    /// Members with the authority's key.
    authorities: Vec<String>,
    degraded: bool,
    problems: Vec<String>,
    /// What is no problem yet.
    notes: Vec<String>,
}

impl Status {
    /// `now` is in seconds since 1970.
    fn of(list: MembersResult, now: u64) -> Self {
        let roster = Roster::new(list);
        let rows = roster.rows();
        let numbers = roster.status();
        let answering = rows.iter().find(|row| row.node == numbers.answered_by);
        let mut problems: Vec<_> = rows.iter().filter_map(|row| trouble(rows, row)).collect();
        problems.extend(trust::troubles(rows, now));
        problems.extend(trust::clocks(rows, numbers.answered_by));
        let missed =
            roster.models().iter().filter(|model| model.state != ModelState::Ready && !on_demand(model));
        let (ordered, missed): (Vec<_>, Vec<_>) = missed.partition(|model| by_order(model));
        problems.extend(missed.into_iter().map(nowhere));
        problems.extend(rows.iter().flat_map(|row| not_served(&roster, row)));
        problems.extend(roster.ready().err());
        let is_gateway = |row: &&MemberRow| row.state.parse().is_ok_and(Standing::is_present);
        let gateways: Vec<_> =
            rows.iter().filter(is_gateway).filter_map(|row| row.member.as_ref()?.http).collect();
        Self {
            answered_by_name: answering.map(|row| label(rows, row)).unwrap_or_default(),
            numbers,
            doors: gateways.clone(),
            gateways,
            trust: newest_trust(rows),
            authorities: trust::holders(rows),
            degraded: !problems.is_empty(),
            problems,
            notes: ordered
                .into_iter()
                .map(nowhere)
                .chain(rows.iter().filter_map(|row| cordon(rows, row)))
                .chain(roster.models().iter().filter_map(killer))
                .chain(unshared(rows))
                .collect(),
        }
    }

    fn text(&self) -> String {
        let ClusterStatus { cluster, alive, not_alive, models_ready, models, in_flight, slots, .. } =
            self.numbers;
        let verdict = if self.degraded { "degraded" } else { "well" };
        let gateways: Vec<_> = self.gateways.iter().map(|gateway| format!("http://{gateway}")).collect();
        let gateways = if gateways.is_empty() { "none".to_owned() } else { gateways.join(", ") };
        let authorities = if self.authorities.is_empty() {
            "nobody here has the authority's key".to_owned()
        } else {
            format!("the authority's key is on {}", self.authorities.join(", "))
        };
        let mut text = format!(
            "cluster  {} is {verdict}, says {}\nmembers  {alive} alive, {not_alive} not\nmodels   {models_ready} of \
             {models} ready\nload     {in_flight} in flight, {slots} slots\ngateways {gateways}\ntrust    list {}, \
             {authorities}\n",
            cluster.short(),
            self.answered_by_name.replace(|c: char| c.is_control(), "?"),
            self.trust,
        );
        let problems = self.problems.iter().map(|problem| ("problem", problem));
        for (kind, line) in problems.chain(self.notes.iter().map(|note| ("note", note))) {
            // Names and reasons come from other machines.
            let line = line.replace(|c: char| c.is_control(), "?");
            writeln!(text, "{kind:<7}  {line}").expect("writing to memory does not fail");
        }
        text
    }
}

/// What is wrong with a member. One that left in good order, or was shut out, is missed by nobody.
fn trouble(rows: &[MemberRow], row: &MemberRow) -> Option<String> {
    let name = label(rows, row);
    let seen = ago(Duration::from_millis(row.seen_ms_ago));
    match row.state.parse() {
        Ok(Standing::Alive | Standing::Left | Standing::Revoked) => None,
        Ok(standing @ (Standing::Suspect | Standing::Down)) => {
            Some(format!("{name} ({}) is {standing}, last seen: {seen}", row.address))
        }
        Err(_) => {
            Some(format!("{name} ({}) is {:?}, which this release does not know", row.address, row.state))
        }
    }
}

/// That an operator keeps work from a member: on purpose, and easily forgotten.
fn cordon(rows: &[MemberRow], row: &MemberRow) -> Option<String> {
    row.member.as_ref().filter(|member| member.cordoned && row.state == "alive")?;
    let name = label(rows, row);
    Some(format!("{name} is cordoned: it takes no new work until `lineside undrain {name}`"))
}

/// Nodes that keep their models to themselves, where there is another one that could have them.
fn unshared(rows: &[MemberRow]) -> Option<String> {
    let is_node =
        |row: &&MemberRow| row.state == "alive" && row.role == Some(Role::Node) && row.member.is_some();
    let nodes: Vec<_> = rows.iter().filter(is_node).collect();
    let keeps = |row: &&&MemberRow| row.member.as_ref().is_some_and(|member| member.shared.is_none());
    let names: Vec<_> = nodes.iter().filter(keeps).map(|row| label(rows, row)).collect();
    (nodes.len() > 1 && !names.is_empty()).then(|| {
        format!(
            "{} copies no models from the others, nor they from it: node.share = true there changes that",
            first(&names)
        )
    })
}

/// That a model serves nowhere.
fn nowhere(model: &ModelInfo) -> String {
    let reason = model.reason.as_deref().unwrap_or(model.state.as_str());
    format!("no node serves {} version {}: {reason}", model.name, model.version)
}

/// That an input has ended the process of a model: it serves on, and whoever sends or exports it should know.
fn killer(model: &ModelInfo) -> Option<String> {
    let end = model.engine.as_ref()?.isolation.as_ref()?.killed_by.as_ref()?;
    let ModelInfo { name, version, .. } = model;
    Some(format!(
        "an input has ended the process of {name} version {version} ({end}); the nodes' logs say when"
    ))
}

/// Whether it was unloaded on request, or nobody has asked for it yet where only what is asked for is loaded.
fn by_order(model: &ModelInfo) -> bool {
    model.state == ModelState::Unavailable && model.reason.as_deref().is_some_and(lineside_node::is_by_order)
}

/// Whether a request would have it loaded: then it is missed by nobody.
fn on_demand(model: &ModelInfo) -> bool {
    model.engine.as_ref().is_some_and(|engine| engine.on_demand)
}

/// What one node does not serve as it should, while the cluster does: a version that is loaded elsewhere, and files that it
/// could not load in the place of what it serves.
fn not_served(roster: &Roster, row: &MemberRow) -> Vec<String> {
    let is_present = row.state.parse().is_ok_and(Standing::is_present);
    let Some(member) = row.member.as_ref().filter(|member| is_present && !member.draining) else {
        return Vec::new();
    };
    let name = label(roster.rows(), row);
    let served = |own: &ModelInfo| {
        let mut models = roster.models().iter().filter(|model| model.state == ModelState::Ready);
        models.any(|model| model.name == own.name && model.version == own.version)
    };
    let trouble = |own: &ModelInfo| {
        let model = &own.name;
        let version = own.version;
        let state = own.state.as_str();
        match (own.state, &own.reason) {
            // By order, too.
            (_, Some(reason)) if lineside_member::is_by_removal(reason) => None,
            // It serves as it should, elsewhere.
            (ModelState::Ready, _)
                if own.engine.as_ref().is_some_and(|engine| engine.isolation.is_some()) =>
            {
                None
            }
            (ModelState::Ready, reason) => {
                reason.as_ref().map(|reason| format!("{name} serves {model} version {version}, but {reason}"))
            }
            _ if on_demand(own) || by_order(own) || !served(own) => None,
            (_, reason) => {
                let reason = reason.as_deref().unwrap_or(state);
                Some(format!("{name} does not serve {model} version {version}: {reason}"))
            }
        }
    };
    member.models.iter().filter_map(trouble).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{connect::tests as rows, models::tests::model};

    #[test]
    fn a_cluster_is_well_when_all_are_alive_and_every_model_serves() {
        let mut press = rows::row("press", vec![model("add", ModelState::Ready)]);
        press.member.as_mut().unwrap().http = Some(([10, 0, 0, 7], 8080).into());
        let mut gone = rows::row("gone", Vec::new());
        gone.state = "left".to_owned();
        let status = Status::of(rows::list(vec![press, gone]), 0);
        assert_eq!((status.degraded, &status.problems[..]), (false, &[][..]));
        let text = status.text();
        assert!(
            text.starts_with("cluster  01010101 is well, says press\nmembers  1 alive, 1 not\n"),
            "{text}"
        );
        assert!(
            text.ends_with(
                "load     3 in flight, 4 slots\ngateways http://10.0.0.7:8080\ntrust    list 0, nobody here has the authority's key\n"
            ),
            "{text}"
        );
    }

    #[test]
    fn a_member_that_is_down_or_a_model_that_nobody_serves_degrades_it() {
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
    fn a_node_that_serves_less_than_the_others_degrades_it() {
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
    fn what_was_unloaded_on_request_is_noted() {
        let reason = "unloaded on request; load it again to serve it";
        assert!(lineside_node::is_by_order(reason) && !lineside_node::is_by_order("it is no ONNX model"));
        let mut away = model("defects", ModelState::Unavailable);
        away.reason = Some(reason.to_owned());
        let ready = model("add", ModelState::Ready);
        let status = Status::of(rows::list(vec![rows::row("press", vec![ready, away])]), 0);
        assert_eq!((status.degraded, status.notes.len()), (false, 1));
        assert!(status.notes[0].starts_with("no node serves defects"), "{:?}", status.notes);
    }

    #[test]
    fn a_model_in_a_process_of_its_own_is_no_problem_and_what_killed_one_is_noted() {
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
    fn what_is_only_to_be_noticed_leaves_it_well() {
        let mut status =
            Status::of(rows::list(vec![rows::row("press", vec![model("add", ModelState::Ready)])]), 0);
        status.notes = vec!["a key ends".to_owned()];
        let text = status.text();
        assert!(!status.degraded && text.ends_with("\nnote     a key ends\n"), "{text}");
    }

    #[test]
    fn a_cluster_without_a_node_is_not_well() {
        let mut gate = rows::row("gate", Vec::new());
        gate.role = Some(lineside_wire::Role::Gateway);
        gate.member.as_mut().unwrap().role = lineside_wire::Role::Gateway;
        let status = Status::of(rows::list(vec![gate]), 0);
        assert!(status.degraded && status.problems[0].contains("no node"), "{:?}", status.problems);
    }
}
