//! The rights of callers.

use lineside_certs::{API_KEY_LOGGING, API_KEY_PUSH};
use lineside_wire::{gateway_method, method};

/// An action that can be allowed or denied. Permissions are named after their methods.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Permission {
    /// `infer`: run a model, over any protocol.
    Infer,
    /// `models.list`, `models.get`: list and describe models.
    Models,
    /// `models.statistics`.
    Statistics,
    /// `models.load`.
    Load,
    /// `models.unload`.
    Unload,
    /// `repository.push`: upload models to the cluster.
    Push,
    /// `cluster.members`, `cluster.status`, `cluster.watch`.
    Cluster,
    /// `logging`: change what the gateway logs.
    Logging,
    /// `member.cordon`, `member.undrain`: control whether a machine accepts work.
    Cordon,
    /// `member.drain`: shut down a machine's process.
    Drain,
    /// `tokens.create`: let another machine join.
    Invite,
    /// `requests.get`: see the requests of other callers.
    Pictures,
    /// `upstreams.check`: send test requests, which spend budget.
    CheckUpstreams,
    /// `records`: read inspection records and their images.
    Records,
    /// `records.correct`: mark a verdict as wrong.
    Correct,
    /// `keys.manage`: list, create and revoke API keys.
    Keys,
    /// `jobs.all`: see the jobs of all callers.
    AllJobs,
    /// `stations.manage`: add, change and remove stations, test cameras, and teach.
    Stations,
    /// `logs.read`: read the log of any member.
    Logs,
}

impl Permission {
    pub(super) const ALL: [Self; 19] = [
        Self::Infer,
        Self::Models,
        Self::Statistics,
        Self::Load,
        Self::Unload,
        Self::Push,
        Self::Cluster,
        Self::Logging,
        Self::Cordon,
        Self::Drain,
        Self::Invite,
        Self::Pictures,
        Self::CheckUpstreams,
        Self::Records,
        Self::Correct,
        Self::Keys,
        Self::AllJobs,
        Self::Stations,
        Self::Logs,
    ];

    /// Returns the methods that the permission covers. A caller that may call one of them may call all.
    pub const fn methods(self) -> &'static [&'static str] {
        match self {
            Self::Infer => &[method::INFER],
            Self::Models => &[method::MODELS_LIST, method::MODELS_GET],
            Self::Statistics => &[method::MODELS_STATISTICS],
            Self::Load => &[method::MODELS_LOAD],
            Self::Unload => &[method::MODELS_UNLOAD],
            Self::Push => &[API_KEY_PUSH],
            Self::Cluster => &[method::CLUSTER_MEMBERS, method::CLUSTER_STATUS, method::CLUSTER_WATCH],
            Self::Logging => &[API_KEY_LOGGING],
            Self::Cordon => &[method::MEMBER_CORDON, method::MEMBER_UNDRAIN],
            Self::Drain => &[method::MEMBER_DRAIN],
            Self::Invite => &[gateway_method::TOKENS_CREATE],
            Self::Pictures => &[gateway_method::REQUESTS_GET],
            Self::CheckUpstreams => &[method::UPSTREAMS_CHECK],
            Self::Records => &[gateway_method::RECORDS],
            Self::Correct => &[gateway_method::RECORDS_CORRECT],
            Self::Keys => &[gateway_method::KEYS_MANAGE],
            Self::AllJobs => &[gateway_method::JOBS_ALL],
            Self::Stations => &[gateway_method::STATIONS_MANAGE],
            Self::Logs => &[gateway_method::LOGS_READ],
        }
    }

    /// The permission's name in messages.
    pub(super) const fn name(self) -> &'static str {
        self.methods()[0]
    }

    /// Whether the permission changes state that affects other callers.
    pub(super) const fn changes(self) -> bool {
        matches!(self, Self::Load | Self::Unload | Self::Push | Self::Logging)
    }

    /// Whether the permission is reserved for operators: a key must name it, and no setting opens it to other callers.
    pub(super) const fn is_operator_only(self) -> bool {
        match self {
            Self::Cordon
            | Self::Drain
            | Self::Invite
            | Self::Pictures
            | Self::CheckUpstreams
            | Self::Records
            | Self::Correct
            | Self::Keys
            | Self::AllJobs
            | Self::Stations
            | Self::Logs => true,
            Self::Infer
            | Self::Models
            | Self::Statistics
            | Self::Load
            | Self::Unload
            | Self::Push
            | Self::Cluster
            | Self::Logging => false,
        }
    }
}

/// The actions that the web UI offers only to callers with the permission.
pub(super) const UI_ACTIONS: [Permission; 13] = [
    Permission::Load,
    Permission::Unload,
    Permission::Cordon,
    Permission::Drain,
    Permission::Invite,
    Permission::Pictures,
    Permission::Push,
    Permission::Records,
    Permission::Correct,
    Permission::Keys,
    Permission::AllJobs,
    Permission::Stations,
    Permission::Logs,
];
