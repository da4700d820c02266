//! Joins a cluster as a client, with a token.

use std::{future::IntoFuture, io, path::PathBuf};

use futures_util::future::BoxFuture;
use lineside_certs::{Identity, IdentityError, InvalidToken, Issued, NAME_BYTES_MAX, Token, disk};
use lineside_mesh::DialError;
use lineside_wire::Role;

use super::Client;
use crate::{ClientIdentity, ConnectError, EnrolFailure, enrol};

/// The client's name if the executable's is unknown.
const DEFAULT_NAME: &str = "client";

/// A [`Token`], or a string that holds one.
pub trait IntoToken {
    /// Converts the value.
    ///
    /// # Errors
    /// The string is not a valid token.
    fn into_token(self) -> Result<Token, InvalidToken>;
}

impl IntoToken for Token {
    fn into_token(self) -> Result<Token, InvalidToken> {
        Ok(self)
    }
}

impl IntoToken for &Token {
    fn into_token(self) -> Result<Token, InvalidToken> {
        Ok(self.clone())
    }
}

macro_rules! impl_for_strings {
    ($($string:ty),*) => {$(
        impl IntoToken for $string {
            fn into_token(self) -> Result<Token, InvalidToken> {
                // A token that was pasted or read from a file may end with a newline.
                self.trim().parse()
            }
        }
    )*};
}

impl_for_strings!(&str, &String, String);

/// Why [`Client::join`] failed.
#[derive(Debug, thiserror::Error)]
pub enum JoinFailure {
    /// The token is malformed. Nothing was sent.
    #[error(transparent)]
    Token(#[from] InvalidToken),
    /// The directory cannot hold an identity, or the one in it cannot be used. The token was not used.
    #[error("{error}. The token was not used")]
    Directory {
        /// Why the identity cannot be used.
        error: IdentityError,
    },
    /// Enrolment failed.
    #[error(transparent)]
    Enrol(#[from] EnrolFailure),
    /// Enrolment succeeded, but the identity could not be stored and is lost.
    #[error(
        "this program joined, but its identity could not be saved: {error}. Free disk space and create a new \
         token"
    )]
    NotKept {
        /// Why the identity cannot be used.
        error: IdentityError,
    },
    /// The directory's identity was used instead of the token, and connecting with it failed.
    #[error(
        "the identity in {} was used and not the token, and {error}. If the token is for another cluster, or that \
         identity is no longer needed, name another directory or move it away",
        directory.display()
    )]
    Known {
        /// The directory.
        directory: PathBuf,
        /// Why connecting failed.
        error: ConnectError,
    },
    /// Enrolment used up the token, and connecting failed afterwards.
    #[error("this program joined, and then {error}. {}", remedy(directory.is_some()))]
    Connect {
        /// The directory that stores the identity, if any.
        directory: Option<PathBuf>,
        /// Why connecting failed.
        error: ConnectError,
    },
}

const fn remedy(is_stored: bool) -> &'static str {
    if is_stored {
        "Its identity is kept: start it again"
    } else {
        "Its identity was not kept (`Join::keep_in`), so another attempt needs a new token"
    }
}

/// A builder from [`Client::join`]. Await it to join and connect.
#[must_use = "nothing happens before it is awaited"]
#[derive(Debug)]
pub struct Join {
    token: Result<Token, InvalidToken>,
    name: Option<String>,
    directory: Option<PathBuf>,
}

impl Client {
    /// Exchanges a token for a client certificate, and connects to the token's cluster.
    ///
    /// This uses up the token, so a program that starts more than once needs [`Join::keep_in`]. The CA's fingerprint is
    /// verified before the token's secret is sent. Enrolment times out after half a minute.
    ///
    /// ```no_run
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// use lineside_client::Client;
    ///
    /// let token = std::env::var("LINESIDE_TOKEN")?;
    /// let client = Client::join(token).name("camera-4").keep_in("/var/lib/camera/identity").await?;
    /// # drop(client);
    /// # Ok(())
    /// # }
    /// ```
    pub fn join(token: impl IntoToken) -> Join {
        Join { token: token.into_token(), name: None, directory: None }
    }
}

impl Join {
    /// Sets the name in the certificate, by default the executable's. A name in the token takes precedence.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Stores the identity, its renewals and the members' addresses in this directory. An existing identity there is
    /// used instead of the token, so the same code works at every start, even while the token's addresses are down.
    pub fn keep_in(mut self, directory: impl Into<PathBuf>) -> Self {
        self.directory = Some(directory.into());
        self
    }

