//! The settings of a member by section, with their defaults.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    num::{NonZeroU8, NonZeroU32},
    path::{Path, PathBuf},
    time::Duration,
};

use lineside_brokers::BrokerConfig;
use lineside_certs::Lifetimes;
use lineside_discovery::Pace;
use lineside_gateway::{GatewayConfig, JobsConfig};
use lineside_station::StationConfig;

use crate::units::Size;

/// The default UDP port of members, which also applies to an address without a port.
pub const DEFAULT_PORT: u16 = 7443;

/// The file in the data directory that holds a running member's addresses.
pub const ADDRESS_FILE: &str = "run/address";

/// A member's settings, by section.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Config {
    /// `[member]`: identity, addresses and discovery.
    pub member: Member,
    /// `[node]`: model loading and execution.
    pub node: Node,
    /// `[gateway]`: the HTTP server and request forwarding. It also holds `[[upstreams]]` and `[[routes]]`.
    pub gateway: GatewayConfig,
    /// `[jobs]`: asynchronous requests.
    pub jobs: JobsConfig,
    /// `[[brokers]]`: sources of requests other than HTTP.
    pub brokers: Vec<BrokerConfig>,
    /// `[[stations]]`: this member's stations, and possibly those of other members.
    pub stations: Vec<StationConfig>,
    /// `[records]`: which inspections are recorded.
    pub records: lineside_records::Settings,
    /// `[quality]`: warnings about part quality.
    pub quality: lineside_records::quality::Settings,
    /// `[certs]`: certificate issuance on a CA host.
    pub certs: Certs,
    /// `[backup]`: the destination and schedule of backups.
    pub backup: Backup,
    /// `[log]`: the log's format and level.
    pub log: Log,
}

/// A member's identity, addresses and discovery settings.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    /// The display name; `None` is the host name.
    pub name: Option<String>,
    /// The directory for identity, known peers and models; `None` is the user's or the system's default.
    pub data_dir: Option<PathBuf>,
    /// The UDP address for traffic between members.
    pub listen: SocketAddr,
    /// The address that other members connect to; `None` detects it.
    pub advertise: Option<SocketAddr>,
    /// The members to contact first. One that responds is enough.
    pub seeds: Vec<SocketAddr>,
    /// Whether to discover members by mDNS.
    pub mdns: bool,
    /// Whether to relay between machines that cannot reach each other.
    pub relay: bool,
    /// The failure detection timing.
    pub preset: Preset,
    /// The time between two probes of a member; `None` uses the preset.
    pub probe_interval: Option<Duration>,
    /// The probe timeout; `None` uses the preset.
    pub probe_timeout: Option<Duration>,
    /// The intervals in which a suspect can refute the suspicion; `None` uses the preset.
    pub probe_retries: Option<NonZeroU8>,
    /// The longest time to finish running requests at shutdown.
    pub drain_within: Duration,
    /// The machine's labels, for model placement and pushed settings.
    pub labels: Vec<String>,
    /// Directories besides `secrets/` whose files pushed settings may name.
    pub secret_dirs: Vec<PathBuf>,
}

/// How quickly a silent member is declared down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preset {
    /// Five to six seconds. Tolerates busy machines and poor wireless links.
    Lan,
    /// Three to four seconds, for wired networks and tests.
    Fast,
}

impl Member {
    /// Returns the failure detector's timing: the preset, overridden by any explicit values.
    pub fn pace(&self) -> Pace {
        let preset = match self.preset {
            Preset::Lan => Pace::LAN,
            Preset::Fast => Pace::FAST,
        };
        Pace {
            interval: self.probe_interval.unwrap_or(preset.interval),
            timeout: self.probe_timeout.unwrap_or(preset.timeout),
            retries: self.probe_retries.unwrap_or(preset.retries),
        }
    }
}

