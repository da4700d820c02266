//! An admin identity for one command, on the machine that holds the CA.

use std::{sync::Arc, time::Duration};

use lineside_certs::{
    AUTHORITY_DIRECTORY, Authority, AuthorityError, Clock, Credentials, IDENTITY_DIRECTORY, Identity,
    Lifetimes, Subject,
};
use lineside_client::Client;
use lineside_wire::{Role, method};

use super::{ConnectArgs, ConnectOptions, check_role, run_as};
use crate::{
    commands::{
        passphrase::PassphraseArgs,
        unusable::{unusable_authority, unusable_identity},
    },
    config::Config,
    exit::{Exit, Failure, Outcome},
    member::state_directory,
};

/// The lifetime of a command's temporary admin identity: longer than any drain. It is never written to disk.
const ADMIN_LIFETIME: Duration = Duration::from_secs(2 * 3600);

impl ConnectArgs {
    /// Runs a command that downloads a model's weights. A gateway may not, so on the CA host it runs as an admin.
    pub(crate) fn run_with_weights(
        self,
        passphrase: &PassphraseArgs,
        command: impl AsyncFnOnce(&Client) -> Outcome,
    ) -> Outcome {
        let ConnectOptions { config, mut identity, is_named, addresses } = self.ready()?;
        check_role(&identity.identity(), method::MODELS_PIECE)?;
        if identity.identity().role() == Role::Gateway {
            let admin = if is_named { None } else { admin(&config, passphrase)? };
            identity = admin.ok_or_else(|| {
                Failure::new(
                    Exit::Failure,
                    "a gateway may not download a model's weights",
                    "this command needs them, and only nodes and admins get them",
                    "run it on a node or on the CA host; or create an admin there with `lineside certs admin --out \
                     DIR`, and add --identity DIR here",
                )
            })?;
        }
        run_as(&identity, &addresses, command)
    }
}

/// Issues a temporary admin identity. Returns `None` if the CA key is not on this machine.
pub(crate) fn admin(config: &Config, passphrase: &PassphraseArgs) -> Result<Option<Credentials>, Failure> {
    let what = "cannot create an admin identity for this command";
    let fail = |error: AuthorityError| unusable_authority(what, &error);
    let directory = config.data_dir().join(AUTHORITY_DIRECTORY);
    let authority = match Authority::is_locked(&directory) {
        Err(AuthorityError::Missing(_)) => return Ok(None),
        Err(error) => return Err(fail(error)),
        Ok(false) => Authority::load(&directory),
        Ok(true) => Authority::unlock(&directory, &passphrase.present(config)?),
    };
    let lifetimes = Lifetimes { admin: ADMIN_LIFETIME, ..config.lifetimes() };
    let authority = authority.map_err(fail)?.with_lifetimes(lifetimes);
    let clock = Clock::kept_in(&state_directory(config));
    // The name appears in the member's log, and shows which machine sent the command.
    let subject = match Identity::load(&config.data_dir().join(IDENTITY_DIRECTORY)) {
        Ok(member) => Subject::local_admin(member.node(), config.name()),
        Err(_) => Subject::new(Role::Admin, config.name()),
    };
    let issued = authority.issue(&subject, clock.now()).map_err(fail)?;
    let identity = Identity::of(&issued).map_err(|error| unusable_identity(what, &error))?;
    clock.learn(identity.not_before());
    Ok(Some(Credentials::new(Arc::new(identity), clock)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::certs::tests::TestMachine;

    #[test]
    fn the_local_ca_issues_a_temporary_admin() {
        let machine = TestMachine::founded("press");
        let config = machine.settings().load(Vec::new()).unwrap().config;
        let admin = admin(&config, &PassphraseArgs::default()).unwrap().expect("the key is here");
        let identity = admin.identity();
        assert_eq!((identity.role(), identity.cluster()), (Role::Admin, machine.identity().cluster()));
        assert!(identity.holder().is_of_member(machine.identity().node()));
        assert!(identity.expires_in(admin.clock().now()).unwrap() <= ADMIN_LIFETIME);

        let elsewhere = TestMachine::empty("weld");
        let config = elsewhere.settings().load(Vec::new()).unwrap().config;
        assert!(super::admin(&config, &PassphraseArgs::default()).unwrap().is_none());
    }
}
