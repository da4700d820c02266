//! Opens the CA on this machine for one command.

use std::{path::PathBuf, time::SystemTime};

use clap::Args;
use lineside_certs::{AUTHORITY_DIRECTORY, Authority, AuthorityError, Clock, IDENTITY_DIRECTORY, Identity};
use lineside_wire::time::unix_seconds;

use crate::{
    commands::{connect::running_here, passphrase::PassphraseArgs, unusable::unusable_authority},
    config::Config,
    exit::Failure,
    member::state_directory,
    output,
    shared_args::SettingsArgs,
};

/// The flags of every command that uses the authority's key.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct AuthorityArgs {
    #[command(flatten)]
    pub(crate) settings: SettingsArgs,
    #[command(flatten)]
    pub(crate) passphrase: PassphraseArgs,
}

/// The CA with its key, and this machine's settings.
pub(crate) struct LocalAuthority {
    pub(crate) config: Config,
    pub(crate) authority: Authority,
    /// Whether the key has a passphrase.
    pub(crate) locked: bool,
    /// The time of this command. It is never earlier than the last time that the local member stored.
    pub(crate) now: SystemTime,
}

impl AuthorityArgs {
    /// Opens the CA in the data directory, and gets the passphrase if the key has one.
    ///
    /// `what` is the headline of any failure, such as "cannot make a token".
    pub(crate) fn open(self, what: &str) -> Result<LocalAuthority, Failure> {
        let Self { settings, passphrase } = self;
        let config = settings.load(Vec::new())?.config;
        let directory = config.data_dir().join(AUTHORITY_DIRECTORY);
        let fail = |error: AuthorityError| unusable_authority(what, &error);
        let locked = Authority::is_locked(&directory).map_err(fail)?;
        let authority = if locked {
            Authority::unlock(&directory, &passphrase.present(&config)?)
        } else {
            Authority::load(&directory)
        };
        let authority = authority.map_err(fail)?.with_lifetimes(config.lifetimes());
        let now = Clock::kept_in(&state_directory(&config)).now();
        Ok(LocalAuthority { config, authority, locked, now })
    }
}

impl LocalAuthority {
    /// Returns the CA's directory.
    pub(crate) fn directory(&self) -> PathBuf {
        self.config.data_dir().join(AUTHORITY_DIRECTORY)
    }

    /// Returns this machine's identity, if it has a usable one.
    pub(crate) fn own(&self) -> Option<Identity> {
        Identity::load(&self.config.data_dir().join(IDENTITY_DIRECTORY)).ok()
    }

    /// Returns whether a local member is running, which notices changes to the CA and publishes them.
    pub(crate) fn is_published(&self) -> bool {
        running_here(&self.config).is_ok()
    }

    /// Prints a warning about anything that keeps a change from reaching the cluster.
    pub(crate) fn warn(&self, until_then: &str) {
        if let Err(why) = running_here(&self.config) {
            let flag = self.config.data_dir_flag();
            output::note(format_args!("\nwarning: {why}:\n{until_then}. Start it: lineside up{flag}"));
        }
        self.warn_of_passphrase();
    }

    /// Prints a warning if the local member cannot unlock the key.
    pub(crate) fn warn_of_passphrase(&self) {
        if let Some(warning) = self.passphrase_warning() {
            output::note(format_args!("\nwarning: {warning}"));
        }
    }

    /// Returns a warning if the key has a passphrase that the local member cannot get. Unlike a command, it cannot
    /// prompt.
    fn passphrase_warning(&self) -> Option<&'static str> {
        (self.locked && self.config.certs.passphrase_file.0.is_none()).then_some(
            "the key has a passphrase, and certs.passphrase_file is not set:\na member that starts here can \
             neither admit machines nor renew certificates",
        )
    }
}

/// Returns the time for validating certificates, which is never earlier than this software's build time.
pub(crate) fn now() -> SystemTime {
    Clock::system().now()
}

/// Converts a time to seconds since 1970.
pub(crate) fn seconds(at: SystemTime) -> u64 {
    unix_seconds(at)
}
