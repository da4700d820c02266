//! Why the authority does not do what it is asked: what, why, what to do.

use std::{
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use lineside_wire::{API_KEYS_BYTES_MAX, API_KEYS_MAX, NodeId, REVOKED_MAX, Role};

use super::{NAME_BYTES_MAX, TOKEN_LIFETIME_MAX, registry::OPEN_TOKENS_MAX};
use crate::{TrustError, disk::Unsafe, passphrase::CHARACTERS_MIN, x509::readable};

/// What it means that a restored CA is held, and what to do.
pub const CA_HELD: &str = "the CA was restored from a backup, and creates no trust list, token or admin until its \
                           member has met another one: start the others, or run `lineside certs resume` if none \
                           has survived";

/// Why the authority cannot be used, or does not do what it was asked. Nothing was signed and nothing told.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// There is one already.
    #[error(
        "{} already holds a cluster's CA; it is never replaced (move it away to start over)",
        .0.display()
    )]
    Exists(PathBuf),
    /// There is none.
    #[error("{} holds no CA: run this on a CA host, or name its data directory", .0.display())]
    Missing(PathBuf),
    /// A part of it is not there.
    #[error(
        "{} is missing: a CA is registry.json with the ca-g<N>.pem and ca-g<N>.key that it names; restore \
         all of them from one backup (if creating the cluster was just interrupted, remove the directory and \
         start over)",
        .0.display()
    )]
    Incomplete(PathBuf),
    /// Others can read the key or change the directory.
    #[error(transparent)]
    Unsafe(#[from] Unsafe),
    /// A file cannot be read or written.
    #[error("{}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What the system says.
        source: io::Error,
    },
    /// A file is damaged.
    #[error("{} is damaged ({reason}): restore it from a backup", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is damaged.
        reason: String,
    },
    /// A later release wrote a file, in a way that this one does not know.
    #[error(
        "{} was written by a newer release of Lineside than this one ({}): install that one here, or restore the copy of the \
         directory from before the upgrade",
        .0.display(),
        env!("CARGO_PKG_VERSION")
    )]
    Newer(PathBuf),
    /// Another process holds the authority for longer than any change takes.
    #[error("{} is locked by another process: stop it, or try again", .0.display())]
    Busy(PathBuf),
    /// The key is encrypted, and no passphrase was given.
    #[error("{} is encrypted: its passphrase is needed", .0.display())]
    Locked(PathBuf),
    /// The passphrase does not open the key.
    #[error("wrong passphrase for {}", .0.display())]
    WrongPassphrase(PathBuf),
    /// A passphrase that would be guessed.
    #[error("a passphrase must have at least {CHARACTERS_MIN} characters")]
    WeakPassphrase,
    /// The authority's own time is over.
    #[error("the CA expired on {}: it can no longer issue certificates; create a new cluster, or set this \
             machine's clock", readable(*.0))]
    Expired(SystemTime),
    /// A newer generation signs for the cluster, and its key is not here.
    #[error(
        "the signing key of generation {issuing} is not here: this CA is a copy from before a rotation; run \
         the command where the CA was rotated, or send the new key from there with `lineside certs add-host`"
    )]
    LeftBehind {
        /// The generation that signs.
        issuing: u32,
    },
    /// A name that no certificate can carry.
    #[error("{0:?} cannot be a name: use 1 to {NAME_BYTES_MAX} letters, digits, spaces, '.', '_' or '-'")]
    InvalidName(String),
    /// The request for a certificate cannot be used.
    #[error("the certificate request cannot be used: {0}")]
    Request(String),
    /// The node was revoked, and its id with it.
    #[error(
        "the node {0} was revoked, and never gets a certificate again: let the machine join again, under a \
         new id"
    )]
    RevokedNode(NodeId),
    /// A token for a role that takes more than a token.
    #[error("a token cannot grant the role {0}: use `lineside certs admin` on the CA host")]
    TokenRole(Role),
    /// A token that would be good for too long, or not at all.
    #[error(
        "a token's lifetime must be 1 s to {} h, not {} s",
        TOKEN_LIFETIME_MAX.as_secs() / 3600, .0.as_secs()
    )]
    TokenLifetime(Duration),
    /// Too many tokens can be used.
    #[error("{OPEN_TOKENS_MAX} tokens are open: revoke some, or wait until they expire")]
    TooManyTokens,
    /// Too many API keys.
    #[error(
        "too many API keys: the limit is {API_KEYS_MAX} keys and {} KiB; revoke unused ones (`lineside keys \
         list`)",
        API_KEYS_BYTES_MAX >> 10
    )]
    TooManyKeys,
    /// An API key that could do nothing, or is told wrongly what it may.
    #[error("invalid API key options: {0}")]
    ApiKey(String),
    /// Too much is revoked.
    #[error(
        "{REVOKED_MAX} certificates and nodes are revoked, and the trust list is full: rotate the CA \
         (`lineside certs rotate-ca`), which drops the old CA's certificates"
    )]
    TooManyRevocations,
    /// A text that is no serial number.
    #[error(
        "{0:?} is not a serial number: give its hexadecimal digits, at most 40, as `lineside certs show` does"
    )]
    Serial(String),
    /// A rotation runs.
    #[error("a rotation is already in progress, from generation {retiring} to {issuing}: finish it first")]
    Rotating {
        /// The generation that is to go.
        retiring: u32,
        /// The generation that signs.
        issuing: u32,
    },
    /// No rotation runs.
    #[error("no rotation is in progress: generation {0} is the only one")]
    NotRotating(u32),
    /// A trust list that is not ours to take.
    #[error(transparent)]
    Trust(#[from] TrustError),
    /// The certificate could not be made: a defect of ours.
    #[error("the certificate could not be created: {0}")]
    Signing(#[from] rcgen::Error),
}

impl AuthorityError {
    /// Whether the reason is [`CA_HELD`].
    #[must_use]
    pub fn is_held(&self) -> bool {
        matches!(self, Self::File { source, .. } if source.to_string() == CA_HELD)
    }

    /// No variant of its own, because released programs match this enum exhaustively.
    pub(super) fn held(path: PathBuf) -> Self {
        Self::File { path, source: io::Error::other(CA_HELD) }
    }

    /// For `map_err`: what cannot be done with a file.
    pub(super) fn file(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::File { path, source }
    }

    pub(super) fn damaged(path: &Path, reason: impl std::fmt::Display) -> Self {
        Self::Damaged { path: path.to_owned(), reason: reason.to_string() }
    }
}

/// Why a join was refused. The joiner is told one and the same for all of the first four. Nothing was issued.
#[derive(Debug, thiserror::Error)]
pub enum JoinRefusal {
    /// No such token, or the proof does not fit it.
    #[error("the token is unknown here, or the proof does not match it")]
    Unknown,
    /// Its time is over.
    #[error("the token expired")]
    Expired,
    /// It was used, or taken back.
    #[error("the token was used or revoked")]
    Used,
    /// It is for another role.
    #[error("the token is for the role {0}")]
    OtherRole(Role),
    /// The proof was right and the request for a certificate is not.
    #[error("the certificate request cannot be used: {0}")]
    Request(String),
    /// The authority cannot do it now.
    #[error(transparent)]
    Authority(#[from] AuthorityError),
}

/// Why a certificate was not renewed. Nothing was issued; the present certificate is as good as before.
#[derive(Debug, thiserror::Error)]
pub enum RenewRefusal {
    /// The certificate or the node was revoked.
    #[error("the certificate or the node was revoked")]
    Revoked,
    /// Another certificate of the node was revoked after this one was issued: whoever had that one may have got this one.
    #[error(
        "a certificate of this node was revoked after this one was issued, so this one is not renewed: have \
         a new one signed (`lineside certs request`, `certs sign --node`, `certs install`), or join again \
         with a token"
    )]
    InDoubt,
    /// The node asks for more certificates than it can use.
    #[error("this node has reached its limit of certificates per {} s: try again later", within.as_secs())]
    TooOften {
        /// The time within which so many are allowed.
        within: Duration,
    },
    /// A certificate that is over and is forgotten or superseded; or the proof does not fit it.
    #[error(
        "the certificate is unknown here, or the proof does not match it: ask the CA host that issued it, or \
         join again with a token"
    )]
    Unknown,
    /// It has been over for longer than this authority renews any.
    #[error(
        "the certificate expired more than {} h ago, and can no longer be renewed \
         (certs.renew_expired_within): join again with a token",
        within.as_secs() / 3600
    )]
    TooLate {
        /// How long after its end a certificate is renewed.
        within: Duration,
    },
    /// The role's certificates are not renewed: an admin's is issued anew.
    #[error("certificates of the role {0} are not renewed")]
    Role(Role),
    /// The request for a certificate cannot be used.
    #[error("the certificate request cannot be used: {0}")]
    Request(String),
    /// The authority cannot do it now.
    #[error(transparent)]
    Authority(#[from] AuthorityError),
}
