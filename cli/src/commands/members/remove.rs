//! `lineside members rm`: revokes a machine that is gone for good.

use clap::Args;
use lineside_client::Standing;
use lineside_discovery::remembered_members;

use crate::{
    commands::{
        certs::{local_authority::AuthorityArgs, revoke::RevokeArgs},
        connect::{members_from_here, select},
    },
    exit::{Exit, Failure, Outcome},
    member::state_directory,
    output::FormatArgs,
};

/// `lineside members rm`.
#[derive(Debug, Args)]
pub(super) struct RemoveArgs {
    /// The member's name, id or id prefix
    name: String,
    #[command(flatten)]
    ca: AuthorityArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl RemoveArgs {
    pub(super) fn run(self) -> Outcome {
        let Self { name, ca, format } = self;
        let config = ca.settings.clone().load(Vec::new())?.config;
        let rows = members_from_here(&config)?;
        // A member that has left is listed only until the local member restarts.
        let mut unlisted = remembered_members(&state_directory(&config));
        unlisted.retain(|node| rows.iter().all(|row| row.node != *node));
        // After a reinstall, the live machine has the same name.
        let gone =
            Vec::from_iter(rows.iter().filter(|row| ["down", "left"].contains(&row.state.as_str())).cloned());
        let row = match select(&gone, &name).or_else(|_| select(&rows, &name)) {
            Err(_) if !unlisted.is_empty() && rows.iter().all(|row| row.name != name) => {
                return RevokeArgs::among(unlisted, name, ca).run(format.output);
            }
            row => row?,
        };
        if row.state.parse().is_ok_and(Standing::is_present) {
            return Err(Failure::new(
                Exit::Failure,
                format!("{name} was not removed"),
                format!("it is {}, and only a member that is down or has left can be removed", row.state),
                format!(
                    "stop it first with `lineside drain {name}`; one that has just died is down within seconds"
                ),
            ));
        }
        RevokeArgs::of_node(row.node, ca).run(format.output)
    }
}
