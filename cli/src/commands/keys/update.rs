//! `lineside keys update`: changes a key's policy, and keeps its secret.

use clap::Args;
use lineside_certs::ApiKeyRow;

use super::live_key;
use crate::{
    commands::{
        certs::local_authority::AuthorityArgs,
        connect::local_user,
        policy::{self, PolicyArgs},
        unusable::unusable_authority,
    },
    exit::Outcome,
    output::Format,
};

const WHAT: &str = "cannot update the API key";

/// `lineside keys update`.
#[derive(Debug, Args)]
#[command(mut_group(policy::GROUP, |group| group.required(true)), after_help = policy::UPDATE_HELP)]
pub(crate) struct UpdateArgs {
    /// The key's id, id prefix or name from `lineside keys list`, or the key itself
    #[arg(value_name = "ID|NAME")]
    what: String,
    #[command(flatten)]
    policy: PolicyArgs,
    #[command(flatten)]
    ca: AuthorityArgs,
}

impl UpdateArgs {
    pub(super) fn run(self, format: Format) -> Outcome {
        let ca = self.ca.open(WHAT)?;
        let before = live_key(&ca, &self.what, WHAT)?;
        let after = ApiKeyRow { policy: self.policy.apply(before.policy.clone(), WHAT)?, ..before.clone() };
        let updated = ca.authority.update_key(&local_user(), after.id, &after.policy, ca.now);
        updated.map_err(|error| unusable_authority(WHAT, &error))?;
        let line =
            format!("updated {} ({}): {}\n", after.id, after.name, before.policy.difference(&after.policy));
        format.write(line, &after.describe())?;
        Ok(ca.confirm("gateways apply the previous policy"))
    }
}
