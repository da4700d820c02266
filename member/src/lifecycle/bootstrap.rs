//! Establishes this member's identity: loads it, obtains it with a token, or creates a new cluster.

use std::{
    fs,
    io::ErrorKind,
    net::SocketAddr,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use lineside_certs::{
    AUTHORITY_DIRECTORY, Authority, CertificateRequest, Clock, IDENTITY_DIRECTORY, Identity, IdentityError,
    TOKEN_LIFETIME, Token, TokenOrder, disk,
};
use lineside_client::{EnrolFailure, TokenFate, enrol};
use lineside_member_control::{
    authority::ca_key,
    data_dir::{JOINED_FILE, state_directory},
    error::{FailureKind, MemberError, OrFail as _},
    pushed_settings::store::mark_joining,
    roles::Roles,
};
use lineside_wire::{RenewParams, Role};
use tokio::{net::lookup_host, time::timeout};

use super::options::RunOptions;
use crate::config::Config;

/// DNS timeout for the token's seeds, which are optional.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// How the member obtained its identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdentityOrigin {
    /// The identity was already on disk.
    Existing,
    /// A new cluster was created.
    Created,
    /// The machine joined with a token.
    Joined,
}

/// The identity and related state that a member starts with.
pub(crate) struct Bootstrap {
    pub(crate) identity: Arc<Identity>,
    pub(crate) origin: IdentityOrigin,
    pub(crate) clock: Clock,
    /// The cluster's CA, if its key is on this machine and usable.
    pub(crate) authority: Option<Authority>,
    /// Why the local CA cannot be used.
    pub(crate) problem: Option<String>,
    /// The member addresses from the join token.
    pub(crate) seeds: Vec<SocketAddr>,
}

impl Bootstrap {
    /// Creates a join token if the cluster was just created. On failure, the operator can create one with the CLI.
    pub(super) fn first_token(&self) -> Option<Token> {
        let authority = self.authority.as_ref().filter(|_| self.origin == IdentityOrigin::Created)?;
        let order = TokenOrder { role: Role::Node, name: None, lifetime: TOKEN_LIFETIME, policy: None };
        match authority.create_token(&order, self.clock.now()) {
            Ok(token) => Some(token),
            Err(error) => {
                tracing::warn!(%error, "cannot create a token for a second machine: see `lineside token create`");
                None
            }
        }
    }
}

/// Loads or obtains this member's identity. Waits for the network only if there is a token.
///
/// # Errors
/// The identity is unusable, it is missing and must not be created, or the join fails.
pub(crate) async fn bootstrap(
    config: &Config,
    roles: Roles,
    options: &RunOptions,
) -> Result<Bootstrap, MemberError> {
    let clock = Clock::kept_in(&state_directory(config));
    let directory = config.data_dir().join(IDENTITY_DIRECTORY);
    let existing = match Identity::load(&directory) {
        Ok(identity) => Some(identity),
        Err(IdentityError::Missing(_)) => None,
        Err(error) => return Err(unusable(config, error)),
    };
    let (identity, origin) = match (existing, &options.join) {
        (Some(identity), None) => (identity, IdentityOrigin::Existing),
        (Some(identity), Some(token)) => {
            check_same_cluster(config, &identity, token)?;
            tracing::info!("this machine is a member already: the token of --join was not used");
            (identity, IdentityOrigin::Existing)
        }
        (None, Some(token)) => (join(config, roles, token).await?, IdentityOrigin::Joined),
        (None, None) => create_or_load(config, roles, options, &clock)?,
    };
    check_role(config, roles, &identity)?;
    // The CA signed the certificate, so `not_before` has passed. On a board that boots in 1970, this is the first
    // evidence of the cluster's time.
    clock.learn(identity.not_before());
    if let Some(behind) = clock.behind() {
        tracing::warn!(
            behind_s = behind.as_secs(),
            "this machine's clock is behind the last recorded time: that time is used for certificates; set the clock"
        );
    }
    let ca_key::LocalCa { authority, problem } = ca_key::open(config, &identity)?;
    let identity = renew_if_expired(config, identity, authority.as_ref(), clock.now())?;
    let seeds = match &options.join {
        Some(token) => seeds(token).await,
        None => Vec::new(),
    };
    Ok(Bootstrap { identity: Arc::new(identity), origin, clock, authority, problem, seeds })
}

