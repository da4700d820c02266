//! The settings of the gateway, with their reasons.
//!
//! [`GatewayConfig`] is the section `[gateway]` of the settings file. Each row of the settings table parses one value
//! into it, and defines the allowed range and whether it can be reloaded. The gateway reads it through [`LiveConfig`],
//! which always has the current values.

pub mod network;
pub mod origins;

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    num::{NonZeroU8, NonZeroU32},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use arc_swap::{ArcSwap, Guard};
use lineside_balancer::Policy;
use lineside_gateway_upstream::config::RoutingConfig;

use network::Network;

/// The default of [`GatewayConfig::chunked_deadline`].
pub(crate) const CHUNKED_DEADLINE: Duration = Duration::from_secs(600);

/// Which HTTP, WebSocket and gRPC clients need an API key or a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeysMode {
    /// None does.
    Optional,
    /// All but those on loopback.
    #[default]
    Remote,
    /// All do.
    Required,
}

/// Which callers may load and unload models and change the log level over HTTP and gRPC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ModelControl {
    /// Callers with a key that allows the method, or with an admin's certificate.
    #[default]
    Keys,
    /// Every admitted caller.
    Open,
    /// No caller. Only `lineside models` can change models.
    Off,
}

/// The source of the HTTPS certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Tls {
    /// HTTPS is disabled.
    Off,
    /// Like [`Self::Cluster`], but the gateway also serves without a certificate, and at addresses that the CA does
    /// not sign.
    Auto,
    /// The cluster's CA issues the certificate.
    Cluster,
    /// The certificate and its key are read from files.
    Files,
}

impl Tls {
    /// Whether the cluster's CA issues the certificate.
    pub const fn is_from_cluster(self) -> bool {
        matches!(self, Self::Auto | Self::Cluster)
    }
}

