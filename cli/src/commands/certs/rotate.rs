//! `lineside certs rotate-ca start | status | finish`: replaces the CA without downtime.

use std::collections::BTreeMap;

use anyhow::anyhow;
use clap::{Args, Subcommand};
use lineside_certs::{
    AuthorityError, CertificateRequest, IDENTITY_DIRECTORY, Identity, IssuedRow, Rotation, Subject,
};
use lineside_client::Standing;
use lineside_wire::{MemberRow, NodeId, Role, display::printable};
use serde::Serialize;

use super::local_authority::{AuthorityArgs, LocalAuthority, seconds};
use crate::{
    commands::{
        connect::{members_from_here, running_here},
        unusable::{unusable_authority, unusable_identity},
    },
    exit::{Exit, Failure, OrFail as _, Outcome},
    output::{self, Format, FormatArgs, Table, WithFormat, until},
};

/// The state of a holder that is in no member list, such as a client.
const UNSEEN: &str = "unseen";

/// `lineside certs rotate-ca …`.
#[derive(Debug, Subcommand)]
pub(crate) enum RotateCommand {
    /// Create the next CA, which signs from now on; the old one stays trusted
    Start(WithFormat<AuthorityArgs>),
    /// Show who still has a certificate of the old CA
    Status(StatusArgs),
    /// Stop trusting the old CA
    Finish(WithFormat<FinishArgs>),
}

/// `lineside certs rotate-ca status`.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    ca: AuthorityArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// `lineside certs rotate-ca finish`.
#[derive(Debug, Args)]
pub(crate) struct FinishArgs {
    #[command(flatten)]
    ca: AuthorityArgs,
    /// Finish even if some have only a certificate of the old CA; they are locked out and must join again
    #[arg(long)]
    force: bool,
}

/// A holder that has only a certificate of the old CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct OutdatedHolder {
    node: NodeId,
    name: String,
    role: Role,
    generation: u32,
    /// The certificate's expiry, in seconds since 1970. The rotation does not wait for the holder after that.
    ends: u64,
    /// The holder's state in the member list.
    state: String,
}

/// The progress of a rotation.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Progress {
    issuing: u32,
    retiring: Option<u32>,
    behind: Vec<OutdatedHolder>,
    /// Why the member list is unavailable. In that case, only certificates that were issued here are known.
    members_not_asked: Option<String>,
}

impl RotateCommand {
    pub(super) fn run(self) -> Outcome {
        match self {
            Self::Start(WithFormat { args, format }) => start(args, format.output),
            Self::Status(args) => args.run(),
            Self::Finish(WithFormat { args, format }) => args.run(format.output),
        }
    }
}

fn start(args: AuthorityArgs, format: Format) -> Outcome {
    let (text, ca) = begin(args)?;
    format.write(text, &generations_json(&ca)?)?;
    output::note(format_args!(
        "\nMembers renew automatically within minutes, or when they come back.\nYour backups lack the new \
         key: lineside backup DIR{flag}\nSend it to each other CA host: lineside certs add-host NAME{flag}\n\
         Then: lineside certs rotate-ca status{flag}, and finish",
        flag = ca.config.data_dir_flag(),
    ));
    ca.warn_of_passphrase();
    Ok(ca.confirm("no member learns of the new CA"))
}

/// Returns the CA generations as JSON, with the same keys as `status`.
fn generations_json(ca: &LocalAuthority) -> Result<serde_json::Value, Failure> {
    let rotation = ca.authority.rotation(ca.now);
    let rotation = rotation.map_err(|error| fail("cannot read the rotation's status", &error))?;
    Ok(serde_json::json!({"issuing": rotation.issuing, "retiring": rotation.retiring}))
}

fn begin(args: AuthorityArgs) -> Result<(String, LocalAuthority), Failure> {
    let what = "cannot begin a rotation";
    let ca = args.open(what)?;
    let rotation = ca.authority.rotation_start(ca.now).map_err(|error| fail(what, &error))?;
    let behind = outdated_holders(&rotation, &[], seconds(ca.now));
    let text = format!(
        "generation {} signs from now on; generation {} is trusted until the rotation is finished\n{} to get a new \
         certificate\n",
        rotation.issuing,
        rotation.retiring.unwrap_or_default(),
        holders_have_or_nobody(behind.len()),
    );
    Ok((text, ca))
}

