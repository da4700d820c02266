//! `lineside models copies`: lists the replicas of each version, and the versions that were removed.

use std::{cmp::Reverse, collections::BTreeSet, fmt::Write as _};

use clap::Args;
use lineside_client::Standing;
use lineside_distribution::{Machine, asked_copies, place};
use lineside_wire::{MemberRow, ModelCopy, ModelName, ModelRemoval, SharedModels};
use serde::Serialize;

use super::super::connect::{ConnectArgs, label, members};
use crate::{
    exit::{Exit, Outcome},
    output::{self, Format, FormatArgs, Table, size},
};

/// How many times, and how often, a push polls for the announcement of its replica.
const ANNOUNCEMENT_POLLS: usize = 100;
const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(50);

/// `lineside models copies`.
#[derive(Debug, Args)]
pub(super) struct CopiesArgs {
    /// Only this model
    name: Option<ModelName>,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// The replicas of a version that have the same manifest.
#[derive(Debug, Serialize)]
struct ReplicaSet {
    #[serde(flatten)]
    copy: ModelCopy,
    /// The members that have a replica.
    members: Vec<Holder>,
    /// Whether the version was removed from the cluster.
    removed: bool,
}

#[derive(Debug, Serialize)]
struct Holder {
    name: String,
    /// The replica's state: `by hand` (an operator put the files there), `copy` or `copying`.
    state: &'static str,
}

impl CopiesArgs {
    /// Lists the replicas.
    pub(super) fn run(self) -> Outcome {
        let Self { name, connect, format: FormatArgs { output } } = self;
        connect.run(async move |client| {
            let list = members(client).await?;
            let mut replica_sets = replica_sets(&list.members);
            replica_sets.retain(|set| name.as_ref().is_none_or(|name| set.copy.name == *name));
            match output {
                Format::Json => output::json(&replica_sets)?,
                Format::Table if replica_sets.is_empty() => {
                    output::note(
                        "no member distributes a model: `lineside models` lists what each serves locally",
                    );
                }
                Format::Table => output::data(table(&replica_sets))?,
            }
            Ok(Exit::Ok)
        })
    }
}

fn replica_sets(rows: &[MemberRow]) -> Vec<ReplicaSet> {
    let mut replica_sets: Vec<ReplicaSet> = Vec::new();
    let present = rows.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
    let shared: Vec<(&MemberRow, &SharedModels)> =
        present.filter_map(|row| Some((row, row.member.as_ref()?.shared.as_deref()?))).collect();
    let is_removed = |copy: &ModelCopy| {
        let removals = shared.iter().flat_map(|(_, shared)| &shared.removals);
        let removals = removals.filter(|removal| {
            (&removal.name, removal.version, removal.manifest) == (&copy.name, copy.version, copy.manifest)
        });
        removals.max_by_key(|removal| removal.at_ms).is_some_and(|ModelRemoval { restored, .. }| !restored)
    };
    for (row, copy) in
        shared.iter().flat_map(|(row, shared)| shared.copies.iter().map(move |copy| (*row, copy)))
    {
        let state = match copy {
            ModelCopy { partial: true, .. } => "copying",
            ModelCopy { by_hand: true, .. } => "by hand",
            ModelCopy { .. } => "copy",
        };
        let holder = Holder { name: label(rows, row), state };
        let same = |set: &&mut ReplicaSet| {
            (&set.copy.name, set.copy.version, set.copy.manifest) == (&copy.name, copy.version, copy.manifest)
        };
        match replica_sets.iter_mut().find(same) {
            Some(set) => set.members.push(holder),
            None => replica_sets.push(ReplicaSet {
                copy: copy.clone(),
                members: vec![holder],
                removed: is_removed(copy),
            }),
        }
    }
    replica_sets.sort_by(|a, b| (&a.copy.name, a.copy.version).cmp(&(&b.copy.name, b.copy.version)));
    replica_sets
}

/// Describes which members have or will get the newest version of a model, and why. Empty if no version is distributed.
pub(super) fn placement(rows: &[MemberRow], name: &ModelName) -> String {
    let replica_sets = replica_sets(rows);
    let of_name = replica_sets.iter().filter(|set| set.copy.name == *name && !set.removed);
    // Between two manifests of one version, members choose the older one, and on a tie the one with the lower hash.
    let precedence = |set: &&ReplicaSet| {
        let copy = &set.copy;
        (copy.version, Reverse(copy.changed_ms), Reverse(copy.manifest))
    };
    let Some(ReplicaSet { copy, .. }) = of_name.max_by_key(precedence) else {
        return String::new();
    };
    let present = rows.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
    let sharing: Vec<_> =
        present.filter_map(|row| Some((row, row.member.as_ref()?.shared.as_deref()?))).collect();
    let machines: Vec<_> = sharing.iter().map(|(row, shared)| Machine { node: row.node, shared }).collect();
    let placements = place(copy, &machines);
    let mut text = format!("\n{name} version {} in the cluster\n", copy.version);
    let pipelines = machines.iter().flat_map(|machine| &machine.shared.pipelines);
    let mut own =
        pipelines.clone().filter(|pipeline| pipeline.name == *name && pipeline.version == copy.version);
    if let Some(pipeline) = own.next() {
        let models: Vec<_> = pipeline.models.iter().map(ToString::to_string).collect();
        let _ = writeln!(text, "  its steps use: {}", models.join(", "));
    }
    let users = pipelines.filter(|pipeline| pipeline.models.iter().any(|used| used.name == *name));
    for user in users.map(|pipeline| &pipeline.name).collect::<BTreeSet<_>>() {
        let _ = writeln!(text, "  the pipeline {user} uses {name}");
    }
    for (row, shared) in sharing {
        let Some(placement) = placements.get(&row.node) else { continue };
        let own = shared.copies.iter().find(|own| own.manifest == copy.manifest && own.name == *name);
        let state = match own {
            Some(ModelCopy { partial: true, .. }) => "is copying it",
            Some(_) => "has it",
            None if placement.has() => "gets it",
            None => "does not get it",
        };
        // Writing to a String cannot fail.
        let _ = writeln!(text, "  {} {state}: {}", label(rows, row), placement.as_str());
    }
    let requested = asked_copies(copy, &machines);
    let holders = machines.iter().flat_map(|machine| &machine.shared.copies);
    let mut reasons =
        holders.filter(|own| own.name == *name && own.copies == requested && !own.why_more.is_empty());
    if let Some(ModelCopy { why_more, .. }) = reasons.next() {
        let _ = writeln!(text, "  {requested} replicas are needed for its load: {why_more}");
    }
    text
}

fn table(replica_sets: &[ReplicaSet]) -> Table {
    let mut table = Table::new(["MODEL", "VERSION", "SIZE", "CONTENT", "MEMBERS"]).right([2]);
    for ReplicaSet { copy, members, removed } in replica_sets {
        let members = members.iter().map(|holder| match holder.state {
            "copy" => holder.name.clone(),
            state => format!("{} ({state})", holder.name),
        });
        let mut members = members.collect::<Vec<_>>().join(", ");
        if *removed {
            members += ", removed";
        }
        table.row([
            copy.name.to_string(),
            copy.version.to_string(),
            size(copy.bytes),
            copy.manifest.short(),
            members,
        ]);
    }
    table
}

/// Returns how many nodes will keep a version and how many there are, or `None` while no node announces it.
fn planned_replicas(
    rows: &[MemberRow],
    name: &ModelName,
    version: lineside_wire::ModelVersion,
) -> Option<(usize, usize)> {
    let present = rows.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
    let machines: Vec<_> = present
        .filter_map(|row| Some(Machine { node: row.node, shared: row.member.as_ref()?.shared.as_deref()? }))
        .collect();
    if machines.len() == 1 {
        return Some((1, 1));
    }
    let mut copies = machines.iter().flat_map(|machine| &machine.shared.copies);
    // A replica announces its `place` and `copies` only once it serves.
    let copy = copies.find(|copy| copy.name == *name && copy.version == version && copy.serves)?;
    Some((place(copy, &machines).values().filter(|placement| placement.has()).count(), machines.len()))
}

/// Prints a note on stderr if only one machine will keep a version that was just pushed.
pub(super) async fn note_single_disk(
    client: &lineside_client::Client,
    name: &ModelName,
    version: lineside_wire::ModelVersion,
) {
    // A node serves a version a moment before it announces its replica.
    for _ in 0..ANNOUNCEMENT_POLLS {
        let Ok(list) = members(client).await else { break };
        match planned_replicas(&list.members, name, version) {
            None => tokio::time::sleep(POLL_INTERVAL).await,
            Some((2.., _)) => return,
            Some((_, nodes)) => {
                // On a single machine this is expected, and no cause for a warning.
                let level = if list.members.len() > 1 { "warning" } else { "note" };
                let remedy = if nodes > 1 {
                    "let `copies` and `place` in its model.toml allow two nodes"
                } else {
                    "add a node"
                };
                return output::note(format_args!(
                    "{level}: {name} version {version} will be on one disk only: keep its files, or {remedy}"
                ));
            }
        }
    }
    output::note(format_args!(
        "warning: no replica of {name} version {version} is known yet: keep its files"
    ));
}

#[cfg(test)]
mod tests {
    use lineside_wire::{ContentHash, ModelVersion, testing};