/// How HTTP is served and calls are forwarded.
///
/// `Default` listens on every address, port 8080, and is safe for a LAN with untrusted clients.
#[derive(Clone, Debug, PartialEq)]
pub struct GatewayConfig {
    /// The TCP address for HTTP. Port 0 picks a free port, which
    /// [`GatewayServer::address`](lineside_gateway::GatewayServer::address) returns.
    pub http: SocketAddr,
    /// An additional address for gRPC only, which clients expect on port 8001. gRPC is always served at `http` too.
    pub grpc: Option<SocketAddr>,
    /// The source of the HTTPS certificate. HTTPS shares its ports with plain HTTP, and is detected by the first byte.
    pub tls: Tls,
    /// The HTTPS certificate chain, leaf first.
    pub tls_certificate: Option<PathBuf>,
    /// The private key of the HTTPS certificate (PEM).
    pub tls_key: Option<PathBuf>,
    /// Whether plain HTTP is rejected.
    pub tls_only: bool,
    /// The names that the cluster's HTTPS certificate is valid for; `None` detects them.
    pub tls_names: Option<Vec<String>>,
    /// The address that keepalived moves between the gateways.
    pub virtual_ip: Option<IpAddr>,
    /// The host name of the virtual IP, for the cluster's certificate.
    pub virtual_ip_name: Option<String>,
    /// Proxies whose `X-Forwarded-For` is trusted.
    pub trusted_proxies: Vec<Network>,
    /// Hosts, origins and patterns of both, whose web pages may send requests and read responses.
    pub allowed_origins: Vec<String>,
    /// Whether programs on this machine may pass tensors in shared memory.
    pub shared_memory: bool,
    /// Whether responses are compressed for clients that accept it.
    pub compression: bool,
    /// Which clients need a key.
    pub keys: KeysMode,
    /// Networks whose clients need no key, whatever `keys` says.
    pub keyless_networks: Vec<Network>,
    /// Which callers may change models.
    pub model_control: ModelControl,
    /// How many recent images are kept with their verdicts, for callers whose keys allow `requests.get`; 0 keeps none.
    pub recent: u32,
    /// Where a line for each request is written.
    pub access_log: AccessLogMode,
    /// The URL of a trace collector that accepts OTLP over HTTP, such as `http://127.0.0.1:4318`.
    pub traces: Option<String>,
    /// File with further headers for the collector, such as its API key: one `Name: value` on each line.
    pub traces_headers_file: Option<PathBuf>,
    /// CA file for a collector with HTTPS; `None` is the system's.
    pub traces_ca: Option<PathBuf>,
    /// URL of the HTTP proxy for the collector; `None` connects directly.
    pub traces_proxy: Option<String>,
    /// The number of single-threaded runtimes, each with its own listener on the shared port; `None` is one. More
    /// shards than spare cores only cost memory.
    pub shards: Option<NonZeroU32>,
    /// Maximum size of a request body, in bytes; 64 MiB is Triton's default. A larger value costs memory per request,
    /// which `bodies_bytes_max` bounds in total.
    pub body_bytes_max: usize,
    /// The default timeout of a request, from its head to its response.
    pub deadline: Duration,
    /// The longest timeout that a client may request. A larger value holds bodies, permits and nodes for clients that
    /// may be gone: work that takes over a minute should be a job.
    pub deadline_max: Duration,
    /// Maximum concurrent requests, over all shards. Further ones get 503 with `Retry-After`.
    pub in_flight_max: usize,
    /// Maximum open connections, over all shards. Each costs up to about 100 KiB.
    pub connections_max: usize,
    /// Maximum open connections from one address, so that one machine cannot starve the others. Behind a proxy all
    /// clients have one address, so set it to `connections_max` there.
    pub connections_per_address_max: usize,
    /// How long an idle connection can be reused. It is closed up to an eighth later. A larger value saves reconnects,
    /// at the cost of a slot under `connections_max`.
    pub keep_alive: Duration,
    /// Requests per second and client; 0 sets no limit. An API key's own rate overrides it.
    ///
    /// A client is identified by its API key or certificate, else by its address and its `X-Api-Key` or bearer token.
    /// Such names are unverified, so at most 16 per address get their own quota, and the rest share the address's.
    pub rate_per_second: u32,
    /// The fraction that is added to `rate_per_second`. [`Self::client_rate`] is their sum.
    pub rate_fraction: f64,
    /// Requests that a client may send at once before it is limited to its rate.
    pub burst: u32,
    /// Bytes of request bodies per second and client; 0 sets no limit. A body larger than one second's worth is
    /// admitted when the client's quota is full, and leaves a debt.
    pub bytes_per_second: u32,
    /// Inferences per second and model, of all clients together; 0 sets no limit.
    pub model_rate_per_second: u32,
    /// The fraction that is added to `model_rate_per_second`. [`Self::model_rate`] is their sum.
    pub model_rate_fraction: f64,
    /// Whether the rate limits count for all gateways together.
    pub cluster_limits: bool,
    /// Whether responses carry `X-RateLimit-Limit`, `-Remaining` and `-Reset` in addition to `RateLimit`.
    pub x_ratelimit: bool,
    /// Maximum attempts for one call, including the first.
    pub attempts_max: NonZeroU8,
    /// The load balancing policy.
    pub balancing: Policy,
    /// How long a node with calls in flight may send no packet before they are retried elsewhere; 0 waits for QUIC.
    pub stall_after: Duration,
    /// Models whose slowest calls are hedged on a second node.
    pub hedge: Vec<String>,
    /// Models whose requests have line priority, like the inspections of a station.
    pub line_models: Vec<String>,
    /// Consecutive failures that eject a node.
    pub eject_failures: NonZeroU8,
    /// The success rate below which a node is ejected, in percent; 0 disables this.
    pub eject_success_percent: u8,
    /// The multiple of the other nodes' latency at which a node is ejected; 0 disables this.
    pub eject_latency_times: u8,
    /// How long the first ejection lasts.
    pub eject_time: Duration,
    /// How long an ejection lasts at most.
    pub eject_time_max: Duration,
    /// How long a new or returning node gets less than its share.
    pub slow_start: Duration,
    /// The tables `[[upstreams]]` and `[[routes]]`.
    pub routing: RoutingConfig,

    // The remaining fields are not in the settings file.
    /// The memory budget for request bodies, tensors decoded from JSON and unwritten responses, in bytes, over all
    /// shards.
    ///
    /// It must be at least `body_bytes_max`, or no body of that size would ever fit. A request that does not fit gets a
    /// retryable error. If its response does not fit, the error reports that the model has run.
    pub bodies_bytes_max: usize,
    /// The default timeout of a request whose chunks keep finishing: as long as OpenAI's clients wait. A configured
    /// `deadline` or a shorter `deadline_max` replaces it.
    pub chunked_deadline: Duration,
    /// How long a new connection may stay silent.
    pub first_byte_max: Duration,
    /// How long the head of a request may take, from its first byte.
    pub head_max: Duration,
    /// How long a body may pause between two pieces.
    pub body_idle_max: Duration,
    /// How long a client may leave its response unread.
    pub write_idle_max: Duration,
    /// How long a gateway that shuts down still accepts connections while it reports not ready, so that load balancers
    /// notice at their next probe and lose no request.
    pub notice: Duration,
    /// How long a shutdown waits for running requests after the notice: the member's `drain_within`.
    pub drain_max: Duration,
}

