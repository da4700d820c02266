//! Who gives the order: the member itself, an admin, or an admin that the authority's key on this machine makes for it.

use lineside_client::{AskError, Client, Standing};
use lineside_wire::{FaultCode, MemberRow, Role, method};

use super::{super::connect::connect, give, listed};
use crate::{
    commands::{
        connect::{Ready, admin, label, not_answered_by, select},
        passphrase::PassphraseArgs,
    },
    config::Config,
    exit::{Exit, Failure},
};

/// Somebody who may give a member orders, connected.
pub(crate) struct Operator {
    config: Config,
    client: Client,
}

impl Operator {
    /// Connects; finds the member that is meant, and gives the list with its place there.
    pub(super) async fn connect(
        ready: Ready,
        passphrase: PassphraseArgs,
        wanted: Option<&str>,
    ) -> Result<(Self, Vec<MemberRow>, usize), Failure> {
        let Ready { config, identity, is_named, addresses } = ready;
        let own = identity.identity().node();
        let role = identity.identity().role();
        let client = connect(&identity, &addresses).await?;
        let rows = listed(&client).await?;
        let found = match wanted {
            Some(wanted) => select(&rows, wanted)?.node,
            None => own,
        };
        let Some(at) = rows.iter().position(|row| row.node == found) else { return Err(nobody_here()) };
        if role == Role::Admin || found == own {
            return Ok((Self { config, client }, rows, at));
        }
        client.close().await;
        let admin = if is_named { None } else { admin(&config, &passphrase)? };
        let Some(admin) = admin else { return Err(nobody_may(&label(&rows, &rows[at]))) };
        let client = connect(&admin, &addresses).await?;
        Ok((Self { config, client }, rows, at))
    }

    /// Connects as somebody who may give every member orders, and gives the list of them.
    pub(crate) async fn of_all(
        ready: Ready,
        passphrase: PassphraseArgs,
    ) -> Result<(Self, Vec<MemberRow>), Failure> {
        let Ready { config, identity, is_named, addresses } = ready;
        let is_admin = identity.identity().role() == Role::Admin;
        let identity = if is_admin || is_named { Some(identity) } else { admin(&config, &passphrase)? };
        let identity = identity.ok_or_else(|| nobody_may("every member"))?;
        let client = connect(&identity, &addresses).await?;
        let rows = listed(&client).await?;
        Ok((Self { config, client }, rows))
    }

    pub(super) const fn config(&self) -> &Config {
        &self.config
    }

    pub(crate) const fn client(&self) -> &Client {
        &self.client
    }

    /// Gives an order. `name` is what people call the member.
    pub(super) async fn order(
        &self,
        name: &str,
        row: &MemberRow,
        order: &'static str,
    ) -> Result<(), Failure> {
        give(&self.client, row, order).await.map_err(|error| {
            if is_gone(row, &error) { gone(name, row, order) } else { refused(name, &error, order) }
        })
    }

    pub(crate) async fn close(self) {
        self.client.close().await;
    }
}

fn nobody_here() -> Failure {
    Failure::new(
        Exit::Failure,
        "this identity does not belong to a member",
        "without a name, the command applies to the local member",
        "name one: `lineside members` lists them",
    )
}

fn nobody_may(name: &str) -> Failure {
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

/// Whether an order failed because nobody is there who could take it. A member that is given up by mistake answers.
fn is_gone(row: &MemberRow, error: &AskError) -> bool {
    let is_silent = matches!(error, AskError::Broken { .. } | AskError::Late { .. });
    is_silent && !row.state.parse().is_ok_and(Standing::is_present)
}

/// An order to a member that is not there.
fn gone(name: &str, row: &MemberRow, order: &str) -> Failure {
    // An ambiguous name is followed by the start of its id.
    let remove = format!(
        "start it again, or if it is gone for good, remove it with `lineside members rm {}`",
        name.rsplit(' ').next().unwrap_or(name)
    );
    let remedy = match order {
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

/// Why an order was not taken, as the end of a command.
fn refused(name: &str, error: &AskError, order: &'static str) -> Failure {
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
        AskError::Refused { fault, .. } if fault.code == FaultCode::MethodNotFound => Failure::new(
            Exit::Failure,
            "nothing was changed: that member does not support the command",
            &fault.message,
            match order {
                method::MEMBER_DRAIN => "it runs an earlier release: stop it with SIGTERM on its machine",
                _ => "it runs an earlier release: upgrade it first",
            },
        ),
        _ => not_answered_by(name, error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::connect::tests as rows;

    #[test]
    fn an_order_to_a_member_that_is_gone_says_so_and_what_can_be_done_without_it() {
        let mut row = rows::row("weld", Vec::new());
        let silent = AskError::Broken { node: row.node, reason: "no answer".to_owned() };
        assert!(!is_gone(&row, &silent), "the others see it alive: the network is to blame");
        for (state, why) in [("down", "is down"), ("left", "has left"), ("revoked", "was revoked")] {
            row.state = state.to_owned();
            assert!(is_gone(&row, &silent) && !is_gone(&row, &AskError::NoMember));
            let told = gone("weld", &row, method::MEMBER_CORDON).text();
            assert!(told.contains(why) && told.contains("state/cordoned"), "{told}");
        }
        assert!(gone("weld", &row, method::MEMBER_DRAIN).text().contains("nothing is left to do"));
    }

    #[test]
    fn a_rejection_says_how_to_get_an_admin() {
        assert!(nobody_may("weld").text().contains("certs admin --out DIR"));
    }
}
