//! CA errors. Each message states the problem, its cause and the remedy.

use std::{
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use lineside_wire::{API_KEYS_BYTES_MAX, API_KEYS_MAX, NodeId, REVOKED_MAX, Role};

use super::{NAME_BYTES_MAX, TOKEN_LIFETIME_MAX, registry::OPEN_TOKENS_MAX};
use crate::{TrustError, disk::Unsafe, passphrase::CHARACTERS_MIN, x509::readable};

/// The message that explains the hold on a restored CA, and how to end it.
pub const CA_HELD: &str = "the CA was restored from a backup, and creates no trust list, token or admin until its \
                           member has met another one: start the others, or run `lineside certs resume` if none \
                           has survived";

/// The reason why the CA cannot be used or an operation failed. Nothing was issued or published.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// The directory already contains a CA.
    #[error(
        "{} already holds a cluster's CA; it is never replaced (move it away to start over)",
        .0.display()
    )]
    Exists(PathBuf),
    /// The directory contains no CA.
    #[error("{} holds no CA: run this on a CA host, or name its data directory", .0.display())]
    Missing(PathBuf),
    /// One of the CA's files is missing.
    #[error(
        "{} is missing: a CA is registry.json with the ca-g<N>.pem and ca-g<N>.key that it names; restore \
         all of them from one backup (if creating the cluster was just interrupted, remove the directory and \
         start over)",
        .0.display()
    )]
    Incomplete(PathBuf),
    /// Other users can read the key or modify the directory.
    #[error(transparent)]
    Unsafe(#[from] Unsafe),
    /// A file cannot be read or written.
    #[error("{}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A file is damaged.
    #[error("{} is damaged ({reason}): restore it from a backup", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        reason: String,
    },
    /// The CA was restored from a backup, and waits for the cluster's newest trust list.
    #[error("{CA_HELD}")]
    Held,
    /// A newer release wrote a file in a format that this one does not support.
    #[error(
        "{} was written by a newer release of Lineside than this one ({}): install that one here, or restore the copy of the \
         directory from before the upgrade",
        .0.display(),
        env!("CARGO_PKG_VERSION")
    )]
    Newer(PathBuf),
    /// Another process has held the CA's lock for longer than any change takes.
    #[error("{} is locked by another process: stop it, or try again", .0.display())]
    Busy(PathBuf),
    /// The key is encrypted, and no passphrase was given.
    #[error("{} is encrypted: its passphrase is needed", .0.display())]
    Locked(PathBuf),
    /// The passphrase does not decrypt the key.
    #[error("wrong passphrase for {}", .0.display())]
    WrongPassphrase(PathBuf),
    /// The passphrase is too short.
    #[error("a passphrase must have at least {CHARACTERS_MIN} characters")]
    WeakPassphrase,
    /// The CA certificate has expired.
    #[error("the CA expired on {}: it can no longer issue certificates; create a new cluster, or set this \
             machine's clock", readable(*.0))]
    Expired(SystemTime),
    /// This host lacks the key of the issuing generation.
    #[error(
        "the signing key of generation {issuing} is not here: this CA is a copy from before a rotation; run \
         the command where the CA was rotated, or send the new key from there with `lineside certs add-host`"
    )]
    LeftBehind {
        /// The issuing generation.
        issuing: u32,
    },
    /// The name is not valid in a certificate.
    #[error("{0:?} cannot be a name: use 1 to {NAME_BYTES_MAX} letters, digits, spaces, '.', '_' or '-'")]
    InvalidName(String),
    /// The certificate request is invalid.
    #[error("the certificate request cannot be used: {0}")]
    Request(String),
    /// The node id was revoked.
    #[error(
        "the node {0} was revoked, and never gets a certificate again: let the machine join again, under a \
         new id"
    )]
    RevokedNode(NodeId),
    /// A token cannot grant this role.
    #[error("a token cannot grant the role {0}: use `lineside certs admin` on the CA host")]
    TokenRole(Role),
    /// The token's lifetime is out of range.
    #[error(
        "a token's lifetime must be 1 s to {} h, not {} s",
        TOKEN_LIFETIME_MAX.as_secs() / 3600, .0.as_secs()
    )]
    TokenLifetime(Duration),
    /// Too many tokens are open.
    #[error("{OPEN_TOKENS_MAX} tokens are open: revoke some, or wait until they expire")]
    TooManyTokens,
    /// Too many API keys.
    #[error(
        "too many API keys: the limit is {API_KEYS_MAX} keys and {} KiB; revoke unused ones (`lineside keys \
         list`)",
        API_KEYS_BYTES_MAX >> 10
    )]
    TooManyKeys,
    /// The options of an API key are invalid, or would permit nothing.
    #[error("invalid API key options: {0}")]
    ApiKey(String),
    /// A client's policy is invalid, or would permit nothing.
    #[error("invalid policy: {0}")]
    Policy(String),
    /// A live API key has this name.
    #[error(
        "a live key is already named {0:?}: choose another name, or give that key a new secret with `lineside keys rotate`"
    )]
    KeyNameTaken(String),
    /// The trust list has reached its limit of revocations.
    #[error(
        "{REVOKED_MAX} certificates and nodes are revoked, and the trust list is full: rotate the CA \
         (`lineside certs rotate-ca`), which drops the old CA's certificates"
    )]
    TooManyRevocations,
    /// The serial number is malformed.
    #[error(
        "{0:?} is not a serial number: give its hexadecimal digits, at most 40, as `lineside certs show` does"
    )]
    Serial(String),
    /// A rotation is already in progress.
    #[error("a rotation is already in progress, from generation {retiring} to {issuing}: finish it first")]
    Rotating {
        /// The generation that is being retired.
        retiring: u32,
        /// The issuing generation.
        issuing: u32,
    },
    /// No rotation is in progress.
    #[error("no rotation is in progress: generation {0} is the only one")]
    NotRotating(u32),
    /// A trust list was rejected.
    #[error(transparent)]
    Trust(#[from] TrustError),
    /// The certificate could not be created, which indicates a bug in this crate.
    #[error("the certificate could not be created: {0}")]
    Signing(#[from] rcgen::Error),
}

impl AuthorityError {
    /// Returns a `map_err` adapter that adds `path` to an I/O error.
    pub(super) fn file(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::File { path, source }
    }

    pub(super) fn damaged(path: &Path, reason: impl std::fmt::Display) -> Self {
        Self::Damaged { path: path.to_owned(), reason: reason.to_string() }
    }
}

/// The reason why a join was rejected. Nothing was issued. The joiner receives the same error for the first four
/// variants.
#[derive(Debug, thiserror::Error)]
pub enum JoinRefusal {
    /// The token is unknown, or the proof does not match it.
    #[error("the token is unknown here, or the proof does not match it")]
    Unknown,
    /// The token has expired.
    #[error("the token expired")]
    Expired,
    /// The token was used or revoked.
    #[error("the token was used or revoked")]
    Used,
    /// The token is for another role.
    #[error("the token is for the role {0}")]
    OtherRole(Role),
    /// The proof is valid, but the certificate request is not.
    #[error("the certificate request cannot be used: {0}")]
    Request(String),
    /// The CA failed to process the join.
    #[error(transparent)]
    Authority(#[from] AuthorityError),
}

/// The reason why a renewal was rejected. Nothing was issued, and the current certificate is unaffected.
#[derive(Debug, thiserror::Error)]
pub enum RenewRefusal {
    /// The certificate or the node was revoked.
    #[error("the certificate or the node was revoked")]
    Revoked,
    /// Another certificate of the node was revoked after this one was issued, and may have been used to obtain it.
    #[error(
        "a certificate of this node was revoked after this one was issued, so this one is not renewed: have \
         a new one signed (`lineside certs request`, `certs sign --node`, `certs install`), or join again \
         with a token"
    )]
    InDoubt,
    /// The node exceeded its rate limit for certificates.
    #[error("this node has reached its limit of certificates per {} s: try again later", within.as_secs())]
    TooOften {
        /// The window of the rate limit.
        within: Duration,
    },
    /// The expired certificate was pruned or superseded, or the proof does not match it.
    #[error(
        "the certificate is unknown here, or the proof does not match it: ask the CA host that issued it, or \
         join again with a token"
    )]
    Unknown,
    /// The certificate expired too long ago to be renewed.
    #[error(
        "the certificate expired more than {} h ago, and can no longer be renewed \
         (certs.renew_expired_within): join again with a token",
        within.as_secs() / 3600
    )]
    TooLate {
        /// How long after its expiry a certificate can be renewed.
        within: Duration,
    },
    /// Certificates of this role are not renewed. An admin's is reissued instead.
    #[error("certificates of the role {0} are not renewed")]
    Role(Role),
    /// The certificate request is invalid.
    #[error("the certificate request cannot be used: {0}")]
    Request(String),
    /// The CA failed to process the renewal.
    #[error(transparent)]
    Authority(#[from] AuthorityError),
}
