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

/// The UDP port that members listen on, and the one an address without a port means.
pub const DEFAULT_PORT: u16 = 7443;

/// Where a member's addresses are written while it runs, below its data directory.
pub const ADDRESS_FILE: &str = "run/address";

/// Everything that can be set.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Config {
    /// `[member]`: who this process is to the others.
    pub member: Member,
    /// `[node]`: how it runs models.
    pub node: Node,
    /// `[gateway]`: how it serves HTTP and forwards calls. It also holds `[[upstreams]]` and `[[routes]]`.
    pub gateway: GatewayConfig,
    /// `[jobs]`: what it takes for later.
    pub jobs: JobsConfig,
    /// `[[brokers]]`: where requests come from beside HTTP.
    pub brokers: Vec<BrokerConfig>,
    /// `[[stations]]`: those of this member, and perhaps of others.
    pub stations: Vec<StationConfig>,
    /// `[records]`: which inspections it keeps.
    pub records: lineside_records::Settings,
    /// `[quality]`: when it warns about parts.
    pub quality: lineside_records_quality::Settings,
    /// `[certs]`: how it issues certificates, where the authority's key is.
    pub certs: Certs,
    /// `[backup]`: where and how often it backs itself up.
    pub backup: Backup,
    /// `[log]`: what it says of itself.
    pub log: Log,
}

/// Who this process is to the others.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    /// Its name for people; `None` is the host's name.
    pub name: Option<String>,
    /// Identity, remembered peers, models; `None` is the user's or the system's usual place.
    pub data_dir: Option<PathBuf>,
    /// Where it listens for members (UDP).
    pub listen: SocketAddr,
    /// Where the others reach it; `None` finds out.
    pub advertise: Option<SocketAddr>,
    /// Members to ask first; one that answers is enough.
    pub seeds: Vec<SocketAddr>,
    /// Whether to look for members by mDNS.
    pub mdns: bool,
    /// How fast a silent member is given up.
    pub preset: Preset,
    /// Between two probes of one member; `None` is the preset's.
    pub probe_interval: Option<Duration>,
    /// How long a response to a probe may take; `None` is the preset's.
    pub probe_timeout: Option<Duration>,
    /// Intervals in which a suspect may object; `None` is the preset's.
    pub probe_retries: Option<NonZeroU8>,
    /// Longest time that a member which ends finishes what runs.
    pub drain_within: Duration,
    /// What the machine is, for the choice of machines for a model.
    pub labels: Vec<String>,
    /// Directories besides `secrets/` whose files pushed settings may name.
    pub secret_dirs: Vec<PathBuf>,
}

/// How fast a silent member is given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preset {
    /// Five to six seconds; bears busy machines and poor wireless links.
    Lan,
    /// Three to four seconds; for wired networks and tests.
    Fast,
}

impl Member {
    /// How eagerly members are watched: by the preset, but for what is set by itself.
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
    /// Calls that may wait.
    pub queue_max: NonZeroU32,
    /// Its share of the work, in percent of what it would get.
    pub weight: NonZeroU32,
    /// Whether the calls that it takes at once follow from what it measures.
    pub adaptive: bool,
    /// The ONNX Runtime library; `None` searches for it.
    pub onnxruntime: Option<PathBuf>,
    /// How the model repository is looked after.
    pub control: Control,
    /// How long nothing may change before a change is looked at.
    pub settle: Duration,
    /// How often a polled repository is looked at.
    pub poll_interval: Duration,
    /// What is loaded at the start under explicit control; `None` is everything.
    pub load: Option<Vec<String>>,
    /// Whether a request loads a model that is not loaded.
    pub on_demand: bool,
    /// Memory for models that are loaded on demand; 0 does not limit.
    pub memory_max: Size,
    /// Whether a model is tried in a process of its own before it is loaded.
    pub trial: bool,
    /// Longest time of a trial.
    pub trial_time_max: Duration,
    /// Most memory of a trial; `None` goes by the machine's.
    pub trial_memory_max: Option<Size>,
    /// Where findings and optimised models are kept; `None` is below the data directory.
    pub model_cache: Option<MaybeFile>,
    /// Whether models are copied from the other members, and to them; `None` goes by the age of the data directory.
    pub share: Option<bool>,
    /// Bytes a second of these copies, each way; 0 does not limit them.
    pub share_rate: Size,
    /// Copied versions of a model that are kept though nobody serves them any more.
    pub old_versions: u32,
    /// Whether only models are served that the authority has signed.
    pub signed_only: bool,
}