    use super::*;

    fn copy(version: u64, content: u8) -> ModelCopy {
        ModelCopy {
            name: "weld".parse().unwrap(),
            version: ModelVersion(version),
            manifest: ContentHash::from_bytes([content; 32]),
            bytes: 2048,
            memory_bytes: 0,
            origin: testing::node_id("press"),
            since_ms: 1,
            changed_ms: 1,
            copies: 0,
            place: String::new(),
            by_hand: false,
            partial: false,
            serves: true,
            why_more: String::new(),
        }
    }

    fn row(name: &str, copies: Vec<ModelCopy>) -> MemberRow {
        let mut member = testing::member(name, Vec::new());
        member.shared = Some(Box::new(SharedModels { copies, ..SharedModels::default() }));
        testing::row_of(member)
    }

    #[test]
    fn each_manifest_has_a_row_with_its_holders() {
        let press = row("press", vec![ModelCopy { by_hand: true, ..copy(1, 1) }, copy(2, 2)]);
        let paint = row("paint", vec![copy(1, 1), ModelCopy { partial: true, ..copy(2, 2) }]);
        let text = table(&replica_sets(&[press, paint])).to_string();
        let lines: Vec<_> = text.lines().collect();
        assert!(lines[1].contains("2.0 KiB") && lines[1].contains("press (by hand), paint"), "{text}");
        assert!(lines[2].contains("press, paint (copying)"), "{text}");
    }
}