fn wanted_role(roles: Roles) -> Role {
    if roles.node { Role::Node } else { Role::Gateway }
}

fn create_or_load(
    config: &Config,
    roles: Roles,
    options: &RunOptions,
    clock: &Clock,
) -> Result<(Identity, IdentityOrigin), MemberError> {
    let data = config.data_dir();
    let name = config.name();
    let lifetimes = config.lifetimes();
    let may_create = !options.no_init;
    let ensured = Identity::ensure_with(&data, &name, wanted_role(roles), may_create, lifetimes, clock.now());
    match ensured {
        Ok((identity, true)) => Ok((identity, IdentityOrigin::Created)),
        Ok((identity, false)) => Ok((identity, IdentityOrigin::Existing)),
        Err(error @ IdentityError::Missing(_)) => {
            let remedy = "get a join command from `lineside token create` on the CA host and run it here, or omit --no-init \
             to create a cluster";
            Err(MemberError::new(FailureKind::Config, unusable_text(config), error, remedy))
        }
        Err(error) => Err(unusable(config, error)),
    }
}

/// Joins the token's cluster. The identity is on disk when this returns.
async fn join(config: &Config, roles: Roles, token: &Token) -> Result<Identity, MemberError> {
    let data = config.data_dir();
    let role = wanted_role(roles);
    let authority = data.join(AUTHORITY_DIRECTORY);
    if disk::is_there(&authority).unwrap_or(true) {
        return Err(MemberError::new(
            FailureKind::Config,
            "cannot join another cluster from here",
            format!("{} is the CA of a cluster that was created on this machine", authority.display()),
            format!(
                "run the same command with an empty directory:{}; the token was not used",
                config.unused_data_dir_flag()
            ),
        ));
    }
    tracing::info!(%role, addresses = ?token.addresses(), "joining a cluster");
    let issued = enrol(token, role, &config.name()).await.map_err(|failure| join_failure(&failure))?;
    let directory = data.join(IDENTITY_DIRECTORY);
    let spent = "free disk space or fix the directory, and create a new token (`lineside token create` on the CA host): this one is \
         used";
    // Written before the identity, so that even after a power cut the member knows that it lacks the pushed settings.
    mark_joining(&data, seeds(token).await).or_fail(
        FailureKind::Failed,
        format!("cannot write to {}", data.display()),
        spent,
    )?;
    Identity::store(&directory, &issued).or_fail(
        FailureKind::Failed,
        format!("cannot store the new identity in {}", directory.display()),
        spent,
    )?;
    let identity =
        Identity::load(&directory).or_fail(FailureKind::Failed, "the new identity cannot be used", spent)?;
    record_join(&state_directory(config), token);
    tracing::info!(node = %identity.node(), cluster = %identity.cluster(), "this machine is a member now");
    Ok(identity)
}

fn join_failure(failure: &EnrolFailure) -> MemberError {
    let exit = match failure {
        EnrolFailure::NoAnswer { .. } => FailureKind::Unreachable,
        // Every start would fail alike, so a supervisor should not retry.
        EnrolFailure::Refused { fate: TokenFate::Spent, .. } => FailureKind::Config,
        EnrolFailure::Refused { .. } | EnrolFailure::Answer { .. } => FailureKind::Failed,
    };
    // Each failure includes its own remedy.
    MemberError::new(exit, "this machine could not join the cluster", failure, "")
}

/// Records which CA issued the token. Best effort: the member works without the record.
fn record_join(state: &Path, token: &Token) {
    let saved = disk::make_private_subdirectory(state).and_then(|()| {
        disk::write_whole(&state.join(JOINED_FILE), hex::encode(token.authority()).as_bytes(), 0o600)
    });
    if let Err(error) = saved {
        tracing::warn!(%error, "cannot record which token this machine joined with");
    }
}

