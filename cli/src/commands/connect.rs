//! How a command finds the running cluster: whom it asks, and as who.

mod admin;
mod retry;

use std::{
    fmt, fs, io,
    net::{IpAddr, SocketAddr},
    num::NonZeroU16,
    path::{Path, PathBuf},
    sync::Arc,
};

use clap::Args;
use lineside_certs::{Clock, Credentials, IDENTITY_DIRECTORY, Identity, IdentityError, roles};
use lineside_client::{AskError, Client, ConnectError};
use lineside_wire::{Empty, FaultCode, MemberRow, MembersResult, method};

pub(crate) use self::admin::admin;
use super::certs::local_authority::unusable_identity;
use crate::{
    config::{ADDRESS_FILE, Config, DEFAULT_PORT},
    exit::{Exit, Failure, OrFail as _, Outcome},
    member::{AddressFile, state_directory},
    shared_args::SettingsArgs,
};

/// Their heading in a help text.
const CONNECTION: &str = "Connection";

/// The flags of every command that talks to a running cluster.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ConnectArgs {
    #[command(flatten)]
    settings: SettingsArgs,
    /// The identity directory [default: that of the local member]
    #[arg(long, value_name = "DIR", help_heading = CONNECTION)]
    identity: Option<PathBuf>,
    /// The identity as a pair of files: the certificate, followed by the CA certificates
    #[arg(long, value_name = "FILE", requires = "key", conflicts_with = "identity", help_heading = CONNECTION)]
    cert: Option<PathBuf>,
    /// The private key for --cert
    #[arg(long, value_name = "FILE", requires = "cert", help_heading = CONNECTION)]
    key: Option<PathBuf>,
    /// A member to connect to, HOST or HOST:PORT; repeatable [default: the local member and the seeds in the settings]
    #[arg(long, value_name = "ADDR", value_parser = with_port, help_heading = CONNECTION)]
    connect: Vec<String>,
}

/// Whom a command would ask, and where it looked for that.
#[derive(Debug, PartialEq, Eq)]
struct Addresses {
    found: Vec<String>,
    looked: Vec<String>,
}

impl ConnectArgs {
    /// Connects to the member of this machine, with its identity.
    pub(crate) fn local(settings: SettingsArgs) -> Self {
        Self { settings, ..Self::default() }
    }

    /// The flags that say where the settings are.
    pub(crate) const fn settings(&self) -> &SettingsArgs {
        &self.settings
    }

    /// The data directory, if the command is for a member that runs here with an expired certificate.
    pub(super) fn expired_here(&self) -> Option<PathBuf> {
        let is_local = self.identity.is_none() && self.cert.is_none() && self.connect.is_empty();
        let config = self.settings.clone().load(Vec::new()).ok().filter(|_| is_local)?.config;
        let identity = Place::named(None, None, None, &config).load().ok()?;
        let validity = identity.check_validity(Clock::kept_in(&state_directory(&config)).now());
        (matches!(validity, Err(IdentityError::Expired { .. })) && running_here(&config).is_ok())
            .then(|| config.data_dir())
    }

    /// What there is to connect with, for a command that decides by the answer whom it needs to be.
    pub(super) fn ready(self) -> Result<Ready, Failure> {
        let config = self.settings.load(Vec::new())?.config;
        let is_named = self.identity.is_some() || self.cert.is_some();
        let identity = load_identity(&Place::named(self.identity, self.cert, self.key, &config), &config)?;
        let addresses = addresses(&self.connect, &config)?.found;
        Ok(Ready { config, identity, is_named, addresses })
    }

    /// Connects, runs the command, says goodbye.
    pub(crate) fn run(self, command: impl AsyncFnOnce(&Client) -> Outcome) -> Outcome {
        self.run_for(None, command)
    }

    /// As [`ConnectArgs::run`], for a command that calls a method which not every role may call: that is known, and
    /// said, before anybody is asked.
    pub(crate) fn run_for(
        self,
        method: Option<&str>,
        command: impl AsyncFnOnce(&Client) -> Outcome,
    ) -> Outcome {
        let config = self.settings.load(Vec::new())?.config;
        let identity = load_identity(&Place::named(self.identity, self.cert, self.key, &config), &config)?;
        if let Some(method) = method {
            check_role(&identity.identity(), method)?;
        }
        run_as(&identity, &addresses(&self.connect, &config)?.found, command)
    }
}

