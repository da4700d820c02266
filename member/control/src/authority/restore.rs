//! Gives a restored data directory a new identity under its old name, and revokes the old identity.

use std::{fs, path::Path, sync::Arc};

use lineside_certs::{
    AUTHORITY_DIRECTORY, Authority, AuthorityError, Clock, Credentials, IDENTITY_DIRECTORY, Identity, Issued,
    Subject, Token, roles,
};
use lineside_client::{Client, EnrolFailure, Standing, enrol};
use lineside_discovery::remembered_members;
use lineside_member_config::Config;
use lineside_wire::{Empty, NodeId, Role};
use serde::Serialize;

use crate::{
    data_dir::STATE_DIRECTORY,
    error::{FailureKind, MemberError, OrFail as _},
};

const NO_IDENTITY: &str = "cannot create a new identity";

/// How [`replace_identity`] gets the new identity.
#[derive(Default)]
pub struct ReplaceOptions<'a> {
    /// A token to join with. Without one, the restored CA issues the identity.
    pub token: Option<&'a Token>,
    /// The passphrase of the restored CA's key, if that is encrypted and there is no token.
    pub ca_passphrase: Option<&'a str>,
    /// Whether the operator has declared that no other member survives.
    pub no_survivors: bool,
}

/// The result of [`replace_identity`].
#[derive(Debug, Serialize)]
pub struct Replaced {
    pub name: String,
    pub role: Role,
    pub node: NodeId,
    pub old_node: NodeId,
    pub revocation: OldIdentity,
}

/// The revocation status of the old identity.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OldIdentity {
    Revoked,
    /// The restored CA is held, and revokes the identity once this member contacts a peer.
    RevokedOnContact,
    /// No CA host has revoked the identity, for the given reason.
    NotRevoked(String),
}

impl Replaced {
    /// Describes the status of the old identity, and any remaining steps.
    #[must_use]
    pub fn describe(&self) -> String {
        let old = self.old_node;
        match &self.revocation {
            OldIdentity::Revoked => format!("The old identity {old} is revoked."),
            OldIdentity::RevokedOnContact => format!(
                "The old identity {old} is revoked as soon as this member meets another one. Until then, its CA \
                 changes nothing.\nIf no other member has survived, run: lineside certs resume"
            ),
            OldIdentity::NotRevoked(reason) => format!(
                "The old identity is not revoked: {reason}\nOn a CA host, run: lineside certs revoke {old} --force"
            ),
        }
    }
}

/// Replaces the identity in the data directory `staged` by one with this name, and holds the CA there, if any. `config`
/// gives the lifetimes of certificates. Blocks, and must not be called inside a runtime.
///
/// # Errors
/// The identity or the CA cannot be used, or a token is needed or rejected. `staged` is then of no further use.
pub fn replace_identity(
    config: &Config,
    staged: &Path,
    name: &str,
    options: &ReplaceOptions<'_>,
) -> Result<Replaced, MemberError> {
    let (directory, ca) = (staged.join(IDENTITY_DIRECTORY), staged.join(AUTHORITY_DIRECTORY));
    let state = staged.join(STATE_DIRECTORY);
    let old = Identity::load(&directory).or_fail(
        FailureKind::Config,
        "the backup's identity cannot be used",
        "",
    )?;
    let clock = Clock::kept_in(&state);
    clock.learn(old.not_before());
    let now = clock.now();
    let by_token =
        format!("on a CA host, run `lineside token create --role {}`, and add --join TOKEN here", old.role());
    let known = match Authority::hold(&ca, old.node(), now) {
        Ok(members) => Some(members),
        Err(AuthorityError::Missing(_)) => None,
        Err(error) => {
            return Err(MemberError::new(FailureKind::Config, "the backup's CA cannot be used", error, ""));
        }
    };
    let (issued, revocation) = match (options.token, known) {
        (Some(token), _) => {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.or_fail(FailureKind::Failed, NO_IDENTITY, "raise the system's limits")?;
            runtime.block_on(Box::pin(join(token, &old, name, clock)))?
        }
        (None, Some(mut others)) => {
            let unusable = |error: AuthorityError| match error {
                AuthorityError::LeftBehind { .. } => MemberError::new(
                    FailureKind::Config,
                    NO_IDENTITY,
                    "the backup's CA key no longer signs",
                    &by_token,
                ),
                error => MemberError::new(FailureKind::Failed, NO_IDENTITY, error, ""),
            };
            let authority = match options.ca_passphrase {
                Some(passphrase) => Authority::unlock(&ca, passphrase),
                None => Authority::load(&ca),
            };
            let authority = authority.map_err(unusable)?.with_lifetimes(config.lifetimes());
            // Another CA host may have admitted members that this CA does not know.
            others.extend(remembered_members(&state));
            let is_alone = others.iter().all(|node| *node == old.node() || old.trust().has_revoked(*node));
            let revocation = if is_alone || options.no_survivors {
                authority.resume(old.trust().signed(), now).map_err(unusable)?;
                OldIdentity::Revoked
            } else {
                OldIdentity::RevokedOnContact
            };
            (authority.issue(&Subject::new(old.role(), name), now).map_err(unusable)?, revocation)
        }
        (None, None) => {
            return Err(MemberError::new(
                FailureKind::Config,
                NO_IDENTITY,
                "this member was no CA host",
                by_token,
            ));
        }
    };
    let new = store(&directory, &issued, &old).or_fail(
        FailureKind::Failed,
        "cannot store the new identity",
        "free disk space, and restore again; a token has been used",
    )?;
    Ok(Replaced {
        name: new.name().to_owned(),
        role: new.role(),
        node: new.node(),
        old_node: old.node(),
        revocation,
    })
}