/// Checks that a leftover `--join` token belongs to this member's cluster.
fn check_same_cluster(config: &Config, identity: &Identity, token: &Token) -> Result<(), MemberError> {
    let joined = || fs::read_to_string(state_directory(config).join(JOINED_FILE)).unwrap_or_default();
    if identity.trust().has_authority(token.authority()) || joined() == hex::encode(token.authority()) {
        return Ok(());
    }
    let data = config.data_dir();
    let cluster = identity.cluster();
    Err(MemberError::new(
        FailureKind::Config,
        "cannot join another cluster from here",
        format!(
            "{} holds an identity of the cluster {cluster}, and the token is for another cluster",
            data.display()
        ),
        format!(
            "omit --join to stay a member of {}, or run the same command with an empty directory:{}; an \
             identity is never replaced, and the token was not used",
            cluster.short(),
            config.unused_data_dir_flag()
        ),
    ))
}

fn check_role(config: &Config, roles: Roles, identity: &Identity) -> Result<(), MemberError> {
    let fits = match identity.role() {
        Role::Node => true,
        Role::Gateway => !roles.node,
        Role::Client | Role::Admin => false,
    };
    if fits {
        return Ok(());
    }
    let role = wanted_role(roles);
    let why = format!("its certificate is for the role {}, and this needs {role}", identity.role());
    let remedy = format!(
        "join in an empty data directory with a token for it: `lineside token create --role {role}` on the \
         CA host"
    );
    Err(MemberError::new(FailureKind::Config, unusable_text(config), why, remedy))
}

/// Renews an identity that expired while the machine was off. Fails if it was revoked.
///
/// A local CA renews it immediately, since there may be no other CA host. Otherwise the trust agent does, as soon as it
/// finds one. Until then the member serves alone, because failing to start would fix nothing.
fn renew_if_expired(
    config: &Config,
    identity: Identity,
    authority: Option<&Authority>,
    now: SystemTime,
) -> Result<Identity, MemberError> {
    match (identity.check_validity(now), authority) {
        (Err(error @ IdentityError::Expired { .. }), Some(authority)) => {
            let directory = config.data_dir().join(IDENTITY_DIRECTORY);
            match renew_own(&identity, authority, &directory, now) {
                Ok(renewed) => {
                    tracing::warn!(
                        "the certificate had expired while this member was off; its own CA renewed it"
                    );
                    Ok(renewed)
                }
                Err(refused) => {
                    tracing::error!(%error, reason = format!("{refused:#}"), "the local CA does not renew this member");
                    Ok(identity)
                }
            }
        }
        (Err(error @ IdentityError::Expired { .. }), None) => {
            tracing::warn!(
                %error,
                "the certificate expired while this member was off: requesting a new one from other members"
            );
            Ok(identity)
        }
        (Ok(()), _) => Ok(identity),
        (Err(error), _) => Err(unusable(config, error)),
    }
}

fn renew_own(
    identity: &Identity,
    authority: &Authority,
    directory: &Path,
    now: SystemTime,
) -> anyhow::Result<Identity> {
    let request = CertificateRequest::new();
    let params = RenewParams { csr: request.csr().to_vec().into() };
    let response = authority.renew(identity.holder(), &params, now)?;
    Identity::store_renewed(directory, &request.renew(identity, &response)?)?;
    Ok(Identity::load(directory)?)
}

fn unusable_text(config: &Config) -> String {
    format!("the identity in {} cannot be used", config.data_dir().display())
}

fn unusable(config: &Config, error: IdentityError) -> MemberError {
    let error = anyhow::Error::from(error);
    let io = error.chain().find_map(|cause| cause.downcast_ref::<std::io::Error>());
    // A full disk is not a configuration error, so a supervisor should retry.
    if io.is_some_and(|io| io.kind() == ErrorKind::StorageFull) {
        MemberError::new(
            FailureKind::Failed,
            unusable_text(config),
            error,
            "free space, or choose another --data-dir",
        )
    } else {
        MemberError::new(FailureKind::Config, unusable_text(config), error, "")
    }
}

/// Resolves the token's addresses, which this start dials first. Skips those that do not resolve.
async fn seeds(token: &Token) -> Vec<SocketAddr> {
    let mut found = Vec::new();
    let resolving = async {
        for name in token.addresses() {
            match lookup_host(name).await {
                Ok(addresses) => found.extend(addresses),
                Err(error) => tracing::debug!(name, %error, "an address of the token cannot be resolved"),
            }
        }
    };
    let _in_time = timeout(RESOLVE_TIMEOUT, resolving).await;
    found
}