fn run_as(
    identity: &Credentials,
    addresses: &[String],
    command: impl AsyncFnOnce(&Client) -> Outcome,
) -> Outcome {
    runtime()?.block_on(async {
        let client = connect(identity, addresses).await?;
        let outcome = command(&client).await;
        client.close().await;
        outcome
    })
}

/// What a command connects with.
pub(crate) struct Ready {
    pub(super) config: Config,
    pub(super) identity: Credentials,
    /// Whether a person named that identity.
    pub(super) is_named: bool,
    /// Whom to ask.
    pub(super) addresses: Vec<String>,
}

/// Connects with the first member that responds, and retries while one may only be slow.
pub(super) async fn connect(identity: &Credentials, addresses: &[String]) -> Result<Client, Failure> {
    let attempt = async || Client::connect(identity.clone(), addresses).await;
    retry::retry(retry::RETRY_FOR, attempt).await.map_err(|error| not_connected(&error))
}

/// Who runs this command, for records and the audit log.
pub(crate) fn local_user() -> String {
    let user = ["SUDO_USER", "USER"].into_iter().find_map(|name| std::env::var(name).ok());
    user.map_or_else(|| "command line".to_owned(), |user| format!("{user} (command line)"))
}

/// A runtime for one command.
pub(crate) fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().or_fail(
        Exit::Failure,
        "cannot start",
        "close some programs: the system is out of file descriptors or threads",
    )
}

/// Where an identity is.
#[derive(Debug, PartialEq, Eq)]
enum Place {
    Directory(PathBuf),
    Pair { certificate: PathBuf, key: PathBuf },
}

impl Place {
    /// What is named; else the identity of the member on this machine.
    fn named(
        identity: Option<PathBuf>,
        certificate: Option<PathBuf>,
        key: Option<PathBuf>,
        config: &Config,
    ) -> Self {
        match (certificate, key) {
            (Some(certificate), Some(key)) => Self::Pair { certificate, key },
            _ => Self::Directory(identity.unwrap_or_else(|| config.data_dir().join(IDENTITY_DIRECTORY))),
        }
    }

    fn load(&self) -> Result<Identity, IdentityError> {
        match self {
            Self::Directory(directory) => Identity::load(directory),
            Self::Pair { certificate, key } => Identity::load_pair(certificate, key),
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) | Self::Pair { certificate: path, .. } => path.display().fmt(f),
        }
    }
}

/// The identity of the member on this machine.
pub(super) fn identity_here(config: &Config) -> Result<Credentials, Failure> {
    load_identity(&Place::named(None, None, None, config), config)
}

/// The identity, with the time that a member here knows: a command on a board that starts in 1970 works as its member does.
fn load_identity(place: &Place, config: &Config) -> Result<Credentials, Failure> {
    let clock = Clock::kept_in(&state_directory(config));
    let loaded = place.load().and_then(|identity| {
        clock.learn(identity.not_before());
        identity.check_validity(clock.now())?;
        Ok(Credentials::new(Arc::new(identity), clock))
    });
    loaded.map_err(|error| {
        let what = format!("the identity in {place} cannot be used to call the cluster");
        let is_pair = matches!(place, Place::Pair { .. });
        match error {
            error @ IdentityError::Incomplete(_) if !is_pair => unusable_identity(&what, &error),
            IdentityError::Missing(directory) if directory == config.data_dir().join(IDENTITY_DIRECTORY) => Failure::new(
                Exit::Failure,
                format!("no member has been started with the data directory {}", config.data_dir().display()),
                "it has no identity with which to call a cluster",
                format!(
                    "start one with `lineside up{}`, or pass the --data-dir of the member that runs; for a cluster \
                     elsewhere, pass --identity DIR and --connect HOST",
                    config.data_dir_flag()
                ),
            ),
            IdentityError::Missing(_) | IdentityError::File { .. } | IdentityError::Incomplete(_) => {
                // Its own words are for a member, which would join here.
                let why = match error {
                    IdentityError::Missing(directory) => format!("{} holds no identity", directory.display()),
                    error => error.to_string(),
                };
                Failure::new(
                    Exit::Failure,
                    what,
                    why,
                    "pass the member's --data-dir, or an identity with --identity DIR or --cert FILE --key \
                     FILE; to get one, run on the CA host: lineside token create --role client",
                )
            }
            error => unusable_identity(&what, &error),
        }
    })
}

