//! Identity errors. Each message states the problem, its cause and the remedy.

use std::{io, path::PathBuf, time::SystemTime};

use crate::{AuthorityError, PeerIdentityError, disk::Unsafe, x509::readable};

/// The reason why an identity cannot be used. Existing files are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The directory contains no identity.
    #[error(
        "{} holds no identity: run `lineside token create` on the CA host, and paste the join command here \
         (`lineside up --join TOKEN`)",
        .0.display()
    )]
    Missing(PathBuf),
    /// One of the identity's files is missing.
    #[error(
        "{} is missing: an identity is cert.pem, key.pem and ca.pem; restore all of them from one backup, or \
         move the directory away and join again with a token from `lineside token create`",
        .0.display()
    )]
    Incomplete(PathBuf),
    /// The cluster's CA exists, but the identity does not: the first start was interrupted, or a directory was lost.
    #[error(
        "{} holds a cluster's CA but there is no identity in {}: create one on this machine (`lineside certs \
         request`, `certs sign` and `certs install`); or, if the cluster was only just created, remove the \
         CA and start again",
        authority.display(),
        identity.display()
    )]
    AuthorityOnly {
        /// The CA's directory.
        authority: PathBuf,
        /// The directory of the missing identity.
        identity: PathBuf,
    },
    /// The directory already contains an identity.
    #[error("{} already holds an identity; it is never replaced (name another directory, or move it away)", .0.display())]
    Exists(PathBuf),
    /// The renewed certificate and the stored identity belong to different members.
    #[error(
        "the identity in {} and the renewed certificate belong to different members; it was not changed",
        .0.display()
    )]
    OtherMember(PathBuf),
    /// Other users can read the key or access the directory.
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
    #[error("{} is damaged ({reason}): {fix}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        reason: String,
        /// The suggested remedy.
        fix: &'static str,
    },
    /// The private key does not match the certificate.
    #[error(
        "{} and the key beside it do not belong together: restore both from one backup, or move them away \
         and join again with a token from `lineside token create`",
        .0.display()
    )]
    KeyMismatch(PathBuf),
    /// The certificate was not signed by the CA that is stored with it.
    #[error(
        "{} was not signed by the CA beside it (ca.pem): they belong to different clusters; restore the whole \
         directory of one identity",
        .0.display()
    )]
    ForeignAuthority(PathBuf),
    /// The certificate's CA was retired by a rotation that this member missed.
    #[error(
        "{} was signed by the CA g{generation}, which is no longer trusted since the CA was rotated: move \
         the directory away and join again with a token from `lineside token create`",
        path.display()
    )]
    Retired {
        /// The certificate.
        path: PathBuf,
        /// The CA generation that signed the certificate.
        generation: u32,
    },
    /// The certificate does not identify a member.
    #[error(
        "{}: {error}; move it away and join with a token from `lineside token create`, or have one signed \
         (`lineside certs sign`)",
        path.display()
    )]
    NoMember {
        /// The file.
        path: PathBuf,
        /// The problem with the certificate.
        error: PeerIdentityError,
    },
    /// The certificate has expired.
    #[error(
        "the certificate of {name:?} expired on {} (this machine's clock says {}): a CA host renews it for a \
         running member within certs.renew_expired_within; otherwise set the clock, or join again with a \
         token from `lineside token create`",
        readable(*since),
        readable(*now)
    )]
    Expired {
        /// The holder's name.
        name: String,
        /// The expiry time.
        since: SystemTime,
        /// The current time, by the local clock.
        now: SystemTime,
    },
    /// The certificate was revoked.
    #[error(
        "the certificate of {name:?} was revoked: the cluster rejects this machine; if that was a mistake, \
         move the identity away and join again with a token from `lineside token create`"
    )]
    Revoked {
        /// The holder's name.
        name: String,
    },
    /// The directory already contains a certificate request.
    #[error(
        "{} holds a request already: have that one signed (`lineside certs sign`), or remove it to make another",
        .0.display()
    )]
    RequestExists(PathBuf),
    /// A file of the certificate request is missing.
    #[error(
        "{} is missing: install the signed certificate where the request was made (`lineside certs request`)",
        .0.display()
    )]
    RequestMissing(PathBuf),
    /// The cluster could not be created.
    #[error(transparent)]
    Authority(#[from] AuthorityError),
}

impl IdentityError {
    /// The remedy for a damaged file that cannot be recreated.
    pub(crate) const RESTORE: &str = "restore it from a backup, or move the directory away and join again \
        with a token from `lineside token create`";
    /// The remedy for a damaged trust list.
    pub(crate) const REFETCH: &str =
        "restore it, or remove it: this member then fetches it again from the others";
}
