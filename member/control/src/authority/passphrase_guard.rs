//! Detects that the CA key was encrypted while this member holds it in memory.
//!
//! A user who can run `lineside login` but lacks the passphrase must not obtain a long-lived API key through the
//! member.

use std::path::PathBuf;

use lineside_certs::{AUTHORITY_DIRECTORY, Authority};
use lineside_disk::FileWorker;
use lineside_member_config::Config;
use lineside_wire::{Fault, FaultCode};
use zeroize::Zeroizing;

#[derive(Clone, Default)]
pub struct PassphraseGuard {
    /// The CA directory. `None` if the member has a passphrase file, which a local user could read anyway.
    directory: Option<PathBuf>,
    files: FileWorker,
}

impl PassphraseGuard {
    pub(crate) fn new(config: &Config) -> Self {
        let directory =
            config.certs.passphrase_file.0.is_none().then(|| config.data_dir().join(AUTHORITY_DIRECTORY));
        Self { directory, files: FileWorker::default() }
    }

    /// Whether a login needs the passphrase to create a long-lived API key. An unreadable CA key counts as encrypted.
    pub async fn is_locked(&self) -> bool {
        let Some(directory) = self.directory.clone() else { return false };
        let read = move || Authority::is_locked(&directory).map_err(|error| error.to_string());
        self.files.run(read).await.unwrap_or(true)
    }

    /// Verifies a passphrase.
    ///
    /// # Errors
    /// The passphrase does not decrypt the CA key.
    pub(crate) async fn check(&self, passphrase: Zeroizing<String>) -> Result<(), Fault> {
        let Some(directory) = self.directory.clone() else { return Ok(()) };
        let unlock =
            move || Authority::unlock(&directory, &passphrase).map(drop).map_err(|error| error.to_string());
        self.files
            .run(unlock)
            .await
            .map_err(|error| Fault::new(FaultCode::PermissionDenied, error.to_string()))
    }
}