async fn join(
    token: &Token,
    old: &Identity,
    name: &str,
    clock: Clock,
) -> Result<(Issued, OldIdentity), MemberError> {
    let issued = Box::pin(enrol(token, old.role(), name)).await.map_err(|failure| {
        let is_unreachable = matches!(failure, EnrolFailure::NoAnswer { .. });
        let kind = if is_unreachable { FailureKind::Unreachable } else { FailureKind::Failed };
        MemberError::new(kind, NO_IDENTITY, failure, "")
    })?;
    let new = Identity::of(&issued).or_fail(FailureKind::Failed, NO_IDENTITY, "")?;
    if new.cluster() != old.cluster() {
        let why =
            format!("the token is for the cluster {}, and the backup is of {}", new.cluster(), old.cluster());
        return Err(MemberError::new(
            FailureKind::Config,
            NO_IDENTITY,
            why,
            "create a token in that cluster",
        ));
    }
    clock.learn(new.not_before());
    let revoked = Box::pin(revoke(token, old, Credentials::new(Arc::new(new), clock))).await;
    Ok((issued, revoked.map_or_else(OldIdentity::NotRevoked, |()| OldIdentity::Revoked)))
}

/// Requests the revocation of the old identity from a CA host. A signature by the old key authorises the request.
async fn revoke(token: &Token, old: &Identity, new: Credentials) -> Result<(), String> {
    let proof = old.replacement_proof(new.identity().node()).ok_or("its key cannot sign")?;
    let client =
        Box::pin(Client::connect(new, token.addresses())).await.map_err(|error| error.to_string())?;
    let roster = client.roster();
    let mut outcome = Err("no CA host is running".to_owned());
    for row in roster.rows() {
        let is_host = row.member.as_ref().is_some_and(|member| member.authority);
        if outcome.is_err()
            && is_host
            && row.node != old.node()
            && row.state.parse().is_ok_and(Standing::is_present)
        {
            let response = client.ask_member::<_, Empty>(row.node, roles::CERTS_REPLACE, &proof).await;
            outcome = response.map(drop).map_err(|error| error.to_string());
        }
    }
    client.close().await;
    outcome
}

fn store(directory: &Path, issued: &Issued, old: &Identity) -> anyhow::Result<Identity> {
    fs::remove_dir_all(directory)?;
    Identity::store(directory, issued)?;
    // The member's list is newer than its CA's if the key was locked.
    Identity::store_trust(directory, old.trust())?;
    Ok(Identity::load(directory)?)
}

#[cfg(test)]
mod tests {
    use lineside_certs::Trust;
    use lineside_wire::wall_clock;

    use super::*;

    /// Creates the data directory of a founder that has admitted `members` members.
    fn founder(members: usize) -> (tempfile::TempDir, Identity) {
        let home = tempfile::tempdir().unwrap();
        let (old, _) = Identity::ensure(home.path(), "press", Role::Node, true, wall_clock()).unwrap();
        for _ in 0..members {
            authority(home.path()).issue(&Subject::new(Role::Node, "weld"), wall_clock()).unwrap();
        }
        (home, old)
    }

    fn authority(data: &Path) -> Authority {
        Authority::load(&data.join(AUTHORITY_DIRECTORY)).unwrap()
    }

    #[test]
    fn a_restored_ca_revokes_at_once_only_without_survivors() {
        for (members, no_survivors, is_revoked) in [(0, false, true), (1, false, false), (1, true, true)] {
            let (data, old) = founder(members);
            let options = ReplaceOptions { no_survivors, ..ReplaceOptions::default() };
            let replaced = replace_identity(&Config::default(), data.path(), "press", &options).unwrap();
            let new = Identity::load(&data.path().join(IDENTITY_DIRECTORY)).unwrap();
            assert_eq!((new.name(), new.cluster(), new.node()), ("press", old.cluster(), replaced.node));
            assert_ne!(new.node(), old.node());
            let ca = authority(data.path());
            let list = Trust::own(&ca.trust().unwrap()).unwrap();
            let reported = replaced.revocation == OldIdentity::Revoked;
            assert_eq!([reported, list.has_revoked(old.node()), !ca.is_held()], [is_revoked; 3]);
            assert_eq!(new.trust().stamp(), list.stamp());
        }
    }

    #[test]
    fn a_member_without_the_ca_is_told_to_bring_a_token() {
        let (data, _) = founder(0);
        fs::remove_dir_all(data.path().join(AUTHORITY_DIRECTORY)).unwrap();
        let error = replace_identity(&Config::default(), data.path(), "press", &ReplaceOptions::default())
            .unwrap_err();
        assert!(error.to_string().contains("--join TOKEN"), "{error}");
    }
}
