//! Whether the member that runs here goes by what a command has changed on its disk: only that member tells the cluster.

use std::time::Duration;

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

/// Longest wait: the member looks twice a second, and a slow card takes its time.
const WITHIN: Duration = Duration::from_secs(10);

/// How often the member is asked.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// What the member says of a change.
#[derive(Debug, PartialEq, Eq)]
enum Answer {
    InForce,
    /// Not now, and why.
    NotYet(String),
    /// Not while it runs, and why.
    Never(String),
}

impl LocalAuthority {
    /// Waits until the member that runs here goes by the trust list that this command has signed. Where it does not, or
    /// none runs, a person is told, with what is the case until then.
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

    fn wait_for(&self, running: &AddressFile) -> Result<(), String> {
        let signed = self.authority.trust().map_err(|error| error.to_string())?;
        let trust = Trust::own(&signed).map_err(|error| error.to_string())?;
        if trust.has_revoked(running.node) {
            return Ok(()); // By force. Nobody with its identity can ask it any more.
        }
        let wanted = trust.stamp().number;
        let runtime = runtime().map_err(|failure| failure.why().to_owned())?;
        runtime.block_on(async {
            let mut last = "it does not respond".to_owned();
            let asking = async {
                loop {
                    match self.ask(running).await.map_or_else(Answer::NotYet, |state| judge(&state, wanted)) {
                        Answer::InForce => return Ok(()),
                        Answer::NotYet(why) => last = why,
                        Answer::Never(why) => return Err(why),
                    }
                    sleep(ASK_EVERY).await;
                }
            };
            let answered = timeout(WITHIN, asking).await;
            answered.unwrap_or(Err(last))
        })
    }

    /// What the member says of itself. Asked with the identity that is on the disk at that moment: what was changed may
    /// have ended the one before.
    async fn ask(&self, running: &AddressFile) -> Result<MemberState, String> {
        let identity = identity_here(&self.config).map_err(|failure| failure.why().to_owned())?;
        let client = Client::connect(identity, [running.members]).await.map_err(|error| error.to_string())?;
        let state = client.ask_member(running.node, method::MEMBER_STATE, &Empty {}).await;
        client.close().await;
        state.map_err(|error| error.to_string())
    }
}

/// What follows from what a member says of itself, where the newest list has the number `wanted`.
fn judge(state: &MemberState, wanted: u64) -> Answer {
    if wanted <= state.trust.number {
        Answer::InForce
    } else if let Some(problem) = state.problems.get(problem::AUTHORITY) {
        Answer::NotYet(problem.clone())
    } else if state.authority {
        Answer::NotYet(format!("it uses trust list {}, and this is {wanted}", state.trust.number))
    } else {
        Answer::Never(
            "it does not use the CA key; if that has a passphrase, set certs.passphrase_file".to_owned(),
        )
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::{NodeId, Role};

    use super::*;

    #[test]
    fn a_change_is_in_force_once_the_member_goes_by_its_list_or_a_later_one() {
        let mut state =
            MemberState::new(NodeId::from_bytes([1; 16]), Role::Node, ([127, 0, 0, 1], 7443).into());
        state.trust.number = 3;
        state.authority = true;
        assert_eq!([judge(&state, 2), judge(&state, 3)], [Answer::InForce, Answer::InForce]);
        assert!(matches!(judge(&state, 4), Answer::NotYet(why) if why.contains("trust list 3")));
        state.problems.insert(problem::AUTHORITY.to_owned(), "it is root's".to_owned());
        assert_eq!(judge(&state, 4), Answer::NotYet("it is root's".to_owned()));
        state.authority = false;
        state.problems = std::collections::BTreeMap::new();
        assert!(matches!(judge(&state, 4), Answer::Never(why) if why.contains("certs.passphrase_file")));
    }
}