impl StatusArgs {
    fn run(self) -> Outcome {
        let ca = self.ca.open("cannot read the rotation's status")?;
        let progress = Progress::of(&ca)?;
        match self.format.output {
            Format::Json => output::json(&progress)?,
            Format::Table => {
                output::data(progress.text(seconds(ca.now)))?;
                if let Some(why) = &progress.members_not_asked {
                    output::note(format_args!("\nonly certificates that were issued here are known: {why}"));
                }
            }
        }
        Ok(Exit::Ok)
    }
}

impl FinishArgs {
    fn run(self, format: Format) -> Outcome {
        let (text, ca) = self.finish()?;
        format.write(text, &generations_json(&ca)?)?;
        Ok(ca.confirm("no member learns of it"))
    }

    fn finish(self) -> Result<(String, LocalAuthority), Failure> {
        let what = "cannot finish the rotation";
        let ca = self.ca.open(what)?;
        ensure_own_renewal(&ca, self.force)?;
        let progress = Progress::of(&ca)?;
        if !self.force {
            progress.check_all_renewed(seconds(ca.now))?;
        }
        let rotation = ca.authority.rotation_finish(ca.now).map_err(|error| fail(what, &error))?;
        let mut text = format!(
            "generation {} is the only CA now; the key of generation {} is removed, and its unused tokens \
             are revoked\n",
            rotation.issuing,
            progress.retiring.unwrap_or_default(),
        );
        for behind in &progress.behind {
            text.push_str(&format!("  locked out, must join again: {}\n", behind.label()));
        }
        Ok((text, ca))
    }
}

/// Ensures that this machine is not locked out, even with `--force`, because nobody else could tell the cluster about
/// the new CA. If no local member runs, renews its certificate now. A running member renews it by itself.
fn ensure_own_renewal(ca: &LocalAuthority, force: bool) -> Result<(), Failure> {
    let what = "cannot finish the rotation";
    let rotation = ca.authority.rotation(ca.now).map_err(|error| fail(what, &error))?;
    let own = ca.own().filter(|own| own.role().is_member() && own.cluster() == ca.authority.cluster());
    let Some(own) =
        own.filter(|own| rotation.retiring.is_some() && own.holder().generation < rotation.issuing)
    else {
        return Ok(());
    };
    if running_here(&ca.config).is_err() {
        return renew(ca, &own);
    }
    if force {
        Err(Failure::new(
            Exit::Failure,
            what,
            "this machine has only a certificate of the old CA, and no one else could tell the cluster about \
             the new one",
            "wait a few minutes for the local member to renew it, or stop the member to have it renewed \
             immediately",
        ))
    } else {
        // The check for outdated holders reports this machine.
        Ok(())
    }
}

/// Renews this machine's identity with the local CA key.
fn renew(ca: &LocalAuthority, own: &Identity) -> Result<(), Failure> {
    let what = "cannot renew the certificate of this machine";
    let subject = Subject { role: own.role(), node: own.node(), name: own.name().to_owned() };
    let request = CertificateRequest::new();
    let signed = ca.authority.sign(request.csr(), &subject, ca.now);
    let signed = signed.map_err(|error| fail(what, &error))?;
    let issued = request.renew(own, &signed).or_fail(Exit::Failure, what, "")?;
    let directory = ca.config.data_dir().join(IDENTITY_DIRECTORY);
    Identity::store_renewed(&directory, &issued).map_err(|error| unusable_identity(what, &error))
}

fn fail(what: &str, error: &AuthorityError) -> Failure {
    unusable_authority(what, error)
}

impl Progress {
    fn of(ca: &LocalAuthority) -> Result<Self, Failure> {
        let what = "cannot read the rotation's status";
        let rotation = ca.authority.rotation(ca.now).map_err(|error| fail(what, &error))?;
        let member_list = running_here(&ca.config)
            .and_then(|_| members_from_here(&ca.config).map_err(|failure| anyhow!(failure.why().to_owned())));
        let (members, members_not_asked) = match member_list {
            Ok(members) => (members, None),
            Err(why) => (Vec::new(), Some(why.to_string())),
        };
        let behind = outdated_holders(&rotation, &members, seconds(ca.now));
        Ok(Self { issuing: rotation.issuing, retiring: rotation.retiring, behind, members_not_asked })
    }

