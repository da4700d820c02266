//! The settings of the gateway, with their reasons.
//!
//! [`GatewayConfig`] is the section `[gateway]` of the settings file: a row in the table of settings reads a value into
//! it, and says what is allowed and whether a running gateway takes it over. The gateway reads it through
//! [`LiveConfig`], which always has the values in force.

pub mod network;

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

/// Who is let in over HTTP and gRPC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeysMode {
    /// Whoever sends no key of the cluster is let in all the same. A key of the cluster that is not valid is refused.
    #[default]
    Optional,
    /// Only holders of a valid key or certificate are let in; health and metrics are for everybody.
    Required,
}

/// Who may load and unload models and change the log over HTTP and gRPC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ModelControl {
    /// Holders of a key with that method, and certificates of admins.
    #[default]
    Keys,
    /// Whoever is let in.
    Open,
    /// Nobody: only `lineside models` can.
    Off,
}

/// Where the certificate for HTTPS comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Tls {
    /// Nowhere: there is no HTTPS.
    Off,
    /// From the cluster's authority.
    Cluster,
    /// From two files.
    Files,
}

/// How HTTP is served and calls are forwarded.
///
/// `Default` listens on every address, port 8080, and is safe for a LAN with clients that nobody vouches for.
#[derive(Clone, Debug, PartialEq)]
pub struct GatewayConfig {
    /// Where HTTP is served (TCP). Port 0 takes a free one; [`GatewayServer::address`](lineside_gateway::GatewayServer::address)
    /// tells which.
    pub http: SocketAddr,
    /// A further port, where only gRPC is served: clients expect it on 8001. It is served at `http` in any case.
    pub grpc: Option<SocketAddr>,
    /// Where the certificate for HTTPS comes from. HTTPS has the same ports as plain HTTP: the first byte tells which
    /// it is.
    pub tls: Tls,
    /// The certificate for HTTPS, with those that lead to its authority behind it.
    pub tls_certificate: Option<PathBuf>,
    /// The private key of that certificate (PEM).
    pub tls_key: Option<PathBuf>,
    /// Whether plain HTTP is refused.
    pub tls_only: bool,
    /// What the cluster's certificate for HTTPS is good for; `None` finds out.
    pub tls_names: Option<Vec<String>>,
    /// The address that keepalived moves between the gateways.
    pub virtual_ip: Option<IpAddr>,
    /// Its host name, for the cluster's certificate.
    pub virtual_ip_name: Option<String>,
    /// Proxies whose `X-Forwarded-For` is believed.
    pub trusted_proxies: Vec<Network>,
    /// Hosts, origins and patterns of both, whose web pages may send requests and read responses.
    pub allowed_origins: Vec<String>,
    /// Whether programs on this machine may leave tensors in memory that they share with the gateway.
    pub shared_memory: bool,
    /// Whether answers are compressed for clients that offer to take them so.
    pub compression: bool,
    /// Whether clients need a key.
    pub keys: KeysMode,
    /// Who may change models.
    pub model_control: ModelControl,
    /// Pictures that are kept with their verdicts, the latest ones, for callers whose keys allow `requests.get`; 0 keeps none.
    pub recent: u32,
    /// Where traces go: the address of a collector that takes OTLP over HTTP, such as `http://127.0.0.1:4318`.
    pub traces: Option<String>,
    /// File with further headers for the collector, such as its API key: one `Name: value` on each line.
    pub traces_headers_file: Option<PathBuf>,
    /// CA file for a collector with HTTPS; `None` is the system's.
    pub traces_ca: Option<PathBuf>,
    /// URL of the HTTP proxy for the collector; `None` connects directly.
    pub traces_proxy: Option<String>,
    /// Single-threaded runtimes, each with a listener of its own on the shared port; `None` is one. More than the
    /// machine has cores to spare only costs memory.
    pub shards: Option<NonZeroU32>,
    /// Largest request body, in bytes; 64 MiB is Triton's default. More costs memory per request, see
    /// `bodies_bytes_max`, which bounds all of them together.
    pub body_bytes_max: usize,
    /// Time for a request whose client names none, from its head to its answer.
    pub deadline: Duration,
    /// Longest time that a client may ask for. Longer holds bodies, places and nodes for clients that may be gone: a
    /// call held longer than a minute is a job, not a request.
    pub deadline_max: Duration,
    /// Requests worked on at one time, over all shards. Above it the answer is 503 with `Retry-After`.
    pub in_flight_max: usize,
    /// Open connections, over all shards. Each costs up to about 100 KiB.
    pub connections_max: usize,
    /// Open connections from one address, so that no single machine takes the places of all others. Behind a proxy all
    /// clients have one address: there it is best as large as `connections_max`.
    pub connections_per_address_max: usize,
    /// How long a connection is kept between two requests. Longer spares clients connections, and costs them
    /// nothing but a place under `connections_max`.
    pub keep_alive: Duration,
    /// Requests per second and client; 0 sets no limit. A client is its API key or certificate, else its address with
    /// what it sends as `X-Api-Key` or bearer token. Nobody vouches for what is no key of the cluster, so an address
    /// brings at most 16 such names that have a rate of their own; further ones share the address's. A key can have a
    /// rate of its own instead of this one.
    pub rate_per_second: u32,
    /// What a fractional rate adds to `rate_per_second`. [`Self::client_rate`] is their sum.
    pub rate_fraction: f64,
    /// Requests that a client may send at once before its rate holds it back.
    pub burst: u32,
    /// Bytes of request bodies per second and client; 0 sets no limit. One body that is longer than a second's worth is
    /// let through when the client has its full quota, and then pays it off.
    pub bytes_per_second: u32,
    /// Inferences per second and model, of all clients together; 0 sets no limit.
    pub model_rate_per_second: u32,
    /// What a fractional rate adds to `model_rate_per_second`. [`Self::model_rate`] is their sum.
    pub model_rate_fraction: f64,
    /// Whether the rate limits count for all gateways together.
    pub cluster_limits: bool,
    /// Whether answers carry `X-RateLimit-Limit`, `-Remaining` and `-Reset` beside `RateLimit`.
    pub x_ratelimit: bool,
    /// Nodes tried for one call, the first one included.
    pub attempts_max: NonZeroU8,
    /// How the node of a call is chosen.
    pub balancing: Policy,
    /// How long a node that has calls may send no packet before they are tried elsewhere; 0 waits for QUIC.
    pub stall_after: Duration,
    /// Models whose slowest calls are tried on a second node, too.
    pub hedge: Vec<String>,
    /// Models whose requests have line priority, like the inspections of a station.
    pub line_models: Vec<String>,
    /// Failed calls in a row that eject a node.
    pub eject_failures: NonZeroU8,
    /// Share of good answers below which a node is ejected, in percent; 0 never.
    pub eject_success_percent: u8,
    /// Times the others' latency at which a node is ejected; 0 never.
    pub eject_latency_times: u8,
    /// How long the first ejection lasts.
    pub eject_time: Duration,
    /// How long an ejection lasts at most.
    pub eject_time_max: Duration,
    /// How long a node that is new or back gets less than its share.
    pub slow_start: Duration,
    /// The tables `[[upstreams]]` and `[[routes]]`.
    pub routing: RoutingConfig,

