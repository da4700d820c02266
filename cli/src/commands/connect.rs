//! Connects a command to the running cluster: chooses the addresses and the identity.

mod admin;
mod retry;

use std::{
    fmt, fs, io,
    net::{IpAddr, SocketAddr},
    num::NonZeroU16,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::anyhow;
use clap::Args;
use lineside_certs::{Clock, Credentials, IDENTITY_DIRECTORY, Identity, IdentityError, roles};
use lineside_client::{AskError, Client, ConnectError};
use lineside_wire::{Empty, FaultCode, MemberRow, MembersResult, method};

pub(crate) use self::admin::admin;
use crate::{
    commands::unusable::unusable_identity,
    config::{ADDRESS_FILE, Config, DEFAULT_PORT},
    exit::{Exit, Failure, OrFail as _, Outcome},
    member::{AddressFile, state_directory},
    shared_args::SettingsArgs,
};

/// The help heading of the connection flags.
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

/// The addresses to connect to, and why each other source had none.
#[derive(Debug, PartialEq, Eq)]
struct Addresses {
    found: Vec<String>,
    empty_sources: Vec<String>,
}

impl ConnectArgs {
    /// Connects to the member of this machine, with its identity.
    pub(crate) fn local(settings: SettingsArgs) -> Self {
        Self { settings, ..Self::default() }
    }

    /// Returns the flags that locate the settings.
    pub(crate) const fn settings(&self) -> &SettingsArgs {
        &self.settings
    }

    /// Whether no flag names an identity or an address.
    pub(super) const fn is_local(&self) -> bool {
        self.identity.is_none() && self.cert.is_none() && self.connect.is_empty()
    }

    /// Returns the data directory, if the command is for a local member that runs with an expired certificate.
    pub(super) fn expired_here(&self) -> Option<PathBuf> {
        let config = self.settings.clone().load(Vec::new()).ok().filter(|_| self.is_local())?.config;
        let identity = IdentityLocation::named(None, None, None, &config).load().ok()?;
        let validity = identity.check_validity(Clock::kept_in(&state_directory(&config)).now());
        (matches!(validity, Err(IdentityError::Expired { .. })) && running_here(&config).is_ok())
            .then(|| config.data_dir())
    }

    /// Loads the settings, identity and addresses without connecting, for a command that may need another identity.
    pub(super) fn ready(self) -> Result<ConnectOptions, Failure> {
        let config = self.settings.load(Vec::new())?.config;
        let is_named = self.identity.is_some() || self.cert.is_some();
        let identity =
            load_identity(&IdentityLocation::named(self.identity, self.cert, self.key, &config), &config)?;
        let addresses = addresses(&self.connect, &config)?.found;
        Ok(ConnectOptions { config, identity, is_named, addresses })
    }

    /// Connects, runs the command, and closes the connection.
    pub(crate) fn run(self, command: impl AsyncFnOnce(&Client) -> Outcome) -> Outcome {
        self.run_for(None, command)
    }

    /// Like [`ConnectArgs::run`], but fails before connecting if the identity's role may not call `method`.
    pub(crate) fn run_for(
        self,
        method: Option<&str>,
        command: impl AsyncFnOnce(&Client) -> Outcome,
    ) -> Outcome {
        let config = self.settings.load(Vec::new())?.config;
        let identity =
            load_identity(&IdentityLocation::named(self.identity, self.cert, self.key, &config), &config)?;
        if let Some(method) = method {
            check_role(&identity.identity(), method)?;
        }
        run_as(&identity, &addresses(&self.connect, &config)?.found, command)
    }
}

fn run_as<T>(
    identity: &Credentials,
    addresses: &[String],
    command: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
) -> Result<T, Failure> {
    runtime()?.block_on(async {
        let client = connect(identity, addresses).await?;
        let outcome = command(&client).await;
        client.close().await;
        outcome
    })
}

/// The settings, identity and addresses with which a command connects.
pub(crate) struct ConnectOptions {
    pub(super) config: Config,
    pub(super) identity: Credentials,
    /// Whether the identity was named by a flag.
    pub(super) is_named: bool,
    /// The addresses of the members to connect to.
    pub(super) addresses: Vec<String>,
}

/// Connects to the first member that responds, and retries while a member may only be slow.
pub(super) async fn connect(identity: &Credentials, addresses: &[String]) -> Result<Client, Failure> {
    let attempt = async || Client::connect(identity.clone(), addresses).await;
    retry::retry(retry::RETRY_FOR, attempt).await.map_err(|error| not_connected(&error))
}

/// Returns the user who runs this command, for records and the audit log.
pub(crate) fn local_user() -> String {
    let user = ["SUDO_USER", "USER"].into_iter().find_map(|name| std::env::var(name).ok());
    user.map_or_else(|| "command line".to_owned(), |user| format!("{user} (command line)"))
}

/// Builds a single-threaded runtime for one command.
pub(crate) fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().or_fail(
        Exit::Failure,
        "cannot start",
        "close some programs: the system is out of file descriptors or threads",
    )
}

/// The location of an identity's files.
#[derive(Debug, PartialEq, Eq)]
enum IdentityLocation {
    Directory(PathBuf),
    Pair { certificate: PathBuf, key: PathBuf },
}

impl IdentityLocation {
    /// Returns the location that the flags name, else that of the local member's identity.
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

impl fmt::Display for IdentityLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) | Self::Pair { certificate: path, .. } => path.display().fmt(f),
        }
    }
}

/// Loads the identity of the member on this machine.
pub(super) fn identity_here(config: &Config) -> Result<Credentials, Failure> {
    load_identity(&IdentityLocation::named(None, None, None, config), config)
}

