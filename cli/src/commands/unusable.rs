//! The failures of a command whose identity or CA cannot be used.

use lineside_certs::{AuthorityError, IdentityError};

use crate::exit::{Exit, Failure};

/// The remedy for an error whose message already contains one.
const NO_REMEDY: &str = "";

/// Converts an error in using or writing an identity into a command's failure.
pub(crate) fn unusable_identity(what: &str, error: &IdentityError) -> Failure {
    Failure::new(exit_of_identity(error), what, error, NO_REMEDY)
}

/// Converts an error in using or changing the CA into a command's failure.
pub(crate) fn unusable_authority(what: &str, error: &AuthorityError) -> Failure {
    let remedy = match error {
        AuthorityError::Held => NO_REMEDY,
        AuthorityError::File { .. } => {
            "nothing was changed; free disk space, and check that the files belong to this user and are \
             writable"
        }
        AuthorityError::WrongPassphrase(_) => {
            "try again; spaces at the end of a file's line count. A forgotten passphrase cannot be recovered: use a \
             backup from before it was set, or another CA host"
        }
        _ => NO_REMEDY,
    };
    Failure::new(exit_of_authority(error), what, error, remedy)
}

/// Like [`exit_of_authority`], for an identity's error.
fn exit_of_identity(error: &IdentityError) -> Exit {
    if let IdentityError::Authority(error) = error {
        return exit_of_authority(error);
    }
    let is_file_problem = matches!(
        error,
        IdentityError::Incomplete(_)
            | IdentityError::Unsafe(_)
            | IdentityError::Damaged { .. }
            | IdentityError::KeyMismatch(_)
            | IdentityError::ForeignAuthority(_)
            | IdentityError::NoMember { .. }
            | IdentityError::Retired { .. }
    );
    if is_file_problem { Exit::Config } else { Exit::Failure }
}

/// Returns the exit code for a CA error. Damaged or unsafely accessible files are a configuration error, because a
/// retry does not help.
fn exit_of_authority(error: &AuthorityError) -> Exit {
    let is_file_problem = matches!(
        error,
        AuthorityError::Incomplete(_)
            | AuthorityError::Unsafe(_)
            | AuthorityError::Damaged { .. }
            | AuthorityError::Newer(_)
    );
    if is_file_problem { Exit::Config } else { Exit::Failure }
}