    async fn run(self) -> Result<Client, JoinFailure> {
        let token = self.token?;
        let name = self.name.unwrap_or_else(executable_name);
        let Some(directory) = self.directory else {
            let issued = enrol(&token, Role::Client, &name).await?;
            let identity = Identity::of(&issued).map_err(|error| JoinFailure::NotKept { error })?;
            let connected = Client::connect(identity, token.addresses()).await;
            return connected.map_err(|error| JoinFailure::Connect { directory: None, error });
        };
        let directory_error = |error| JoinFailure::Directory { error };
        match ClientIdentity::in_directory(&directory) {
            Ok(stored) => {
                let connected = connect_stored(stored, &token).await;
                return connected.map_err(|error| JoinFailure::Known { directory, error });
            }
            Err(IdentityError::Missing(_)) => {}
            Err(error) => return Err(directory_error(error)),
        }
        // The token may be single-use, so an unwritable directory must fail before enrolment.
        check_writable(&directory).map_err(directory_error)?;
        let issued = enrol(&token, Role::Client, &name).await?;
        let identity = store(&directory, &issued).map_err(|error| JoinFailure::NotKept { error })?;
        let connected = Client::connect(identity, token.addresses()).await;
        connected.map_err(|error| JoinFailure::Connect { directory: Some(directory), error })
    }
}

impl IntoFuture for Join {
    type Output = Result<Client, JoinFailure>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

async fn connect_stored(identity: ClientIdentity, token: &Token) -> Result<Client, ConnectError> {
    // An unknown CA was either rotated or is another cluster's, which only the token's members can tell. With the cached
    // members, a program that was given a new cluster's token would silently stay with the old one.
    if !identity.credentials().identity().trust().has_authority(token.authority()) {
        match Client::connect_with(identity.clone(), token.addresses(), None).await {
            Ok(client) => client.close().await,
            Err(error) if is_rejection(&error) => return Err(error),
            Err(_) => {}
        }
    }
    Client::connect(identity, token.addresses()).await
}

fn is_rejection(error: &ConnectError) -> bool {
    let rejects =
        |error: &DialError| matches!(error, DialError::Refused { .. } | DialError::OtherCluster { .. });
    matches!(error, ConnectError::NoMember { tries, .. } if tries.iter().any(rejects))
}

fn store(directory: &std::path::Path, issued: &Issued) -> Result<ClientIdentity, IdentityError> {
    Identity::store(directory, issued)?;
    ClientIdentity::in_directory(directory)
}

/// Creates the directory, and checks that it has room for an identity.
fn check_writable(directory: &std::path::Path) -> Result<(), IdentityError> {
    /// Larger than any identity.
    const PROBE: [u8; 16 << 10] = [0; 16 << 10];
    let probe = directory.join(".room");
    let written = disk::make_private_directory(directory)
        .and_then(|()| disk::write_whole(&probe, &PROBE, disk::SECRET_MODE))
        .and_then(|()| disk::retry_while_held(|| std::fs::remove_file(&probe)));
    let failed = |source: io::Error| IdentityError::File { path: directory.to_owned(), source };
    written.map_err(failed)?;
    Ok(disk::check_directory(directory)?)
}

/// Returns the executable's name, reduced to what a certificate allows.
fn executable_name() -> String {
    let program = std::env::current_exe().ok();
    let stem = program.as_deref().and_then(std::path::Path::file_stem).unwrap_or_default();
    sanitize_name(&stem.to_string_lossy())
}

fn sanitize_name(name: &str) -> String {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let name: String =
        name.chars().take(NAME_BYTES_MAX).map(|c| if is_allowed(c) { c } else { '-' }).collect();
    if name.is_empty() { DEFAULT_NAME.to_owned() } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_called_like_its_file_as_far_as_a_certificate_carries_it() {
        assert_eq!(sanitize_name("camera-4_v1.2"), "camera-4_v1.2");
        assert_eq!(sanitize_name("präge presse"), "pr-ge-presse");
        assert_eq!(sanitize_name(""), DEFAULT_NAME);
        assert_eq!(sanitize_name(&"x".repeat(100)).len(), NAME_BYTES_MAX);
        assert!(!executable_name().is_empty());
    }

    #[test]
    fn a_directory_that_cannot_be_written_is_found_before_the_token_is_used() {
        let home = tempfile::tempdir().unwrap();
        let fresh = home.path().join("a/b");
        check_writable(&fresh).unwrap();
        assert_eq!(std::fs::read_dir(&fresh).unwrap().count(), 0);
        let file = home.path().join("file");
        std::fs::write(&file, "x").unwrap();
        assert!(check_writable(&file.join("identity")).is_err());
    }
}
