//! Finds what only one member holds, for `status --redundancy` and for the commands that stop or remove a member.

use std::{collections::BTreeMap, fmt::Write as _, time::Duration};

use lineside_certs::roles;
use lineside_client::{Client, Standing};
use lineside_diagnosis::redundancy::{Holdings, Loss, LossKind, MachineLosses, losses};
use lineside_wire::{
    Empty, MemberRow, ModelState, NodeId, display::printable, time::unix_seconds, wall_clock,
};
use tokio::time::timeout;

use super::connect::{connect, identity_here, running_here, runtime};
use crate::{config::Config, output};

/// Timeout for a member's report. No command fails or hangs because a member does not report.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the holdings of each present member that reports them in time.
pub(super) async fn holdings(client: &Client, rows: &[MemberRow]) -> BTreeMap<NodeId, Holdings> {
    let present = rows.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
    let responses = client.pool().ask_all(present, roles::MEMBER_HOLDINGS, &Empty {}, TIMEOUT).await;
    responses.into_iter().filter_map(|(row, holdings)| Some((row.node, holdings.ok()?))).collect()
}

/// Returns what the cluster would lack without one member.
pub(super) async fn without(client: &Client, rows: &[MemberRow], row: &MemberRow) -> MachineLosses {
    let holdings = Box::pin(holdings(client, std::slice::from_ref(row))).await;
    let now = unix_seconds(wall_clock());
    losses(rows, row, holdings.get(&row.node), now)
}

/// Warns on stderr of what is out of service while a member is stopped. `when` begins the sentence.
pub(super) fn warn_of_stop(when: &str, losses: &[Loss]) {
    // Files are of use only to the member that has them.
    warn(when, losses.iter().filter(|loss| loss.kind != LossKind::Files));
}

/// Warns on stderr of what the cluster loses by revoking a node, if the local member lists that node.
pub(super) fn warn_of_revocation(config: &Config, node: NodeId) {
    let (Ok(member), Ok(identity), Ok(runtime)) = (running_here(config), identity_here(config), runtime())
    else {
        return;
    };
    let query = async {
        let client = connect(&identity, &[member.members.to_string()]).await.ok()?;
        let roster = client.roster();
        let machine = match roster.rows().iter().find(|row| row.node == node) {
            Some(row) if row.state.parse().is_ok_and(Standing::is_present) => {
                Some(without(&client, roster.rows(), row).await)
            }
            Some(row) => Some(losses_of_absent(config, roster.rows(), row)),
            None => None,
        };
        client.close().await;
        machine
    };
    if let Ok(Some(machine)) = runtime.block_on(async { timeout(2 * TIMEOUT, Box::pin(query)).await }) {
        warn(&format!("without {}", machine.name), machine.losses.iter());
    }
}

/// Returns what the cluster lacks without an absent member, which cannot report its holdings.
fn losses_of_absent(config: &Config, rows: &[MemberRow], row: &MemberRow) -> MachineLosses {
    let mut last = MemberRow { state: Standing::Alive.as_str().to_owned(), ..row.clone() };
    if let Some(member) = &mut last.member {
        member.draining = false;
        // Nothing is loaded there any more, so any other replica is as good, also one that loads on demand.
        for model in &mut member.models {
            model.state = ModelState::Unavailable;
            model.engine.get_or_insert_default().on_demand = true;
        }
    }
    // A replacement with the same name has taken over its stations.
    let is_replaced = rows
        .iter()
        .any(|other| other.name == row.name && other.state.parse().is_ok_and(Standing::is_present));
    let stations = config.stations.iter().filter(|station| station.member == row.name && !is_replaced);
    let holdings =
        Holdings { stations: stations.map(|station| station.name.clone()).collect(), ..Holdings::default() };
    let mut machine = losses(rows, &last, Some(&holdings), 0);
    // If the member is only remembered, it is unknown whether it had a gateway.
    if row.member.as_ref().is_none_or(|member| member.gateway || member.software.is_empty()) {
        let what = "any records and unreplicated jobs that it kept, until its backup is restored".to_owned();
        machine.losses.push(Loss {
            kind: LossKind::Unknown,
            name: String::new(),
            what,
            remedy: String::new(),
        });
    }
    machine
}

fn warn<'a>(when: &str, losses: impl Iterator<Item = &'a Loss>) {
    let (models, others): (Vec<&Loss>, Vec<&Loss>) =
        losses.partition(|loss| matches!(loss.kind, LossKind::Model | LossKind::IdleModel));
    let models: Vec<_> = models.iter().map(|loss| loss.name.clone()).collect();
    let models =
        (!models.is_empty()).then(|| format!("the only replica of {}", output::abbreviated_list(&models)));
    // Names come from other machines.
    for what in models.iter().chain(others.iter().map(|loss| &loss.what)) {
        output::note(printable(&format!("warning: {when}, the cluster lacks {what}")));
    }
}

/// Returns the output of `status --redundancy`.
pub(super) fn text(machines: &[MachineLosses]) -> String {
    let mut text = String::new();
    for MachineLosses { name, losses, .. } in machines {
        let lacks = if losses.is_empty() { " nothing" } else { "" };
        // Names come from other machines. Writing to a String cannot fail.
        let _ = writeln!(text, "\nwithout {}, the cluster would lack{lacks}", printable(name));
        // Consecutive losses with the same remedy share one `fix` line.
        for group in losses.chunk_by(|first, second| first.remedy == second.remedy) {
            for loss in group {
                let _ = writeln!(text, "  {}", printable(&loss.what));
            }
            let _ = writeln!(text, "    fix: {}", group[0].remedy);
        }
    }
    text
}
