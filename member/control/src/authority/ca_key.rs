//! Opens the local CA, if its key is on this machine and usable.

use std::{io::ErrorKind, path::Path};

use lineside_certs::{AUTHORITY_DIRECTORY, Authority, AuthorityError, Identity, disk, read_passphrase};
use lineside_member_config::Config;

use crate::error::{FailureKind, MemberError, OrFail as _};

/// The result of opening the local CA.
#[derive(Default)]
pub struct LocalCa {
    /// The CA, if its key is present and usable.
    pub authority: Option<Authority>,
    /// Why the CA cannot be used, for the operator.
    pub problem: Option<String>,
}

/// Opens the CA in the data directory. An unusable CA is logged, and does not stop the member.
///
/// # Errors
/// Other users can read the key, in which case the member must not start.
pub fn open(config: &Config, identity: &Identity) -> Result<LocalCa, MemberError> {
    let directory = config.data_dir().join(AUTHORITY_DIRECTORY);
    if !disk::is_there(&directory).unwrap_or(true) {
        return Ok(LocalCa::default());
    }
    let loaded = match load(config, &directory) {
        Ok(loaded) => loaded,
        Err(AuthorityError::Missing(_)) => return Ok(LocalCa::default()),
        Err(error @ AuthorityError::Unsafe(_)) => {
            return Err(error).or_fail(FailureKind::Config, "the CA key is not safe to use", "");
        }
        Err(error) => {
            tracing::error!(%error, "the CA on this machine cannot be used: no certificate is issued here");
            let problem = format!("{}; then start this member again", unreadable(&error));
            return Ok(LocalCa { authority: None, problem: Some(problem) });
        }
    };
    let Some(authority) = loaded else { return Ok(LocalCa::default()) };
    if authority.cluster() != identity.cluster() {
        tracing::error!(
            authority = %authority.cluster(), own = %identity.cluster(),
            "the CA on this machine is another cluster's: no certificate is issued here"
        );
        return Ok(LocalCa::default());
    }
    let trust = identity.trust();
    let has_missed_rotation =
        authority.generation() < trust.issuing() && !trust.has_authority(&authority.fingerprint());
    if !authority.is_current() || has_missed_rotation {
        return Ok(LocalCa { authority: None, problem: Some(superseded()) });
    }
    Ok(LocalCa { authority: Some(authority.with_lifetimes(config.lifetimes())), problem: None })
}

/// Describes the consequences of an unreadable CA, and the remedy.
pub(crate) fn unreadable(error: &AuthorityError) -> String {
    let remedy = match error {
        AuthorityError::File { path, source } if source.kind() == ErrorKind::PermissionDenied => {
            let directory = path.parent().unwrap_or(path).display();
            format!(
                "; give it to this member's user: chown -R {} {directory}",
                rustix::process::geteuid().as_raw()
            )
        }
        _ => String::new(),
    };
    format!(
        "it cannot read the cluster's CA, so here no machine joins, no certificate is renewed and nothing is \
         revoked: {error}{remedy}"
    )
}

/// Loads the CA. Logs a warning and returns `None` if the key is encrypted and no passphrase is available.
fn load(config: &Config, directory: &Path) -> Result<Option<Authority>, AuthorityError> {
    if !Authority::is_locked(directory)? {
        return Authority::load(directory).map(Some);
    }
    let Some(file) = &config.certs.passphrase_file.0 else {
        tracing::warn!(
            "the CA key has a passphrase, so no certificate is issued or renewed here: name a file with it \
             in certs.passphrase_file"
        );
        return Ok(None);
    };
    match read_passphrase(file) {
        Ok(passphrase) => Authority::unlock(directory, &passphrase).map(Some),
        Err(error) => {
            tracing::warn!(
                file = %file.display(), %error,
                "the passphrase of the CA key cannot be read: no certificate is issued or renewed here"
            );
            Ok(None)
        }
    }
}

/// Logs that the local CA key has been superseded, and returns that as this member's problem.
pub(crate) fn superseded() -> String {
    let problem = "the CA key here no longer signs, and this host lacks the new one: run `lineside certs add-host` \
                   for it on the host that rotated, or delete its directory ca/ and restart it";
    tracing::warn!("{problem}");
    problem.to_owned()
}