/// How models are run.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    /// The model repository; `None` is `models` in the data directory.
    pub models: Option<PathBuf>,
    /// Sessions per model, each on its own thread; `None` is one per core.
    pub sessions: Option<NonZeroU32>,
    /// The maximum number of queued calls.
    pub queue_max: NonZeroU32,
    /// The node's load balancing weight, in percent of its normal share.
    pub weight: NonZeroU32,
    /// Whether the concurrency limit adapts to measurements.
    pub adaptive: bool,
    /// The ONNX Runtime library; `None` searches for it.
    pub onnxruntime: Option<PathBuf>,
    /// How changes in the model repository are detected.
    pub control: Control,
    /// How long files must be unchanged before they are loaded.
    pub settle: Duration,
    /// The interval at which the repository is polled.
    pub poll_interval: Duration,
    /// The models to load at startup under explicit control; `None` is all of them.
    pub load: Option<Vec<String>>,
    /// Whether a request loads a model that is not loaded.
    pub on_demand: bool,
    /// The memory budget for models that are loaded on demand; 0 is unlimited.
    pub memory_max: Size,
    /// How long a model that was loaded on demand stays without a request; 0 is unlimited.
    pub idle_timeout: Duration,
    /// The memory for the tensors of all running requests; `None` follows that of the machine or its cgroup.
    pub run_memory_max: Option<Size>,
    /// Whether a model is validated in a separate process before it is loaded.
    pub trial: bool,
    /// The timeout of a validation run.
    pub trial_time_max: Duration,
    /// The memory limit of a validation run; `None` derives it from the machine's memory.
    pub trial_memory_max: Option<Size>,
    /// The directory for validation results and optimised models; `None` is in the data directory.
    pub model_cache: Option<MaybeFile>,
    /// Whether the node takes part in model distribution; `None` depends on the age of the data directory.
    pub share: Option<bool>,
    /// The model transfer rate in each direction, in bytes per second; 0 is unlimited.
    pub share_rate: Size,
    /// How many replicas of a model's retired versions are retained.
    pub old_versions: u32,
    /// Whether only models that the CA has signed are served.
    pub signed_only: bool,
}

/// How changes in the model repository are detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control {
    /// By file system events.
    Watch,
    /// By polling.
    Poll,
    /// Not at all: models load only on command.
    Explicit,
}

/// How certificates are issued on a CA host.
#[derive(Clone, Debug, PartialEq)]
pub struct Certs {
    /// The lifetime of node and gateway certificates.
    pub member_lifetime: Duration,
    /// The lifetime of client certificates.
    pub client_lifetime: Duration,
    /// How long after its expiry a certificate can still be renewed.
    pub renew_expired_within: Duration,
    /// The file with the passphrase of the CA's key.
    pub passphrase_file: MaybeFile,
}

/// The scheduled backups.
#[derive(Clone, Debug, PartialEq)]
pub struct Backup {
    /// The destination; without one there is no schedule.
    pub directory: MaybeFile,
    /// The file with the backups' passphrase.
    pub passphrase_file: MaybeFile,
    /// The time between two backups.
    pub interval: Duration,
    /// How many backups are retained.
    pub keep: NonZeroU32,
}

impl Default for Backup {
    fn default() -> Self {
        Self {
            directory: MaybeFile(None),
            passphrase_file: MaybeFile(None),
            interval: Duration::from_secs(12 * 3600),
            keep: NonZeroU32::new(14).expect("14 is not 0"),
        }
    }
}

/// A file, or none.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MaybeFile(pub Option<PathBuf>);

/// The log settings.
#[derive(Clone, Debug, PartialEq)]
pub struct Log {
    /// The format of a line.
    pub format: LogFormat,
    /// Which lines are written: a level, or directives such as `info,lineside_mesh=debug`.
    pub level: String,
}

/// The format of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable on a terminal, and JSON otherwise.
    Auto,
    /// Human-readable.
    Human,
    /// One JSON object per line.
    Json,
}

impl Member {
    /// Returns [`Self::labels`] as a map from name to value. A label without `=` has an empty value.
    pub fn labels_by_name(&self) -> BTreeMap<String, String> {
        let labels = self.labels.iter().map(|label| {
            let (name, value) = label.split_once('=').unwrap_or((label, ""));
            (name.trim().to_owned(), value.trim().to_owned())
        });
        labels.collect()
    }
}

impl Default for Member {
    fn default() -> Self {
        Self {
            name: None,
            data_dir: None,
            listen: SocketAddr::from(([0, 0, 0, 0], DEFAULT_PORT)),
            advertise: None,
            seeds: Vec::new(),
            mdns: true,
            relay: true,
            preset: Preset::Lan,
            probe_interval: None,
            probe_timeout: None,
            probe_retries: None,
            drain_within: Duration::from_secs(30),
            labels: Vec::new(),
            secret_dirs: Vec::new(),
        }
    }
}

