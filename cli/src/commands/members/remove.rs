//! `lineside members rm`: revokes a machine that is gone for good.

use clap::Args;
use lineside_client::Standing;

use crate::{
    commands::{
        certs::{local_authority::AuthorityArgs, revoke::RevokeArgs},
        connect::{members_from_here, select},
    },
    exit::{Exit, Failure, Outcome},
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
        let rows = members_from_here(&ca.settings.clone().load(Vec::new())?.config)?;
        let row = select(&rows, &name)?;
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