impl Default for GatewayConfig {
    fn default() -> Self {
        Self {
            http: SocketAddr::from((Ipv4Addr::UNSPECIFIED, 8080)),
            grpc: None,
            tls: Tls::Auto,
            tls_certificate: None,
            tls_key: None,
            tls_only: false,
            tls_names: None,
            virtual_ip: None,
            virtual_ip_name: None,
            trusted_proxies: Vec::new(),
            allowed_origins: Vec::new(),
            shared_memory: false,
            compression: true,
            keys: KeysMode::Remote,
            keyless_networks: Vec::new(),
            model_control: ModelControl::Keys,
            recent: 0,
            access_log: Default::default(),
            traces: None,
            traces_headers_file: None,
            traces_ca: None,
            traces_proxy: None,
            shards: None,
            body_bytes_max: 64 << 20,
            deadline: Duration::from_secs(10),
            deadline_max: Duration::from_secs(60),
            in_flight_max: 1_024,
            connections_max: 1_024,
            connections_per_address_max: 256,
            keep_alive: Duration::from_secs(60),
            rate_per_second: 0,
            rate_fraction: 0.0,
            burst: 100,
            bytes_per_second: 0,
            model_rate_per_second: 0,
            model_rate_fraction: 0.0,
            cluster_limits: false,
            x_ratelimit: false,
            attempts_max: NonZeroU8::new(3).expect("3 is not 0"),
            balancing: Policy::LeastLoad,
            stall_after: Duration::from_millis(250),
            hedge: Vec::new(),
            line_models: Vec::new(),
            eject_failures: NonZeroU8::new(3).expect("3 is not 0"),
            eject_success_percent: 80,
            eject_latency_times: 3,
            eject_time: Duration::from_secs(2),
            eject_time_max: Duration::from_secs(60),
            slow_start: Duration::from_secs(10),
            routing: RoutingConfig::default(),
            bodies_bytes_max: 1 << 30,
            chunked_deadline: CHUNKED_DEADLINE,
            first_byte_max: Duration::from_secs(10),
            head_max: Duration::from_secs(10),
            body_idle_max: Duration::from_secs(10),
            write_idle_max: Duration::from_secs(30),
            notice: Duration::from_secs(1),
            drain_max: Duration::from_secs(30),
        }
    }
}

impl GatewayConfig {
    /// Requests per second and client; 0 sets no limit.
    pub fn client_rate(&self) -> f64 {
        f64::from(self.rate_per_second) + self.rate_fraction
    }

    pub fn set_client_rate(&mut self, rate: f64) {
        (self.rate_per_second, self.rate_fraction) = (rate as u32, rate.fract());
    }

    /// Inferences per second and model; 0 sets no limit.
    pub fn model_rate(&self) -> f64 {
        f64::from(self.model_rate_per_second) + self.model_rate_fraction
    }

    pub fn set_model_rate(&mut self, rate: f64) {
        (self.model_rate_per_second, self.model_rate_fraction) = (rate as u32, rate.fract());
    }

    /// Whether the settings ask for HTTPS, so that the gateway is of no use without a certificate.
    pub fn needs_https(&self) -> bool {
        self.tls_only || matches!(self.tls, Tls::Cluster | Tls::Files)
    }

    /// Returns the virtual IP and its host name, if set. They are added to the names of the cluster's certificate.
    pub fn virtual_names(&self) -> impl Iterator<Item = String> {
        self.virtual_ip.map(|ip| ip.to_string()).into_iter().chain(self.virtual_ip_name.clone())
    }
}

/// Where a gateway writes a line for each request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AccessLogMode {
    /// The access log is off.
    #[default]
    Off,
    /// To `access.jsonl` in the data directory. The path is fixed, because a push could otherwise write to any file.
    File,
    /// To standard output.
    Stdout,
}

/// The current settings, which a reload replaces. Each component of the gateway that has settings holds a clone.
#[derive(Clone, Debug)]
pub(crate) struct LiveConfig(Arc<ArcSwap<GatewayConfig>>);

impl LiveConfig {
    pub(crate) fn new(config: GatewayConfig) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(config)))
    }

    pub(crate) fn get(&self) -> Guard<Arc<GatewayConfig>> {
        self.0.load()
    }

    pub(crate) fn set(&self, config: GatewayConfig) {
        self.0.store(Arc::new(config));
    }
}
