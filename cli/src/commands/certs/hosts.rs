//! `lineside certs add-host | resume`: replicates and restores the CA, so that it survives the loss of a machine.

use std::{sync::Arc, time::Duration};

use clap::Args;
use lineside_certs::{Credentials, Identity, IssuedRow, Subject, roles};
use lineside_client::{Client, Standing};
use lineside_mesh::{CallFailure, Destination, Outbound};
use lineside_wire::{Empty, MemberRow, NodeId, PayloadBuilder, Role, decode_part, display::printable};
use tokio::time::timeout;

use super::local_authority::{AuthorityArgs, LocalAuthority};
use crate::{
    commands::{
        connect::{connect, identity_here, members_from_here, running_here, runtime},
        unusable::{unusable_authority, unusable_identity},
    },
    config::Config,
    exit::{Exit, Failure, Outcome},
    member::HostAdded,
    output::{self, Format},
};

/// The timeout of a transfer. The member writes a few files, and derives the key of each encrypted one.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);

/// Shortest prefix that counts as an id: the length that `lineside members` shows.
const ID_PREFIX_MIN: usize = 8;

/// `lineside certs add-host`.
#[derive(Debug, Args)]
pub(crate) struct AddHostArgs {
    /// The member's name, or its id or at least the first 8 digits of that
    #[arg(value_name = "NODE")]
    member: String,
    #[command(flatten)]
    ca: AuthorityArgs,
}

impl AddHostArgs {
    pub(super) fn run(self, format: Format) -> Outcome {
        let what = format!("cannot make {:?} a CA host", self.member);
        let ca = self.ca.open(&what)?;
        let rows = members_from_here(&ca.config)?;
        let row = choose(&rows, &self.member)
            .map_err(|(why, remedy)| Failure::new(Exit::Failure, &what, why, remedy))?;
        let here = identity_here(&ca.config)?;
        if row.node == here.identity().node() {
            return Err(Failure::new(Exit::Failure, what, "it is this machine", "name another member"));
        }
        let admin =
            ca.authority.issue(&Subject::local_admin(here.identity().node(), here.identity().name()), ca.now);
        let admin = admin.map_err(|error| unusable_authority(&what, &error))?;
        let admin = Identity::of(&admin).map_err(|error| unusable_identity(&what, &error))?;
        let admin = Credentials::new(Arc::new(admin), here.clock().clone());
        let HostAdded { problem } = runtime()?.block_on(async {
            let client = Box::pin(connect(&admin, &[row.address.to_string()])).await?;
            let added = Box::pin(transfer(&ca, &client, row, &what)).await;
            client.close().await;
            added
        })?;
        let name = printable(&row.name);
        let json =
            serde_json::json!({"node": row.node, "name": name, "encrypted": ca.locked, "problem": problem});
        let Some(problem) = problem else {
            format.write(format_args!("{name} ({}) is a CA host\n", row.node), &json)?;
            return Ok(Exit::Ok);
        };
        format.write(format_args!("{name} ({}) has the CA, but cannot sign yet\n", row.node), &json)?;
        output::note(format_args!("\nwarning: {problem}"));
        Ok(Exit::Degraded)
    }
}

/// `lineside certs resume`.
pub(super) fn resume(args: AuthorityArgs, format: Format) -> Outcome {
    let what = "cannot resume the CA";
    let ca = args.open(what)?;
    let own = ca.own();
    let revoked = ca.authority.resume(own.as_ref().and_then(|own| own.trust().signed()), ca.now);
    let revoked = revoked.map_err(|error| unusable_authority(what, &error))?;
    let json = serde_json::json!({"revoked": revoked});
    if revoked.is_empty() {
        format.write("the CA is not waiting for another member\n", &json)?;
        return Ok(Exit::Ok);
    }
    let ids: Vec<_> = revoked.iter().map(ToString::to_string).collect();
    format.write(
        format_args!("the CA signs again, and has revoked the replaced node {}\n", ids.join(", ")),
        &json,
    )?;
    Ok(ca.confirm("no member learns of it"))
}

/// Returns placeholder rows for members whose certificates another CA host issued, so that they can be selected by
/// name.
pub(super) fn admitted_elsewhere(config: &Config, issued: &[IssuedRow], now: u64) -> Vec<IssuedRow> {
    // Without a member list, a full id still works.
    let members = running_here(config).ok().and_then(|_| members_from_here(config).ok()).unwrap_or_default();
    let unknown = members.into_iter().filter(|member| {
        // Otherwise a running member with only expired certificates here would lose its name to another of the same
        // name.
        let is_present = member.state.parse().is_ok_and(Standing::is_present);
        !issued.iter().any(|row| row.node == member.node && (!is_present || now < row.not_after))
    });
    let rows = unknown.map(|member| IssuedRow {
        serial: String::new(),
        node: member.node,
        role: member.role.unwrap_or(Role::Node),
        revoked: is_revoked(&member).then_some(0),
        name: printable(&member.name),
        generation: 0,
        issued: 0,
        not_after: u64::MAX,
    });
    rows.collect()
}

