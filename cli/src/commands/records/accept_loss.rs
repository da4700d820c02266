//! `lineside records accept-loss`: gives up the records of a machine that is gone.

use clap::Args;
use lineside_certs::roles;
use lineside_client::AskError;
use lineside_wire::{FaultCode, NodeId, display::printable};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::CommonArgs;
use crate::{
    commands::connect::call_failed,
    exit::{Exit, Failure, Outcome},
};

#[derive(Debug, Args)]
pub(super) struct AcceptLossArgs {
    /// The member's name or id prefix, as `lineside status` gives it
    member: String,
    #[command(flatten)]
    common: CommonArgs,
}

/// The result of `records.accept_loss`.
#[derive(Deserialize, Serialize)]
struct AcceptedLoss {
    node: NodeId,
    name: String,
}

impl AcceptLossArgs {
    pub(super) fn run(self) -> Outcome {
        let (format, params) = (self.common.format(), json!({"member": self.member}));
        self.common.connect.run_for(Some(roles::RECORDS_ACCEPT_LOSS), async move |client| {
            let node = client.roster().status().answered_by;
            let result = client.ask_member(node, roles::RECORDS_ACCEPT_LOSS, &params).await;
            let accepted: AcceptedLoss = result.map_err(|error| match &error {
                AskError::Refused { fault, .. } if fault.code == FaultCode::InvalidParams => {
                    let remedy = "`lineside status` names the records that are missing";
                    Failure::new(Exit::Failure, "nothing was changed", &fault.message, remedy)
                }
                _ => call_failed(&error),
            })?;
            let name = printable(&accepted.name);
            let text = format!("accepted the loss of the records of {name} ({})\n", accepted.node.short());
            format.write(text, &accepted)?;
            Ok(Exit::Ok)
        })
    }
}