/// How the model repository is looked after.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control {
    /// By the system's notices of changes.
    Watch,
    /// By looking again and again.
    Poll,
    /// Only by commands.
    Explicit,
}

/// How certificates are issued, on the machine with the authority's key.
#[derive(Clone, Debug, PartialEq)]
pub struct Certs {
    /// How long those of nodes and gateways live.
    pub member_lifetime: Duration,
    /// How long those of clients live.
    pub client_lifetime: Duration,
    /// How long after its end a certificate is still renewed.
    pub renew_expired_within: Duration,
    /// The file with the passphrase of the authority's key.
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
    /// How many backups stay.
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

/// What the process says of itself.
#[derive(Clone, Debug, PartialEq)]
pub struct Log {
    /// How a line looks.
    pub format: LogFormat,
    /// Which lines are written: a level, or directives such as `info,lineside_mesh=debug`.
    pub level: String,
}

/// How a log line looks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Human on a terminal, JSON otherwise.
    Auto,
    /// For people.
    Human,
    /// One JSON object per line.
    Json,
}

impl Member {
    /// [`Self::labels`] by their names: `line=4`, or a word alone.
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
    /// The data directory: as set, or the usual place.
    pub fn data_dir(&self) -> PathBuf {
        self.member.data_dir.clone().unwrap_or_else(usual_data_dir)
    }

    /// What a command that is told to a person needs, to find this data directory; nothing for the usual one.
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

    /// The model repository: as set, or `models` in the data directory.
    pub fn models_dir(&self) -> PathBuf {
        self.node.models.clone().unwrap_or_else(|| self.data_dir().join("models"))
    }

    /// Where findings about models and optimised models are kept, if anywhere.
    pub fn model_cache(&self) -> Option<PathBuf> {
        let usual = || MaybeFile(Some(self.data_dir().join("cache/models")));
        self.node.model_cache.clone().unwrap_or_else(usual).0
    }

    /// How long certificates live that this machine issues. An admin's is for a day, whatever is set.
    pub fn lifetimes(&self) -> Lifetimes {
        let Certs { member_lifetime: member, client_lifetime: client, renew_expired_within, .. } = self.certs;
        Lifetimes { member, client, renew_expired_within, ..Lifetimes::default() }
    }

    /// The member's name: as set, or the host's.
    pub fn name(&self) -> String {
        self.member.name.clone().unwrap_or_else(host_name)
    }
}

/// Where data lives when nothing is set: the system's place for root, the user's for everyone else.
pub fn usual_data_dir() -> PathBuf {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    if rustix::process::geteuid().is_root() {
        return PathBuf::from("/var/lib/lineside");
    }
    variable("XDG_DATA_HOME")
        .or_else(|| variable("HOME").map(|home| home.join(".local/share")))
        .map_or_else(|| PathBuf::from(".lineside"), |base| base.join("lineside"))
}

/// The host's name, or `lineside` where the system does not tell.
pub fn host_name() -> String {
    let kernel = std::fs::read_to_string(Path::new("/proc/sys/kernel/hostname")).ok();
    let name = kernel.or_else(|| std::env::var("HOSTNAME").ok()).unwrap_or_default();
    match name.trim() {
        "" => "lineside".to_owned(),
        name => name.chars().take(NAME_CHARS_MAX).collect(),
    }
}

/// Longest name of a member, in characters: it has to fit a gossip packet and a table.
pub(crate) const NAME_CHARS_MAX: usize = 48;