#[cfg(test)]
mod tests {
    use lineside_wire::wall_clock;

    use super::*;

    const NODE: Roles = Roles { node: true, gateway: false };
    const GATEWAY: Roles = Roles { node: false, gateway: true };

    fn config(data: &Path) -> Config {
        let mut config = Config::default();
        config.member.data_dir = Some(data.to_owned());
        config.member.name = Some("press".to_owned());
        config
    }

    fn token(authority: &Authority) -> Token {
        let order = TokenOrder { role: Role::Node, name: None, lifetime: TOKEN_LIFETIME, policy: None };
        let token = authority.create_token(&order, wall_clock()).expect("the disk works");
        token.at(vec!["127.0.0.1:9".to_owned()])
    }

    #[tokio::test]
    async fn a_first_start_makes_a_cluster_and_the_next_one_finds_it() {
        let home = tempfile::tempdir().expect("a directory");
        let config = config(&home.path().join("data"));
        let options = RunOptions::default();
        let first = bootstrap(&config, NODE, &options).await.expect("an empty directory");
        assert_eq!((first.origin, first.authority.is_some()), (IdentityOrigin::Created, true));
        let again =
            bootstrap(&config, GATEWAY, &options).await.expect("a node's identity serves a gateway, too");
        assert_eq!((again.origin, again.identity.node()), (IdentityOrigin::Existing, first.identity.node()));
    }

    #[tokio::test]
    async fn no_init_never_makes_a_cluster() {
        let home = tempfile::tempdir().expect("a directory");
        let config = config(&home.path().join("data"));
        let options = RunOptions { no_init: true, ..RunOptions::default() };
        let refused = bootstrap(&config, NODE, &options).await.err().expect("there is no identity");
        assert_eq!(refused.kind, FailureKind::Config);
        assert!(refused.to_string().contains("lineside token create"), "{refused}");
        assert!(!home.path().join("data/ca").exists());
    }

    #[tokio::test]
    async fn a_token_of_the_own_cluster_is_left_alone_and_one_of_another_is_refused() {
        let home = tempfile::tempdir().expect("a directory");
        let config = config(&home.path().join("data"));
        let first = bootstrap(&config, NODE, &RunOptions::default()).await.expect("an empty directory");
        let own = first.authority.expect("it was made here");
        let options = RunOptions { join: Some(token(&own)), ..RunOptions::default() };
        let again = bootstrap(&config, NODE, &options).await.expect("the same cluster");
        assert_eq!((again.origin, again.seeds), (IdentityOrigin::Existing, vec![([127, 0, 0, 1], 9).into()]));

        let other = Authority::create(&home.path().join("other"), "other", wall_clock());
        let other = token(&other.expect("a fresh directory"));
        let options = RunOptions { join: Some(other.clone()), ..RunOptions::default() };
        let refused = bootstrap(&config, NODE, &options).await.err().expect("another cluster's");
        assert_eq!(refused.kind, FailureKind::Config);
        assert!(
            refused.to_string().contains("never") && refused.to_string().contains("was not used"),
            "{refused}"
        );
        // Simulates a rotation: the machine joined with this token, whose CA has since been replaced.
        record_join(&state_directory(&config), &other);
        assert!(bootstrap(&config, NODE, &options).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_machine_that_reaches_nobody_is_no_member_and_keeps_its_token() {
        let home = tempfile::tempdir().expect("a directory");
        let authority = Authority::create(&home.path().join("ca"), "line", wall_clock());
        let config = config(&home.path().join("data"));
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").expect("a port");
        let silent = socket.local_addr().expect("bound").to_string();
        let token = token(&authority.expect("a fresh directory")).at(vec![silent]);
        let options = RunOptions { join: Some(token), ..RunOptions::default() };
        let refused = bootstrap(&config, NODE, &options).await.err().expect("nobody is there");
        assert_eq!(refused.kind, FailureKind::Unreachable, "{refused}");
        assert!(refused.to_string().contains("token"), "{refused}");
        assert!(!home.path().join("data/identity").exists());
    }
}