/// Returns whether a member is known to have had the CA key, from the member list or a transfer in the audit log.
pub(super) fn was_host(ca: &LocalAuthority, node: lineside_wire::NodeId) -> bool {
    let members =
        running_here(&ca.config).ok().and_then(|_| members_from_here(&ca.config).ok()).unwrap_or_default();
    let logs = super::audit::FILES
        .map(|name| std::fs::read_to_string(ca.directory().join(name)).unwrap_or_default());
    let is_transfer = |line: &str| line.contains(r#""event":"ca_key_"#) && line.contains(&node.to_string());
    members.iter().any(|row| row.node == node && row.member.as_ref().is_some_and(|member| member.authority))
        || logs.iter().flat_map(|log| log.lines()).any(is_transfer)
}

/// Sends the CA. The dial names the node id, so the handshake fails with anyone else at that address.
async fn transfer(
    ca: &LocalAuthority,
    client: &Client,
    row: &MemberRow,
    what: &str,
) -> Result<HostAdded, Failure> {
    let packed =
        ca.authority.export(row.node, &row.name, ca.now).map_err(|error| unusable_authority(what, &error))?;
    let mut payload = PayloadBuilder::new();
    payload.push(packed.into());
    let call = Outbound { payload, ..Outbound::new(roles::CERTS_HOST, Empty {}) };
    let call = client.pool().transport().call(Destination::from(row), call);
    let unknown =
        |why: String| Failure::new(Exit::Unreachable, what, why, "it may have the key: repeat the command");
    match timeout(TRANSFER_TIMEOUT, call)
        .await
        .map_err(|_| unknown("it did not respond in time".to_owned()))?
    {
        Ok(reply) => decode_part(&reply.result).map_err(|fault| unknown(fault.message)),
        Err(CallFailure::Fault { fault, .. }) => Err(Failure::new(Exit::Failure, what, fault.message, "")),
        Err(failure) => Err(unknown(failure.to_string())),
    }
}

/// Finds the one running member with this name or id. The error is a reason and a remedy.
///
/// Members choose their names, so one may use another's name or id as its name. A name therefore never takes precedence
/// over an id, and a member that is down still makes its name ambiguous.
fn choose<'a>(rows: &'a [MemberRow], wanted: &str) -> Result<&'a MemberRow, (String, &'static str)> {
    let is_id = wanted.parse::<NodeId>().is_ok();
    let digits = wanted.to_ascii_lowercase();
    let by_id = |row: &MemberRow| ID_PREFIX_MIN <= digits.len() && row.node.to_string().starts_with(&digits);
    let by_name = |row: &MemberRow| !is_id && !wanted.is_empty() && row.name == wanted;
    let found: Vec<&MemberRow> =
        rows.iter().filter(|row| !is_revoked(row) && (by_id(row) || by_name(row))).collect();
    match found[..] {
        [row] if row.state.parse().is_ok_and(Standing::is_present) => Ok(row),
        [row] => Err((format!("its state is {}", row.state), "start it first")),
        [] => Err(("no member has this name or id".to_owned(), "`lineside members` lists them")),
        _ => {
            let ids: Vec<_> = found.iter().map(|row| format!("{} at {}", row.node, row.address)).collect();
            let remedy = "pass the full id, which `lineside certs show` prints on that machine";
            Err((format!("it is ambiguous: {}", ids.join(", ")), remedy))
        }
    }
}

fn is_revoked(row: &MemberRow) -> bool {
    row.state.parse().is_ok_and(|state: Standing| state == Standing::Revoked)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::connect::tests as rows;

    fn row(id: u8, name: &str, state: &str) -> MemberRow {
        MemberRow {
            node: NodeId::from_bytes([id; 16]),
            state: state.to_owned(),
            ..rows::row(name, Vec::new())
        }
    }

    #[test]
    fn a_member_that_copies_a_name_or_id_never_gets_the_key() {
        let weld = NodeId::from_bytes([0x1a; 16]).to_string();
        let rows = [
            row(0x1a, "weld", "alive"),
            row(2, "weld", "revoked"),
            row(3, &weld, "alive"),
            row(4, &weld[..8], "alive"),
            row(5, "paint", "down"),
            row(6, "paint", "alive"),
        ];
        let chosen =
            |wanted: &str| choose(&rows, wanted).map(|row| row.node.as_bytes()[0]).map_err(|(why, _)| why);
        for wanted in ["weld", &weld, &weld[..9]] {
            assert_eq!(chosen(wanted), Ok(0x1a), "{wanted}");
        }
        for (wanted, why) in
            [(&weld[..8], "ambiguous"), ("paint", "ambiguous"), ("05050505", "down"), ("1a", "no member")]
        {
            assert!(chosen(wanted).unwrap_err().contains(why), "{wanted}");
        }
    }
}