fn check_role(identity: &Identity, method: &str) -> Result<(), Failure> {
    if roles::may(identity.role(), method) {
        return Ok(());
    }
    Err(Failure::new(
        Exit::Failure,
        format!("the role {} may not call {method}", identity.role()),
        format!(
            "the identity of {:?} is a {}'s; this changes the cluster, and needs an admin",
            identity.name(),
            identity.role()
        ),
        "on the CA host: lineside certs admin --out DIR; then add --identity DIR",
    ))
}

/// Whom to ask: those that are named, else the member that runs here and the seeds.
fn addresses(named: &[String], config: &Config) -> Result<Addresses, Failure> {
    if !named.is_empty() {
        return Ok(Addresses { found: named.to_vec(), looked: Vec::new() });
    }
    let file = config.data_dir().join(ADDRESS_FILE);
    let mut addresses = Addresses { found: Vec::new(), looked: Vec::new() };
    match running_member(&file) {
        Ok(member) => addresses.found.push(member.members.to_string()),
        Err(why) => addresses.looked.push(why),
    }
    addresses.found.extend(config.member.seeds.iter().map(ToString::to_string));
    if config.member.seeds.is_empty() {
        addresses.looked.push("the settings name no seeds (member.seeds)".to_owned());
    }
    if addresses.found.is_empty() {
        Err(Failure::new(
            Exit::Unreachable,
            "there is no member address to connect to",
            addresses.looked.join("; "),
            "name one with --connect HOST, or the --data-dir of the member on this machine; `lineside up` starts one",
        ))
    } else {
        Ok(addresses)
    }
}

/// What the member that runs with this data directory says of itself.
fn running_member(file: &Path) -> Result<AddressFile, String> {
    match fs::read(file) {
        Ok(bytes) => match serde_json::from_slice::<AddressFile>(&bytes) {
            Ok(found) => Ok(found),
            Err(error) => Err(format!("{} cannot be read: {error}", file.display())),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(format!("no member runs with this data directory ({} does not exist)", file.display()))
        }
        Err(error) => Err(format!("{} cannot be read: {error}", file.display())),
    }
}

/// The member that runs on this machine with these settings, or why there is none.
pub(crate) fn running_here(config: &Config) -> Result<AddressFile, String> {
    let file = config.data_dir().join(ADDRESS_FILE);
    let found = running_member(&file)?;
    // One that was killed leaves its file behind.
    let pid = i32::try_from(found.pid).ok().and_then(rustix::process::Pid::from_raw);
    match pid.map(rustix::process::test_kill_process) {
        Some(Ok(()) | Err(rustix::io::Errno::PERM)) => Ok(found),
        Some(Err(_)) | None => {
            Err(format!("no member runs with this data directory (the one of {} was killed)", file.display()))
        }
    }
}

/// What the members say of each other, asked with the identity of this machine: of the member that runs here, else of
/// the seeds.
pub(crate) fn members_from_here(config: &Config) -> Result<Vec<MemberRow>, Failure> {
    let identity = identity_here(config)?;
    let addresses = addresses(&[], config)?;
    runtime()?.block_on(async {
        let client = connect(&identity, &addresses.found).await?;
        let list = client.members().await.map_err(|error| not_answered(&error));
        client.close().await;
        Ok(list?.members)
    })
}

/// An address as [`Client::connect`] takes it: without a port, the default one is meant.
fn with_port(text: &str) -> Result<String, String> {
    if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(SocketAddr::new(ip, DEFAULT_PORT).to_string());
    }
    let (host, port) = text.rsplit_once(':').map_or((text, None), |(host, port)| (host, Some(port)));
    match (host, port.map(str::parse::<NonZeroU16>)) {
        ("", _) | (_, Some(Err(_))) => {
            Err("write HOST or HOST:PORT with a port from 1 to 65535, for example 10.0.0.7:7443".to_owned())
        }
        (host, None) => Ok(format!("{host}:{DEFAULT_PORT}")),
        (_, Some(Ok(_))) => Ok(text.to_owned()),
    }
}

pub(super) fn not_connected(error: &ConnectError) -> Failure {
    let remedy = "start a member there, or name another one with --connect HOST:PORT; an identity of another cluster \
                  is given with --identity DIR, or with --cert FILE --key FILE";
    match error {
        ConnectError::NoMember { .. } | ConnectError::Members { .. } => {
            Failure::new(Exit::Unreachable, "the cluster cannot be reached", error, remedy)
        }
        ConnectError::Address(_) | ConnectError::NoAddress => Failure::new(
            Exit::Unreachable,
            "the cluster cannot be reached",
            error,
            "name a member with --connect HOST:PORT",
        ),
        ConnectError::Identity(_) | ConnectError::Bind(_) => {
            Failure::new(Exit::Failure, "cannot create a client for the cluster", error, "")
        }
    }
}