impl Default for Node {
    fn default() -> Self {
        Self {
            models: None,
            sessions: None,
            queue_max: NonZeroU32::new(64).expect("64 is not 0"),
            weight: NonZeroU32::new(100).expect("100 is not 0"),
            adaptive: true,
            onnxruntime: None,
            control: Control::Watch,
            settle: Duration::from_secs(1),
            poll_interval: Duration::from_secs(10),
            load: None,
            on_demand: false,
            idle_timeout: Duration::ZERO,
            run_memory_max: None,
            memory_max: Size(0),
            trial: true,
            trial_time_max: Duration::from_secs(120),
            trial_memory_max: None,
            model_cache: None,
            share: None,
            share_rate: Size(50 << 20),
            old_versions: 2,
            signed_only: false,
        }
    }
}

impl Default for Certs {
    fn default() -> Self {
        let Lifetimes { member, client, renew_expired_within, .. } = Lifetimes::default();
        Self {
            member_lifetime: member,
            client_lifetime: client,
            renew_expired_within,
            passphrase_file: MaybeFile(None),
        }
    }
}

impl Default for Log {
    fn default() -> Self {
        Self { format: LogFormat::Auto, level: "info".to_owned() }
    }
}

impl Config {
    /// Returns the configured data directory, or the default one.
    pub fn data_dir(&self) -> PathBuf {
        self.member.data_dir.clone().unwrap_or_else(usual_data_dir)
    }

    /// Returns ` --data-dir DIR` for a directory beside the member's that does not exist yet.
    pub fn unused_data_dir_flag(&self) -> String {
        let (own, mut beside) = (self.data_dir(), self.clone());
        beside.member.data_dir =
            (2..100).map(|number| own.with_added_extension(number.to_string())).find(|other| !other.exists());
        beside.data_dir_flag()
    }

    /// Returns the `--data-dir` flag to append to a suggested command, or an empty string for the default directory.
    pub fn data_dir_flag(&self) -> String {
        let directory = self.data_dir();
        if directory == usual_data_dir() {
            return String::new();
        }
        let text = directory.display().to_string();
        if text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+@".contains(c)) {
            format!(" --data-dir {text}")
        } else {
            format!(" --data-dir '{}'", text.replace('\'', "'\\''"))
        }
    }

    /// Returns the configured model repository, or `models` in the data directory.
    pub fn models_dir(&self) -> PathBuf {
        self.node.models.clone().unwrap_or_else(|| self.data_dir().join("models"))
    }

    /// Returns the directory for validation results and optimised models, if there is one.
    pub fn model_cache(&self) -> Option<PathBuf> {
        let usual = || MaybeFile(Some(self.data_dir().join("cache/models")));
        self.node.model_cache.clone().unwrap_or_else(usual).0
    }

    /// Returns the lifetimes of the certificates that this machine issues. An admin's is always one day.
    pub fn lifetimes(&self) -> Lifetimes {
        let Certs { member_lifetime: member, client_lifetime: client, renew_expired_within, .. } = self.certs;
        Lifetimes { member, client, renew_expired_within, ..Lifetimes::default() }
    }

    /// Returns the member's configured name, or the host name.
    pub fn name(&self) -> String {
        self.member.name.clone().unwrap_or_else(host_name)
    }
}

/// Returns the default data directory: the system-wide one for root, and the user's own for everyone else.
pub(crate) fn usual_data_dir() -> PathBuf {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    if rustix::process::geteuid().is_root() {
        return PathBuf::from("/var/lib/lineside");
    }
    variable("XDG_DATA_HOME")
        .or_else(|| variable("HOME").map(|home| home.join(".local/share")))
        .map_or_else(|| PathBuf::from(".lineside"), |base| base.join("lineside"))
}

/// Returns the host name, or `lineside` if it is unknown.
pub fn host_name() -> String {
    let kernel = std::fs::read_to_string(Path::new("/proc/sys/kernel/hostname")).ok();
    let name = kernel.or_else(|| std::env::var("HOSTNAME").ok()).unwrap_or_default();
    match name.trim() {
        "" => "lineside".to_owned(),
        name => name.chars().take(NAME_CHARS_MAX).collect(),
    }
}

/// The longest name of a member, in characters. It has to fit in a gossip packet and in a table.
pub(crate) const NAME_CHARS_MAX: usize = 48;
