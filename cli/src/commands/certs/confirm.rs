//! Confirms that the local member has applied a command's change to the trust list. Only that member publishes the
//! change to the cluster.

use std::time::Duration;

use anyhow::anyhow;
use lineside_certs::Trust;
use lineside_client::Client;
use lineside_wire::{Empty, MemberState, method, problem};
use tokio::time::{sleep, timeout};

use super::local_authority::LocalAuthority;
use crate::{
    commands::connect::{identity_here, running_here, runtime},
    exit::Exit,
    member::AddressFile,
    output,
};

/// The confirmation timeout. The member checks for changes twice a second, but an SD card can be slow.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The interval at which the member is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Whether the member has applied a change.
#[derive(Debug, PartialEq, Eq)]
enum ChangeStatus {
    Applied,
    /// The member has not applied the change yet, for this reason.
    Pending(String),
    /// The member cannot apply the change before a restart, for this reason.
    Blocked(String),
}

impl LocalAuthority {
    /// Waits until the local member uses the trust list that this command has signed. If it does not, or no member
    /// runs, prints a warning that includes `until_then`: the consequence in the meantime.
    pub(crate) fn confirm(&self, until_then: &str) -> Exit {
        let flag = self.config.data_dir_flag();
        let running = match running_here(&self.config) {
            Ok(running) => running,
            Err(why) => {
                output::note(format_args!(
                    "\nwarning: {why}:\nthis takes effect at its next start (lineside up{flag}), and until \
                     then {until_then}"
                ));
                return Exit::Ok;
            }
        };
        let Err(why) = self.wait_for(&running) else { return Exit::Ok };
        output::note(format_args!(
            "\nwarning: the local member has not applied this yet: {why}.\nUntil it does, {until_then}. See \
             `lineside status{flag}` and its log, or restart it."
        ));
        Exit::Degraded
    }

    fn wait_for(&self, running: &AddressFile) -> anyhow::Result<()> {
        let signed = self.authority.trust()?;
        let trust = Trust::own(&signed)?;
        if trust.has_revoked(running.node) {
            return Ok(()); // Revoked with --force: its identity can no longer be used to poll it.
        }
        let wanted = trust.stamp().number;
        let runtime = runtime().map_err(|failure| anyhow!(failure.why().to_owned()))?;
        runtime
            .block_on(async {
                let mut last_reason = "it does not respond".to_owned();
                let polling = async {
                    loop {
                        match self.member_state(running).await.map_or_else(
                            |why| ChangeStatus::Pending(why.to_string()),
                            |state| change_status(&state, wanted),
                        ) {
                            ChangeStatus::Applied => return Ok(()),
                            ChangeStatus::Pending(why) => last_reason = why,
                            ChangeStatus::Blocked(why) => return Err(why),
                        }
                        sleep(POLL_INTERVAL).await;
                    }
                };
                let result = timeout(TIMEOUT, polling).await;
                result.unwrap_or(Err(last_reason))
            })
            .map_err(anyhow::Error::msg)
    }

    /// Fetches the member's state. The identity is read from disk each time, because the change may have invalidated
    /// the previous one.
    async fn member_state(&self, running: &AddressFile) -> anyhow::Result<MemberState> {
        let identity = identity_here(&self.config).map_err(|failure| anyhow!(failure.why().to_owned()))?;
        let client = Client::connect(identity, [running.members]).await?;
        let state = client.ask_member(running.node, method::MEMBER_STATE, &Empty {}).await;
        client.close().await;
        state.map_err(anyhow::Error::from)
    }
}

/// Derives the change's status from the member's state. `wanted` is the number of the new trust list.
fn change_status(state: &MemberState, wanted: u64) -> ChangeStatus {
    if wanted <= state.trust.number {
        ChangeStatus::Applied
    } else if let Some(problem) = state.problems.get(problem::AUTHORITY) {
        ChangeStatus::Pending(problem.clone())
    } else if state.authority {
        ChangeStatus::Pending(format!("it uses trust list {}, and this is {wanted}", state.trust.number))
    } else {
        ChangeStatus::Blocked(
            "it does not use the CA key; if that has a passphrase, set certs.passphrase_file".to_owned(),
        )
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::{NodeId, Role};

    use super::*;

    #[test]
    fn a_change_is_applied_once_the_member_uses_its_trust_list_or_a_later_one() {
        let mut state =
            MemberState::new(NodeId::from_bytes([1; 16]), Role::Node, ([127, 0, 0, 1], 7443).into());
        state.trust.number = 3;
        state.authority = true;
        assert_eq!(
            [change_status(&state, 2), change_status(&state, 3)],
            [ChangeStatus::Applied, ChangeStatus::Applied]
        );
        assert!(
            matches!(change_status(&state, 4), ChangeStatus::Pending(why) if why.contains("trust list 3"))
        );
        state.problems.insert(problem::AUTHORITY.to_owned(), "it is root's".to_owned());
        assert_eq!(change_status(&state, 4), ChangeStatus::Pending("it is root's".to_owned()));
        state.authority = false;
        state.problems = std::collections::BTreeMap::new();
        assert!(
            matches!(change_status(&state, 4), ChangeStatus::Blocked(why) if why.contains("certs.passphrase_file"))
        );
    }
}