    // What follows is in no file.
    /// Bodies of requests, tensors made out of their JSON, and answers that are not written yet: all that are held at
    /// one time, in bytes, over all shards; no less than `body_bytes_max`, or no body of that size would ever fit. A
    /// request that does not fit is told to come again; where it is the answer that does not, the model has run, and the
    /// refusal says so.
    pub bodies_bytes_max: usize,
    /// How long a request goes on while its chunks finish, if its client names no timeout: as long as OpenAI's clients
    /// wait. Where the settings name `deadline` or a shorter `deadline_max`, it is that.
    pub chunked_deadline: Duration,
    /// How long a new connection may stay silent.
    pub first_byte_max: Duration,
    /// How long the head of a request may take, from its first byte.
    pub head_max: Duration,
    /// How long a body may pause between two pieces.
    pub body_idle_max: Duration,
    /// How long a client may leave its answer unread.
    pub write_idle_max: Duration,
    /// How long a gateway that leaves still takes new connections, while it says that it is not ready: load balancers
    /// see it at their next probe, and lose no request.
    pub notice: Duration,
    /// How long a shutdown waits for requests that run, after the notice: the member's `drain_within`.
    pub drain_max: Duration,
}

impl Default for GatewayConfig {
    fn default() -> Self {
        Self {
            http: SocketAddr::from((Ipv4Addr::UNSPECIFIED, 8080)),
            grpc: None,
            tls: Tls::Off,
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
            keys: KeysMode::Optional,
            model_control: ModelControl::Keys,
            recent: 0,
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

    /// The virtual IP and its host name, as far as they are set. The cluster's certificate has them beside its other names.
    pub fn virtual_names(&self) -> impl Iterator<Item = String> {
        self.virtual_ip.map(|ip| ip.to_string()).into_iter().chain(self.virtual_ip_name.clone())
    }
}

/// The settings in force, which a reload replaces. Each part of the gateway that has settings holds a clone.
#[derive(Clone, Debug)]
pub struct LiveConfig(Arc<ArcSwap<GatewayConfig>>);

impl LiveConfig {
    pub fn new(config: GatewayConfig) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(config)))
    }

    pub fn get(&self) -> Guard<Arc<GatewayConfig>> {
        self.0.load()
    }

    pub(crate) fn set(&self, config: GatewayConfig) {
        self.0.store(Arc::new(config));
    }
}