/// A question that was not answered, as the end of a command.
pub(crate) fn not_answered(error: &AskError) -> Failure {
    let (exit, remedy) = match error {
        AskError::NoMember | AskError::Late { .. } | AskError::Broken { .. } => {
            (Exit::Unreachable, "try again; `lineside status` shows the cluster's health")
        }
        AskError::UnknownMember(_) => (Exit::Failure, "`lineside members` lists the members"),
        AskError::Refused { fault, .. } if fault.code == FaultCode::PermissionDenied => (
            Exit::Failure,
            "use an identity of another role: --identity DIR, or --cert FILE --key FILE; `lineside certs roles` lists \
             them",
        ),
        AskError::Refused { fault, .. } if fault.code == FaultCode::MethodNotFound => {
            (Exit::Failure, "upgrade the cluster and this program to the same release")
        }
        AskError::Refused { .. } => (Exit::Failure, ""),
    };
    let what = match error {
        AskError::Refused { .. } => "the cluster rejected the request",
        _ => "the cluster did not respond",
    };
    Failure::new(exit, what, error, remedy)
}

/// As [`not_answered`], for a call to one member, which it names.
pub(crate) fn not_answered_by(name: &str, error: &AskError) -> Failure {
    let remedy = "try again; `lineside status` shows whether it is down, or a firewall is in the way";
    match error {
        AskError::Late { .. } | AskError::Broken { .. } => {
            Failure::new(Exit::Unreachable, format!("{name} did not respond"), error, remedy)
        }
        AskError::NoMember | AskError::UnknownMember(_) | AskError::Refused { .. } => not_answered(error),
    }
}

/// The members as that one sees them whom the command line names: the first of --connect that answered, else the one that
/// runs here. Where members disagree, each can be asked for its own view. One that went away since is stood in for.
pub(crate) async fn members(client: &Client) -> Result<MembersResult, Failure> {
    let first = client.roster().status().answered_by;
    let told = match client.ask_member(first, method::CLUSTER_MEMBERS, &Empty {}).await {
        Ok(list) => Ok(list),
        Err(_) => client.members().await,
    };
    told.map_err(|error| not_answered(&error))
}

/// The members that are meant by a name or by the beginning of an id.
pub(crate) fn select<'a>(rows: &'a [MemberRow], wanted: &str) -> Result<&'a MemberRow, Failure> {
    let mut named: Vec<_> = rows.iter().filter(|row| row.name == wanted).collect();
    // A replacement has the name of the revoked machine.
    if named.iter().any(|row| row.state != "revoked") {
        named.retain(|row| row.state != "revoked");
    }
    let by_id = || rows.iter().filter(|row| row.node.to_string().starts_with(wanted)).collect();
    let found: Vec<&MemberRow> = if named.is_empty() && !wanted.is_empty() { by_id() } else { named };
    match found[..] {
        [row] => Ok(row),
        [] => {
            let names: Vec<_> = rows.iter().map(|row| row.name.as_str()).collect();
            let why = format!("the members are {}", names.join(", "));
            Err(Failure::new(
                Exit::Failure,
                format!("there is no member {wanted:?}"),
                why,
                "pass a name or an id prefix",
            ))
        }
        _ => {
            let ids: Vec<_> = found
                .iter()
                .map(|row| format!("{} {} ({})", row.name, row.node.short(), row.state))
                .collect();
            let what = format!("{wanted:?} matches {} members", ids.len());
            Err(Failure::new(Exit::Failure, what, ids.join(", "), "pass a longer id prefix"))
        }
    }
}

/// What a person calls each member: its name, with the beginning of the id where the name is not unique.
pub(crate) fn label(rows: &[MemberRow], row: &MemberRow) -> String {
    let is_unique = rows.iter().filter(|other| other.name == row.name).count() == 1;
    if is_unique && !row.name.is_empty() {
        row.name.clone()
    } else {
        format!("{} {}", row.name, row.node.short()).trim_start().to_owned()
    }
}

#[cfg(test)]
pub(crate) mod tests;