    fn text(&self, now: u64) -> String {
        let Some(retiring) = self.retiring else {
            return format!("no rotation is in progress; generation {} is the only CA\n", self.issuing);
        };
        let mut text = format!(
            "generation {} signs; generation {retiring} is trusted until the rotation is finished\n",
            self.issuing
        );
        if self.behind.is_empty() {
            text.push_str("all have renewed: it can be finished (lineside certs rotate-ca finish)\n");
            return text;
        }
        text.push_str(&format!(
            "{} a certificate of generation {retiring} only\n\n",
            holders_have(self.behind.len())
        ));
        let mut table = Table::new(["NAME", "ROLE", "NODE", "STATE", "ENDS"]);
        for OutdatedHolder { node, name, role, ends, state, .. } in &self.behind {
            table.row([name.clone(), role.to_string(), node.short(), state.clone(), until(*ends, now)]);
        }
        text + &table.to_string()
    }

    fn check_all_renewed(&self, now: u64) -> Result<(), Failure> {
        let Some(retiring) = self.retiring.filter(|_| !self.behind.is_empty()) else { return Ok(()) };
        let listed = self.behind.iter().map(|behind| {
            format!("{} ({}, expires in {})", behind.label(), behind.state, until(behind.ends, now))
        });
        Err(Failure::new(
            Exit::Failure,
            "the rotation is not finished",
            format!(
                "{} a certificate of generation {retiring} only: {}",
                holders_have(self.behind.len()),
                output::abbreviated_list(&listed.collect::<Vec<_>>()),
            ),
            match self.members_not_asked {
                None => {
                    "wait: they renew automatically while they run; revoke those that are gone, or finish \
                     with --force: they are then locked out and must join again"
                }
                Some(_) => {
                    "start the local member and wait, so that the others can renew; revoke those that are \
                     gone, or finish with --force: they are then locked out and must join again"
                }
            },
        ))
    }
}

impl OutdatedHolder {
    fn label(&self) -> String {
        let name = printable(&self.name);
        format!("{} {name} {}", self.role, self.node.short())
    }
}

fn holders_have_or_nobody(holders: usize) -> String {
    match holders {
        0 => "nobody has".to_owned(),
        holders => holders_have(holders),
    }
}

fn holders_have(holders: usize) -> String {
    match holders {
        1 => "1 holder has".to_owned(),
        holders => format!("{holders} holders have"),
    }
}

