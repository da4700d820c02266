//! The options with which a test starts a member.

use std::{
    fmt::Display,
    path::{Path, PathBuf},
};

use lineside_wire::Role;

use crate::timeouts::Timeouts;

/// The options for starting a member. The defaults are 127.0.0.1, free ports, patient timeouts, one session, one shard,
/// and discovery by seeds.
#[derive(Clone, Debug)]
pub struct Plan {
    pub(crate) name: String,
    pub(crate) command: &'static str,
    pub(crate) role: Role,
    pub(crate) settings: Vec<(String, String)>,
    pub(crate) flags: Vec<String>,
    pub(crate) timeouts: Timeouts,
    pub(crate) mdns: bool,
    pub(crate) data: Option<PathBuf>,
    /// Whether the member starts in an empty directory and joins with a token.
    pub(crate) joins: bool,
    /// Whether others reach the member through a relay.
    pub(crate) relayed: bool,
    /// The models of the member's own repository, each with the name under which it is served.
    pub(crate) models: Vec<(String, String)>,
    /// Additional environment variables.
    pub(crate) environment: Vec<(String, String)>,
    /// Whether the member runs as a separate user.
    pub(crate) service: bool,
    /// Whether the member ignores SIGXFSZ, the signal for exceeding the file size limit.
    pub(crate) survives_full_disk: bool,
    /// The executable, if it is not the binary under test.
    pub(crate) binary: Option<PathBuf>,
}

impl Plan {
    fn new(name: &str, command: &'static str, role: Role) -> Self {
        Self {
            name: name.to_owned(),
            command,
            role,
            settings: Vec::new(),
            flags: Vec::new(),
            timeouts: Timeouts::Patient,
            mdns: false,
            data: None,
            joins: false,
            relayed: false,
            models: Vec::new(),
            environment: Vec::new(),
            service: false,
            survives_full_disk: false,
            binary: None,
        }
    }

    /// Plans a node.
    #[must_use]
    pub fn node(name: &str) -> Self {
        Self::new(name, "node", Role::Node)
    }

    /// Ignores SIGXFSZ, so that the member survives [`Member::fill_disk`](crate::Member::fill_disk).
    #[must_use]
    pub fn survives_full_disk(mut self) -> Self {
        self.survives_full_disk = true;
        self
    }

    /// Plans a gateway.
    #[must_use]
    pub fn gateway(name: &str) -> Self {
        Self::new(name, "gateway", Role::Gateway)
    }

    /// Plans a node and a gateway in one process (`lineside up`).
    #[must_use]
    pub fn up(name: &str) -> Self {
        Self::new(name, "up", Role::Node)
    }

    /// Returns the member's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Sets a setting, such as `node.sessions`. An empty value selects the member's own default.
    #[must_use]
    pub fn set(mut self, key: &str, value: impl Display) -> Self {
        self.settings.push((key.to_owned(), value.to_string()));
        self
    }

    /// Uses short timeouts, for a test in which the member must detect a dead or silent peer.
    #[must_use]
    pub fn detecting(mut self) -> Self {
        self.timeouts = Timeouts::Detecting;
        self
    }

    /// Adds a command-line argument.
    #[must_use]
    pub fn flag(mut self, flag: &str) -> Self {
        self.flags.push(flag.to_owned());
        self
    }

    /// Starts in an empty directory and joins with this token.
    #[must_use]
    pub fn joining(mut self, token: &str) -> Self {
        self.joins = true;
        self.flag("--join").flag(token)
    }

    /// Runs another executable. `None` selects the binary under test.
    #[must_use]
    pub fn with_binary(mut self, binary: Option<&Path>) -> Self {
        self.binary = binary.map(Path::to_owned);
        self
    }

    /// Gives the member a terminal as its stdout (1), which gets the first join token, or its stderr (2).
    #[must_use]
    pub fn on_terminal(self, descriptor: u8) -> Self {
        self.with_binary(Some(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/stubs/on-terminal"))))
            .env("STUB_BINARY", crate::lineside().display())
            .env("STUB_DESCRIPTOR", descriptor)
    }

    /// Sets an environment variable.
    #[must_use]
    pub fn env(mut self, name: &str, value: impl Display) -> Self {
        self.environment.push((name.to_owned(), value.to_string()));
        self
    }

    /// Runs as a separate user, as a service does, while commands on its machine run as root. Requires root.
    #[must_use]
    pub fn as_service(mut self) -> Self {
        self.service = true;
        self
    }

    /// Puts the member behind a relay, which injects the faults set by
    /// [`TestCluster::link_faults`](crate::TestCluster::link_faults).
    #[must_use]
    pub fn behind_relay(mut self) -> Self {
        self.relayed = true;
        self
    }

    /// Gives the node its own repository, and adds `model` to it under `name`. With another model's name, this
    /// simulates a node that serves the wrong model.
    #[must_use]
    pub fn serving(mut self, model: &str, name: &str) -> Self {
        self.models.push((model.to_owned(), name.to_owned()));
        self
    }

    /// Discovers other members by mDNS, without seeds.
    #[must_use]
    pub fn by_mdns(mut self) -> Self {
        self.mdns = true;
        self
    }

    /// Uses this data directory as it is.
    #[must_use]
    pub fn in_directory(mut self, data: PathBuf) -> Self {
        self.data = Some(data);
        self
    }

    /// Returns the last value that was set for a setting.
    pub(crate) fn setting(&self, key: &str) -> Option<&str> {
        self.settings.iter().rev().find(|(set, _)| set == key).map(|(_, value)| value.as_str())
    }
}
