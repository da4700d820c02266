//! `lineside certs clients | update`: the policies of clients that have a certificate.

use std::collections::BTreeMap;

use clap::Args;
use lineside_certs::AuthorityError;
use lineside_wire::{ClientPolicy, NodeId};
use serde_json::{Value, json};

use super::local_authority::{AuthorityArgs, LocalAuthority};
use crate::{
    commands::{
        connect::local_user,
        policy::{self, PolicyArgs},
        unusable::unusable_authority,
    },
    exit::{Exit, Failure, Outcome},
    output::{self, Format, Table},
};

/// `lineside certs update`.
#[derive(Debug, Args)]
#[command(mut_group(policy::GROUP, |group| group.required(true)), after_help = policy::UPDATE_HELP)]
pub(crate) struct UpdateArgs {
    /// The client's name, id or id prefix from `lineside certs clients`
    #[arg(value_name = "ID|NAME")]
    what: String,
    #[command(flatten)]
    policy: PolicyArgs,
    #[command(flatten)]
    ca: AuthorityArgs,
}

/// The names and policies of the clients that are not revoked.
type Clients = BTreeMap<NodeId, (String, ClientPolicy)>;

impl UpdateArgs {
    pub(super) fn run(self, format: Format) -> Outcome {
        let what = "cannot update the client";
        let ca = self.ca.open(what)?;
        let (node, (name, before)) =
            select(clients(&ca).map_err(|error| unusable_authority(what, &error))?, &self.what)?;
        let after = self.policy.apply(before.clone(), what)?;
        let updated = ca.authority.update_holder(&local_user(), (node, name.clone()), &after, ca.now);
        updated.map_err(|error| unusable_authority(what, &error))?;
        let line = format!("updated {} ({name}): {}\n", node.short(), before.difference(&after));
        format.write(line, &describe(node, &name, &after))?;
        Ok(ca.confirm("members apply the previous policy"))
    }
}

pub(super) fn list(ca: AuthorityArgs, format: Format) -> Outcome {
    let what = "cannot list the clients";
    let clients = clients(&ca.open(what)?).map_err(|error| unusable_authority(what, &error))?;
    let mut table =
        Table::new(["ID", "NAME", "MODELS", "METHODS", "LOCAL-ONLY", "LIMIT", "QUOTA", "PRIORITY"]);
    for (node, (name, policy)) in &clients {
        table.row([
            node.short(),
            name.clone(),
            policy.models.join(","),
            policy.methods.patterns.join(","),
            if policy.methods.local_only { "yes" } else { "no" }.to_owned(),
            policy.limit_text(),
            policy.quota_text(),
            policy.priority.to_string(),
        ]);
    }
    format.write(
        table,
        &Vec::from_iter(clients.iter().map(|(node, (name, policy))| describe(*node, name, policy))),
    )?;
    Ok(Exit::Ok)
}

fn clients(ca: &LocalAuthority) -> Result<Clients, AuthorityError> {
    let all = ca.authority.clients(ca.now)?.certificates.into_iter();
    Ok(all.map(|it| (it.node, (it.name, it.policy))).collect())
}

fn select(mut clients: Clients, wanted: &str) -> Result<(NodeId, (String, ClientPolicy)), Failure> {
    let is_name = clients.values().any(|(name, _)| name == wanted);
    clients.retain(|node, (name, _)| {
        if is_name { name == wanted } else { !wanted.is_empty() && node.to_string().starts_with(wanted) }
    });
    if clients.len() > 1 {
        let ids = output::abbreviated_list(&Vec::from_iter(clients.keys().map(NodeId::short)));
        return Err(Failure::new(
            Exit::Failure,
            format!("{wanted:?} matches {} clients", clients.len()),
            ids,
            "name one by its id",
        ));
    }
    clients.pop_first().ok_or_else(|| {
        let why = "no client's certificate has this name or id prefix";
        Failure::new(
            Exit::Failure,
            format!("there is no client {wanted:?}"),
            why,
            "`lineside certs clients` shows them",
        )
    })
}

fn describe(node: NodeId, name: &str, policy: &ClientPolicy) -> Value {
    let mut client = json!(policy.describe());
    (client["node"], client["name"]) = (node.to_string().into(), name.into());
    client
}