/// Loads an identity, and checks it against the local member's persisted clock. On a board that boots in 1970, a
/// command then works whenever its member does.
fn load_identity(location: &IdentityLocation, config: &Config) -> Result<Credentials, Failure> {
    let clock = Clock::kept_in(&state_directory(config));
    let loaded = location.load().and_then(|identity| {
        clock.learn(identity.not_before());
        identity.check_validity(clock.now())?;
        Ok(Credentials::new(Arc::new(identity), clock))
    });
    loaded.map_err(|error| {
        let what = format!("the identity in {location} cannot be used to call the cluster");
        let is_pair = matches!(location, IdentityLocation::Pair { .. });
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
                // The error's own message is meant for a member, and advises joining.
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

/// Returns the addresses to connect to: those in `named`, else those of the local member and the seeds.
fn addresses(named: &[String], config: &Config) -> Result<Addresses, Failure> {
    if !named.is_empty() {
        return Ok(Addresses { found: named.to_vec(), empty_sources: Vec::new() });
    }
    let file = config.data_dir().join(ADDRESS_FILE);
    let mut addresses = Addresses { found: Vec::new(), empty_sources: Vec::new() };
    match read_address_file(&file) {
        Ok(member) => addresses.found.push(member.members.to_string()),
        Err(why) => addresses.empty_sources.push(why.to_string()),
    }
    addresses.found.extend(config.member.seeds.iter().map(ToString::to_string));
    if config.member.seeds.is_empty() {
        addresses.empty_sources.push("the settings name no seeds (member.seeds)".to_owned());
    }
    if addresses.found.is_empty() {
        Err(Failure::new(
            Exit::Unreachable,
            "there is no member address to connect to",
            addresses.empty_sources.join("; "),
            "name one with --connect HOST, or the --data-dir of the member on this machine; `lineside up` starts one",
        ))
    } else {
        Ok(addresses)
    }
}

/// Reads the address file that a running member writes to its data directory.
fn read_address_file(file: &Path) -> anyhow::Result<AddressFile> {
    match fs::read(file) {
        Ok(bytes) => match serde_json::from_slice::<AddressFile>(&bytes) {
            Ok(found) => Ok(found),
            Err(error) => Err(anyhow!("{} cannot be read: {error}", file.display())),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(anyhow!("no member runs with this data directory ({} does not exist)", file.display()))
        }
        Err(error) => Err(anyhow!("{} cannot be read: {error}", file.display())),
    }
}

/// Returns the address file of the member that runs on this machine with these settings, or why none runs.
pub(crate) fn running_here(config: &Config) -> anyhow::Result<AddressFile> {
    let file = config.data_dir().join(ADDRESS_FILE);
    let found = read_address_file(&file)?;
    // A killed member leaves its file behind.
    let pid = i32::try_from(found.pid).ok().and_then(rustix::process::Pid::from_raw);
    match pid.map(rustix::process::test_kill_process) {
        Some(Ok(()) | Err(rustix::io::Errno::PERM)) => Ok(found),
        Some(Err(_)) | None => {
            Err(anyhow!("no member runs with this data directory (the one of {} was killed)", file.display()))
        }
    }
}

/// Fetches the member list with this machine's identity, from the local member or else from the seeds.
pub(crate) fn members_from_here(config: &Config) -> Result<Vec<MemberRow>, Failure> {
    ask_from_here(config, async |client| Ok(members(client).await?.members))
}

/// Connects to this machine's member with its identity, for the calls of `ask`.
pub(crate) fn ask_from_here<T>(
    config: &Config,
    ask: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
) -> Result<T, Failure> {
    run_as(&identity_here(config)?, &addresses(&[], config)?.found, ask)
}

/// Parses an address for [`Client::connect`], and adds the default port if it has none.
fn with_port(text: &str) -> anyhow::Result<String> {
    if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(SocketAddr::new(ip, DEFAULT_PORT).to_string());
    }
    let (host, port) = text.rsplit_once(':').map_or((text, None), |(host, port)| (host, Some(port)));
    match (host, port.map(str::parse::<NonZeroU16>)) {
        ("", _) | (_, Some(Err(_))) => {
            Err(anyhow!("write HOST or HOST:PORT with a port from 1 to 65535, for example 10.0.0.7:7443"))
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

/// Converts the error of a call into the command's failure.
pub(crate) fn call_failed(error: &AskError) -> Failure {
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

/// Like [`call_failed`], but names the member that did not respond.
pub(crate) fn not_answered_by(name: &str, error: &AskError) -> Failure {
    let remedy = "try again; `lineside status` shows whether it is down, or a firewall is in the way";
    match error {
        AskError::Late { .. } | AskError::Broken { .. } => {
            Failure::new(Exit::Unreachable, format!("{name} did not respond"), error, remedy)
        }
        AskError::NoMember | AskError::UnknownMember(_) | AskError::Refused { .. } => call_failed(error),
    }
}

/// Fetches the member list from the first member of `--connect` that responded, else from the local one, so that each
/// member's own view can be inspected. Falls back to any member if that one has gone since.
pub(crate) async fn members(client: &Client) -> Result<MembersResult, Failure> {
    let first = client.roster().status().answered_by;
    let list = match client.ask_member(first, method::CLUSTER_MEMBERS, &Empty {}).await {
        Ok(list) => Ok(list),
        Err(_) => client.members().await,
    };
    list.map_err(|error| call_failed(&error))
}

/// Finds the one member with this name or id prefix.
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

/// Returns a member's display name: its name, followed by its short id if the name is not unique.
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