/// Returns the holders that have not renewed: the certificates issued here, corrected by the member list. Another CA
/// host may have renewed some of them, and may have issued others.
fn outdated_holders(rotation: &Rotation, members: &[MemberRow], now: u64) -> Vec<OutdatedHolder> {
    if rotation.retiring.is_none() {
        return Vec::new();
    }
    let rows_by_node: BTreeMap<_, _> = members.iter().map(|row| (row.node, row)).collect();
    let reported_generation = |node: NodeId| {
        rows_by_node
            .get(&node)
            .and_then(|row| row.member.as_ref())
            .map(|member| member.certificate_generation)
    };
    let waiting =
        rotation.waiting.iter().filter(|row| reported_generation(row.node) != Some(rotation.issuing));
    let of_row = |row: &IssuedRow| OutdatedHolder {
        node: row.node,
        name: row.name.clone(),
        role: row.role,
        generation: row.generation,
        ends: row.not_after,
        state: rows_by_node.get(&row.node).map_or(UNSEEN, |row| row.state.as_str()).to_owned(),
    };
    let mut behind: Vec<_> = waiting.map(of_row).collect();
    for row in members {
        let Some(member) = &row.member else { continue };
        // Skip absent members: one either does not return with its last known certificate, or is already listed among
        // the issued certificates. Generation 0 means unknown.
        let is_present = row.state.parse().is_ok_and(Standing::is_present);
        let is_old = (1..rotation.issuing).contains(&member.certificate_generation);
        let is_valid = now < member.certificate_expires;
        let is_known = behind.iter().any(|known| known.node == row.node);
        if is_present && is_old && is_valid && !is_known {
            behind.push(OutdatedHolder {
                node: row.node,
                name: row.name.clone(),
                role: member.role,
                generation: member.certificate_generation,
                ends: member.certificate_expires,
                state: row.state.clone(),
            });
        }
    }
    behind
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{
        certs::tests::{TestMachine, issued},
        connect::tests as rows,
    };

    fn member(id: u8, generation: u32, state: &str) -> MemberRow {
        let mut row = rows::row("shown", Vec::new());
        row.node = NodeId::from_bytes([id; 16]);
        row.state = state.to_owned();
        let member = row.member.as_mut().unwrap();
        member.certificate_generation = generation;
        member.certificate_expires = 900;
        row
    }

    fn rotation() -> Rotation {
        let waiting = vec![issued("weld", 1, "0a"), issued("paint", 2, "0b"), issued("camera", 3, "0c")];
        Rotation { issuing: 2, retiring: Some(1), waiting }
    }

    #[test]
    fn outdated_holders_are_the_issued_certificates_corrected_by_the_member_list() {
        // Another CA host has renewed member 1 (weld), and has issued the certificate of member 4. Member 5 is gone.
        let members =
            [member(1, 2, "alive"), member(2, 1, "down"), member(4, 1, "alive"), member(5, 1, "down")];
        let behind = outdated_holders(&rotation(), &members, 50);
        let states: Vec<_> = behind.iter().map(|one| (one.node.as_bytes()[0], one.state.as_str())).collect();
        assert_eq!(states, [(2, "down"), (3, UNSEEN), (4, "alive")]);
        // The rotation does not wait for expired certificates, or for members that report no generation.
        assert_eq!(outdated_holders(&rotation(), &members, 950).len(), 2);
        assert!(
            outdated_holders(&rotation(), &[member(4, 0, "alive")], 50).iter().all(|one| one.name != "shown")
        );
        let none = Rotation { retiring: None, ..rotation() };
        assert_eq!(outdated_holders(&none, &members, 50), []);
    }

    #[test]
    fn outdated_holders_block_the_finish_and_are_named() {
        let behind = outdated_holders(&rotation(), &[], 50);
        let progress = Progress { issuing: 2, retiring: Some(1), behind, members_not_asked: None };
        let failure = progress.check_all_renewed(50).unwrap_err();
        assert_eq!(failure.exit, Exit::Failure);
        let text = failure.text();
        for expected in ["weld", "paint", "camera", "3 holders have", "--force", "join again"] {
            assert!(text.contains(expected), "{text}");
        }
        let table = progress.text(50);
        assert!(table.contains("generation 2 signs") && table.contains("paint"), "{table}");
        let done = Progress { behind: Vec::new(), ..progress };
        assert!(done.check_all_renewed(50).is_ok() && done.text(50).contains("finish"));
        let none = Progress { retiring: None, ..done };
        assert!(none.text(50).contains("no rotation is in progress"));
    }

    #[test]
    fn an_authority_is_rotated_from_start_to_finish() {
        let machine = TestMachine::founded("press");
        assert!(begin(machine.ca()).unwrap().0.contains("generation 2 signs from now on"));
        assert!(begin(machine.ca()).map(drop).unwrap_err().text().contains("already in progress"));
        let progress = Progress::of(&machine.ca().open("").unwrap()).unwrap();
        assert_eq!((progress.issuing, progress.retiring, progress.behind.len()), (2, Some(1), 1));
        assert!(progress.members_not_asked.is_some());

        let finish = |force| FinishArgs { ca: machine.ca(), force }.finish();
        let (text, ca) = finish(false).unwrap();
        assert!(text.contains("generation 2 is the only CA now"), "{text}");
        let after = Progress::of(&ca).unwrap();
        assert_eq!((after.issuing, after.retiring), (2, None));
        assert_eq!(machine.identity().holder().generation, 2, "this machine was left behind");
        assert!(finish(true).map(drop).unwrap_err().text().contains("no rotation is in progress"));
    }

    #[test]
    fn outdated_holders_are_locked_out_only_with_force() {
        let machine = TestMachine::founded("press");
        let ca = machine.ca().open("").unwrap();
        ca.authority.issue(&Subject::new(Role::Node, "weld"), ca.now).unwrap();
        begin(machine.ca()).map(drop).unwrap();
        let finish = |force| FinishArgs { ca: machine.ca(), force }.finish();
        let failure = finish(false).map(drop).unwrap_err();
        assert!(failure.text().contains("weld") && !failure.text().contains("press"), "{}", failure.text());
        let (text, _) = finish(true).unwrap();
        assert!(text.contains("locked out, must join again: node weld") && !text.contains("press"), "{text}");
    }
}
