//! Chooses the identity that sends a command to a member: the member's own, an admin's, or a temporary admin's that the
//! local CA issues.

use lineside_client::{AskError, Client, Standing};
use lineside_wire::{FaultCode, MemberRow, Role, method};

use super::{super::connect::connect, list_members, send_command};
use crate::{
    commands::{
        connect::{ConnectOptions, admin, label, not_answered_by, select},
        passphrase::PassphraseArgs,
    },
    config::Config,
    exit::{Exit, Failure},
};

/// A connected client whose identity may send commands to a member.
pub(crate) struct Operator {
    config: Config,
    client: Client,
}

impl Operator {
    /// Connects, and finds the `wanted` member, by default the local one. Also returns the member list and its index
    /// there.
    pub(super) async fn connect(
        options: ConnectOptions,
        passphrase: PassphraseArgs,
        wanted: Option<&str>,
    ) -> Result<(Self, Vec<MemberRow>, usize), Failure> {
        let ConnectOptions { config, identity, is_named, addresses } = options;
        let own = identity.identity().node();
        let role = identity.identity().role();
        let client = connect(&identity, &addresses).await?;
        let rows = list_members(&client).await?;
        let found = match wanted {
            Some(wanted) => select(&rows, wanted)?.node,
            None => own,
        };
        let Some(index) = rows.iter().position(|row| row.node == found) else { return Err(not_a_member()) };
        if role == Role::Admin || found == own {
            return Ok((Self { config, client }, rows, index));
        }
        client.close().await;
        let admin = if is_named { None } else { admin(&config, &passphrase)? };
        let Some(admin) = admin else { return Err(not_permitted(&label(&rows, &rows[index]))) };
        let client = connect(&admin, &addresses).await?;
        Ok((Self { config, client }, rows, index))
    }

    /// Connects with an identity that may send commands to every member. Also returns the member list.
    pub(crate) async fn connect_as_admin(
        options: ConnectOptions,
        passphrase: PassphraseArgs,
    ) -> Result<(Self, Vec<MemberRow>), Failure> {
        let ConnectOptions { config, identity, is_named, addresses } = options;
        let is_admin = identity.identity().role() == Role::Admin;
        let identity = if is_admin || is_named { Some(identity) } else { admin(&config, &passphrase)? };
        let identity = identity.ok_or_else(|| not_permitted("every member"))?;
        let client = connect(&identity, &addresses).await?;
        let rows = list_members(&client).await?;
        Ok((Self { config, client }, rows))
    }

    pub(super) const fn config(&self) -> &Config {
        &self.config
    }

    pub(crate) const fn client(&self) -> &Client {
        &self.client
    }

    /// Sends a command to a member. `name` is the member's display name.
    pub(super) async fn send(
        &self,
        name: &str,
        row: &MemberRow,
        command: &'static str,
    ) -> Result<(), Failure> {
        send_command(&self.client, row, command).await.map_err(|error| {
            if is_absent(row, &error) {
                member_absent(name, row, command)
            } else {
                command_failed(name, &error)
            }
        })
    }

    pub(crate) async fn close(self) {
        self.client.close().await;
    }
}

fn not_a_member() -> Failure {
    Failure::new(
        Exit::Failure,
        "this identity does not belong to a member",
        "without a name, the command applies to the local member",
        "name one: `lineside members` lists them",
    )
}

fn not_permitted(name: &str) -> Failure {
    Failure::new(
        Exit::Failure,
        format!("this machine may not send commands to {name}"),
        "that needs an admin, or a command on the machine itself",
        format!(
            "run this on {name} or on the CA host; or create an admin there with `lineside certs admin --out \
             DIR`, and add --identity DIR here"
        ),
    )
}

/// Whether a command failed because the member is absent. A member that was wrongly declared down would respond.
fn is_absent(row: &MemberRow, error: &AskError) -> bool {
    let is_unresponsive = matches!(error, AskError::Broken { .. } | AskError::Late { .. });
    is_unresponsive && !row.state.parse().is_ok_and(Standing::is_present)
}

/// Returns the failure for a command to an absent member.
fn member_absent(name: &str, row: &MemberRow, command: &str) -> Failure {
    // An ambiguous name is followed by the member's short id.
    let remove = format!(
        "start it again, or if it is gone for good, remove it with `lineside members rm {}`",
        name.rsplit(' ').next().unwrap_or(name)
    );
    let remedy = match command {
        method::MEMBER_DRAIN if row.state == Standing::Down.as_str() => &remove,
        method::MEMBER_DRAIN => "nothing is left to do: it gets no requests, and can be switched off",
        _ => {
            "start it first; or, while it is stopped, create or remove the file state/cordoned in its data \
             directory"
        }
    };
    let why = match row.state.as_str() {
        "left" => "it has left the cluster",
        "revoked" => "it was revoked",
        _ => "it is down: no member can reach it",
    };
    Failure::new(Exit::Failure, format!("{name} cannot receive the command"), why, remedy)
}

/// Converts the error of a command to a member into a failure.
fn command_failed(name: &str, error: &AskError) -> Failure {
    match error {
        AskError::Refused { fault, .. } if fault.code == FaultCode::InvalidRequest => {
            Failure::new(Exit::Failure, "nothing was changed", &fault.message, "")
        }
        AskError::Refused { fault, .. } if fault.code == FaultCode::Internal => Failure::new(
            Exit::Degraded,
            "the command took effect, but was not saved",
            &fault.message,
            "free disk space there, or see its log; then repeat the command",
        ),
        _ => not_answered_by(name, error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::connect::tests as rows;

    #[test]
    fn a_command_to_an_absent_member_fails_with_its_state_and_a_remedy() {
        let mut row = rows::row("weld", Vec::new());
        let no_response = AskError::Broken { node: row.node, reason: "no answer".to_owned() };
        assert!(!is_absent(&row, &no_response), "the others see it alive: the network is to blame");
        for (state, why) in [("down", "is down"), ("left", "has left"), ("revoked", "was revoked")] {
            row.state = state.to_owned();
            assert!(is_absent(&row, &no_response) && !is_absent(&row, &AskError::NoMember));
            let text = member_absent("weld", &row, method::MEMBER_CORDON).text();
            assert!(text.contains(why) && text.contains("state/cordoned"), "{text}");
        }
        assert!(member_absent("weld", &row, method::MEMBER_DRAIN).text().contains("nothing is left to do"));
    }

    #[test]
    fn a_rejection_says_how_to_get_an_admin() {
        assert!(not_permitted("weld").text().contains("certs admin --out DIR"));
    }
}
