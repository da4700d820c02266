//! The table of settings: one row per key.

use std::{
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
    path::PathBuf,
    time::Duration,
};

use lineside_certs::WebName;
use lineside_gateway::{Network, is_origin_pattern};
use lineside_records::{BYTES_MIN, DAYS_MAX};
use tracing_subscriber::EnvFilter;

use super::{
    Size,
    setting::{AsRate, InBytes, OrNone, Raw, Setting, read_list, read_member_address, read_or_auto},
};
use crate::{sections::NAME_CHARS_MAX, settings::Settings};

/// The range of request timeouts. Below it, the network alone takes longer; above it, a caller should submit a job.
pub(super) const TIMEOUT_RANGE: RangeInclusive<Duration> =
    Duration::from_millis(1)..=Duration::from_secs(3600);

/// The range of certificate lifetimes. Below it, small clock skews and handshake retries would matter; above a year, a
/// stolen key stays useful for too long.
const LIFETIME_RANGE: RangeInclusive<Duration> = Duration::from_secs(10)..=Duration::from_secs(8760 * 3600);

/// The longest time after its expiry for which a certificate can be renewed: the lifetime of a CA.
const RENEW_EXPIRED_MAX: Duration = Duration::from_secs(87_600 * 3600);

/// The range of request body limits. A frame's payload is at most 1 GiB.
const BODY_BYTES_RANGE: RangeInclusive<usize> = 1 << 10..=1 << 30;

/// The range of a client's bytes per second. Below it, no request of an ordinary model passes in a second; above it,
/// the limiter's counter overflows.
const BYTE_RATE_RANGE: RangeInclusive<u32> = 1 << 10..=2 << 30;

/// The range of requests per second. Below it, the time to refill the largest burst would overflow the limiter's clock.
const RATE_RANGE: RangeInclusive<f64> = 0.001..=1_000_000.0;

/// The range of concurrent requests or connections. Each takes memory, and each connection a file descriptor.
const CONCURRENCY_RANGE: RangeInclusive<usize> = 1..=65_536;

/// The range of idle connection timeouts. Below a second, a connection closes before a client can reuse it.
const KEEP_ALIVE_RANGE: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(3600);

/// The maximum number of networks in a list. Each request is compared with all of them.
const NETWORKS_MAX: usize = 64;

/// The maximum number of allowed origins. Each browser request is compared with all of them.
const ORIGINS_MAX: usize = 64;

/// The range of `node.settle`. Below it, a model that is copied over the network would be loaded incomplete; above it,
/// a new model would appear not to load.
const SETTLE_RANGE: RangeInclusive<Duration> = Duration::from_millis(10)..=Duration::from_secs(30);

/// The range of the repository's poll interval, the validation timeout and the drain timeout.
const INTERVAL_RANGE: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(3600);

/// The range of probe intervals. Below it, probes alone would keep small machines busy; above it, a dead member would
/// stay listed for minutes.
const PROBE_INTERVAL_RANGE: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(60);

/// The range of probe timeouts.
const PROBE_TIMEOUT_RANGE: RangeInclusive<Duration> = Duration::from_millis(20)..=Duration::from_secs(30);

/// The range of stall timeouts: how long a node with outstanding calls may send no packet. Below it, one lost packet
/// would count as a stall; above it, QUIC times out first.
const STALL_RANGE: RangeInclusive<Duration> = Duration::from_millis(50)..=Duration::from_secs(10);

/// The range of ejection times.
const EJECTION_RANGE: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(3600);

/// The smallest memory budget for models. Less suggests a wrong unit.
const MEMORY_MIN: u64 = 1 << 20;

/// The smallest memory limit of a validation run. ONNX Runtime itself takes a tenth of it, and a small model no more.
const TRIAL_MEMORY_MIN: u64 = 256 << 20;

/// The maximum number of labels of a machine. Every member stores the labels of all.
const LABELS_MAX: usize = 32;

/// The lowest model transfer rate, in bytes per second. At this rate, a model of 1 GiB already takes over half an hour.
const SHARE_RATE_MIN: u64 = 512 << 10;

/// The maximum number of models in a list. A node loads no more versions than this.
const MODELS_MAX: usize = 64;

/// Whether `url` is valid for a collector or a proxy. A password is rejected, because `config show` would print it.
fn is_http_url(url: &Option<String>) -> bool {
    url.as_deref().is_none_or(|url| {
        let host = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://")).unwrap_or_default();
        !host.is_empty()
            && host.len() <= 256
            && host.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'@')
    })
}

/// The maximum number of NATS servers that replicate jobs. NATS has no larger voting groups.
const SERVERS_MAX: usize = 9;

/// The range of `jobs.takeover_after`. Below it, a restart would count as a failure; above it, no client still waits
/// for the result.
const TAKEOVER_RANGE: RangeInclusive<Duration> = Duration::from_secs(10)..=Duration::from_secs(86_400);

/// The upper limit of `quality.silent_after`. More suggests a wrong unit.
const SILENCE_MAX: Duration = Duration::from_secs(86_400);

/// The range of backup intervals, which are counted in seconds.
const BACKUP_INTERVAL_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(8760 * 3600);

/// The smallest memory budget for runs. Below it, ordinary image models would not run.
const RUN_MEMORY_MIN: u64 = 64 << 20;

/// The placeholder that is shown for a secret. No secret setting accepts it as a value.
pub(super) const HIDDEN: &str = "(hidden)";

pub(super) struct Key {
    /// The key's section in the file.
    pub(super) section: &'static str,
    /// The key's name within its section.
    pub(super) name: &'static str,
    /// The allowed values, worded to complete the sentence "expected …".
    pub(super) allowed: &'static str,
    /// What the key does, and what another value costs, in lines of at most 100 characters.
    pub(super) about: &'static str,
    /// Reads a value into the configuration. Returns `false` if the value is not allowed.
    pub(super) set: fn(&mut Settings, &Raw) -> bool,
    /// Returns the value as TOML.
    pub(super) get: fn(&Settings) -> toml::Value,
    /// Copies the value from another configuration into a running member's. `None` if a change needs a restart.
    pub(super) take: Option<fn(&mut Settings, &Settings)>,
}

impl Key {
    /// Returns `section.name`.
    pub(super) fn path(&self) -> String {
        format!("{}.{}", self.section, self.name)
    }

    /// Whether the value must never be shown.
    pub(super) fn is_secret(&self) -> bool {
        self.name.ends_with("_secret")
    }

    /// Returns the value for display, with a secret hidden.
    pub(super) fn shown(&self, config: &Settings) -> toml::Value {
        let value = (self.get)(config);
        let is_set = value != (self.get)(&Settings::default());
        if self.is_secret() && is_set { toml::Value::String(HIDDEN.to_owned()) } else { value }
    }

    /// Returns the name of the key's environment variable.
    pub(super) fn variable(&self) -> String {
        format!("LINESIDE__{}__{}", self.section.to_uppercase(), self.name.to_uppercase())
    }
}

/// Declares one row for each setting, with its allowed values and its description. A row can have these modifiers:
///
/// - `live`: a change is applied without a restart.
/// - `as`: another format than the type's default one.
/// - `via`: another parser.
/// - `if`: a validation rule.
/// - `with`: the getter and setter of a value that is not a single field.
macro_rules! keys {
    ($(
        $section:ident.$name:ident $(with $get:ident $set:ident)?:
        $($live:ident)? $allowed:literal $(as $form:ident)? $(via $read:expr)? $(, if $valid:expr)?;
        $about:literal
    )*) => {
        /// Every setting, in the order of the sample file.
        pub(super) static KEYS: &[Key] = &[$(Key {
            section: stringify!($section),
            name: stringify!($name),
            allowed: $allowed,
            about: $about,
            set: |config, raw| {
                let Some(value) = keys!(@read raw $($form)? $(, $read)?) else { return false };
                let _place = &keys!(@get config.$section.$name $($get)?);
                $(if !check(&value, _place, $valid) {
                    return false;
                })?
                keys!(@set config.$section.$name $($set)? = value);
                true
            },
            get: |config| keys!(@write keys!(@get config.$section.$name $($get)?), $($form)?),
            take: keys!(@take $($live)?: $section.$name $(, $get $set)?),
        },)*];
    };
    (@get $config:ident.$section:ident.$name:ident) => { $config.config.$section.$name };
    (@get $config:ident.$section:ident.$name:ident $get:ident) => { $config.config.$section.$get() };
    (@set $config:ident.$section:ident.$name:ident = $value:ident) => { $config.config.$section.$name = $value };
    (@set $config:ident.$section:ident.$name:ident $set:ident = $value:ident) => { $config.config.$section.$set($value) };
    (@read $raw:ident) => { Setting::read($raw) };
    (@read $raw:ident $form:ident) => { $form::read($raw) };
    (@read $raw:ident, $read:expr) => { ($read)($raw) };
    (@write $value:expr,) => { $value.write() };
    (@write $value:expr, $form:ident) => { $form::write(&$value) };
    (@take : $($place:tt)*) => { None };
    (@take live: $section:ident.$name:ident, $get:ident $set:ident) => {
        Some(|old, new| old.config.$section.$set(new.config.$section.$get()))
    };
    (@take live: $($place:tt)*) => {
        Some(|old, new| keys!(@get old.$($place)*).clone_from(&keys!(@get new.$($place)*)))
    };
}

/// Applies a validation rule to a value. `_place` is the value's destination, and serves only for type inference.
pub(super) fn check<T>(value: &T, _place: &T, valid: impl Fn(&T) -> bool) -> bool {
    valid(value)
}

keys! {
    member.name: "a name of 1 to 48 letters, digits, '-', '_' or '.', or \"auto\"",
        if |name| name.as_deref().is_none_or(is_name);
    "Name in lists, logs and metrics. \"auto\" is the host name. Flag: `--name`."
    member.data_dir: "a directory, or \"auto\"";
    "Directory for identity and state, one per member, readable only by its owner. \"auto\" is
/var/lib/lineside for root and ~/.local/share/lineside for other users. Flag: `--data-dir`. See
docs/reference/data-directory.md."
    member.listen: "an IP address with an optional port, for example \"0.0.0.0:7443\"" via read_member_address;
    "UDP address for traffic between members, which need no other port. Flag: `--listen`."
    member.advertise: "an IP address that others can reach, with an optional port, or \"auto\""
        via |raw| read_or_auto(raw, read_member_address),
        if |advertise: &Option<SocketAddr>| advertise.is_none_or(|address| !address.ip().is_unspecified() && address.port() != 0);
    "Address that other members connect to. \"auto\" offers the address of every network card. Set it behind
port forwarding, or to use one network only. Flag: `--advertise`."
    member.seeds: "a list of IP addresses with optional ports, for example [\"192.168.1.20:7443\"]"
        via |raw| read_list(raw, read_member_address),
        if |seeds: &Vec<SocketAddr>| seeds.iter().all(|seed| !seed.ip().is_unspecified() && seed.port() != 0);
    "Members to contact where mDNS does not reach. One that responds is enough. Flag: `--seed`."
    member.mdns: "true or false";
    "Discover members by mDNS. Flag: `--no-mdns`."
    member.relay: live "true or false";
    "Relay between machines that cannot reach each other. See docs/operations/firewalls.md."
    member.preset: "\"lan\" or \"fast\"";
    "Failure detection timing. \"lan\" tolerates busy machines and wireless links. \"fast\" detects failures
sooner, with occasional false alarms under load. See
docs/operations/discovery.md#failure-detection."
    member.probe_interval: "a duration from 100ms to 1m, for example \"1s\", or \"auto\"",
        if |time: &Option<Duration>| time.is_none_or(|time| PROBE_INTERVAL_RANGE.contains(&time));
    "Time between probes (heartbeats). \"auto\" is 1s with the preset \"lan\" and 500ms with \"fast\"."
    member.probe_timeout: "a duration from 20ms to 30s, for example \"500ms\", or \"auto\"",
        if |time: &Option<Duration>| time.is_none_or(|time| PROBE_TIMEOUT_RANGE.contains(&time));
    "Probe timeout, at most half the interval. After it, three other members also probe. \"auto\" is 500ms
with the preset \"lan\" and 150ms with \"fast\"."
    member.probe_retries: "a whole number from 1 to 60, or \"auto\"",
        if |retries: &Option<std::num::NonZeroU8>| retries.is_none_or(|n| n.get() <= 60);
    "Intervals before a suspect is declared down. \"auto\" is 4 with the preset \"lan\" and 5 with \"fast\"."
    member.drain_within: live "a duration from 1s to 1h, for example \"30s\"", if |time| INTERVAL_RANGE.contains(time);
    "Time to finish requests at shutdown. A supervisor must wait longer than this before it kills the
process."
    member.labels: "a list of at most 32 labels, for example [\"line=4\", \"gpu=yes\"]",
        if |labels: &Vec<String>| labels.len() <= LABELS_MAX && labels.iter().all(|label| is_label(label));
    "Labels for model placement and pushed settings."
    member.secret_dirs: "a list of absolute directories, for example [\"/etc/lineside/secrets\"]",
        if |directories: &Vec<PathBuf>| directories.iter().all(|directory| directory.is_absolute());
    "Directories besides `secrets/` whose files pushed settings may name. A push can have their content
sent to any address. This key cannot be pushed."
    node.models: "a directory, or \"auto\"";
    "The model repository, with `NAME/VERSION/model.onnx` or `NAME.onnx`. \"auto\" is `models` in the data
directory. Flag: `--models`."
    node.sessions: "a whole number from 1 to 256, or \"auto\"", if |sessions| sessions.is_none_or(|n| n.get() <= 256);
    "Concurrent runs per model. \"auto\" is one per core. Each session has its own working memory."
    node.queue_max: "a whole number from 1 to 65536", if |queue| queue.get() <= 65_536;
    "Maximum queued requests. Further ones are rejected as busy and go to another node. A longer queue
adds latency and holds more tensors in memory."
    node.weight: "a whole number from 1 to 1000", if |weight| weight.get() <= 1_000;
    "Scales the capacity that gateways assume for this node, in percent. For its effect on the node's
share of requests, see docs/operations/load-balancing.md#weights."
    node.adaptive: "true or false";
    "Adapt each model's queue length to its waiting times. See docs/operations/overload.md#node-queues."
    node.onnxruntime: "the path of an ONNX Runtime library, or \"auto\"";
    "Path of the ONNX Runtime library. \"auto\" searches for it. Flag: `--onnxruntime`. See
docs/operations/onnx-runtime.md#search-order."
    node.control: "\"watch\", \"poll\" or \"explicit\"";
    "When changes load: \"watch\" on file system events, \"poll\" at intervals (for NFS), \"explicit\" only on
request. See docs/guides/model-loading.md."
    node.settle: "a duration from 10ms to 30s, for example \"1s\"", if |time| SETTLE_RANGE.contains(time);
    "With \"watch\", how long files must be unchanged before they load."
    node.poll_interval: "a duration from 1s to 1h, for example \"10s\"", if |time| INTERVAL_RANGE.contains(time);
    "With \"poll\", the interval. A change loads if it is stable a second later."
    node.load: "a list of at most 64 models, for example [\"add\"], or \"auto\"",
        if |models: &Option<Vec<String>>| models.as_ref().is_none_or(|models| is_models(models));
    "With \"explicit\", the models to load at startup. \"auto\" is all of them."
    node.on_demand: "true or false";
    "Load each model on its first request."
    node.memory_max: "0B or a size from 1MiB, for example \"4GiB\"; 0B is unlimited",
        if |size: &Size| size.0 == 0 || size.0 >= MEMORY_MIN;
    "With `on_demand`, the memory budget for models. Beyond it, the least recently used idle ones are
unloaded."
    node.idle_timeout: "a duration, for example \"10m\"; 0s is unlimited";
    "With `on_demand`, unload a model after this long without a request."
    node.run_memory_max: live "a size from 64MiB, for example \"8GiB\", or \"auto\"",
        if |size: &Option<Size>| size.is_none_or(|size| size.0 >= RUN_MEMORY_MIN);
    "Memory for the tensors of all running requests. \"auto\" is half of the machine's or its cgroup's
beyond 384 MiB. See docs/operations/memory.md."
    node.trial: "true or false";
    "Run each new model in a separate process first, so that a broken one cannot crash the node. See
docs/internals/model-validation.md#validation-run."
    node.trial_time_max: "a duration from 1s to 1h, for example \"2m\"", if |time| INTERVAL_RANGE.contains(time);
    "Timeout of a validation run: loading, warm-up and measurement. Its wait for a core does not count."
    node.trial_memory_max: "a size from 256MiB, for example \"8GiB\", or \"auto\"",
        if |size: &Option<Size>| size.is_none_or(|size| size.0 >= TRIAL_MEMORY_MIN);
    "Memory limit of a validation run, without mapped files. \"auto\" is three quarters of the machine's."
    node.model_cache: "a directory, \"none\" or \"auto\"";
    "Directory for validation results, optimised models, converted GGUF files and compiled engines.
\"auto\" is `cache/models` in the data directory. With \"none\", every start validates all models again."
    node.share: "true, false or \"auto\"";
    "Take part in model distribution. \"auto\" is true unless the data directory predates the feature. See
docs/guides/model-distribution.md."
    node.share_rate: "0B or a size from 512KiB, for example \"50MiB\"; 0B is unlimited",
        if |size: &Size| size.0 == 0 || size.0 >= SHARE_RATE_MIN;
    "Model transfer rate per second in each direction. It drops to as little as an eighth while the node
serves requests."
    node.old_versions: "a whole number from 0 to 1000", if |versions| *versions <= 1_000;
    "Replicas of retired versions to keep per model, for rollbacks. Versions that were pushed or copied
to this node by hand always stay."
    node.signed_only: "true or false";
    "Serve only signed models. See docs/guides/model-distribution.md#signed-models."
    gateway.http: "an IP address with a port, for example \"0.0.0.0:8080\"";
    "TCP address for HTTP and gRPC. Use \"127.0.0.1:8080\" for local clients only. Flag: `--http`."
    gateway.grpc: "an IP address with a port, for example \"0.0.0.0:8001\", or \"none\"" as OrNone;
    "An additional TCP address for gRPC only. Triton's clients expect port 8001."
    gateway.tls: "\"auto\", \"cluster\", \"files\" or \"off\"";
    "Source of the HTTPS certificate: the cluster's CA, or `tls_certificate` and `tls_key`. \"auto\" is
\"cluster\", but takes a virtual IP also without a certificate. HTTPS uses the same ports as HTTP. See
docs/operations/https.md."
    gateway.tls_certificate: live "the path of a file with certificates (PEM), or \"none\"" as OrNone;
    "With \"files\", the certificate chain. A changed pair of files is in use within seconds, unless it is
invalid."
    gateway.tls_key: live "the path of a file with a private key (PEM), or \"none\"" as OrNone;
    "With \"files\", the private key."
    gateway.tls_only: "true or false";
    "Reject plain HTTP."
    gateway.tls_names: live "a list of 1 to 16 private IP addresses and names below .local, .lan, .home.arpa, .home, .corp or .intranet, or \"auto\"",
        if |names: &Option<Vec<String>>| names.as_ref().is_none_or(|names| is_web_names(names));
    "The names and addresses in the cluster's certificate. \"auto\" is `HOST.local`, localhost,
loopback and the advertised address."
    gateway.virtual_ip: "an IP address that no machine has as its own, or \"none\"" as OrNone,
        if |ip: &Option<IpAddr>| ip.is_none_or(|ip| !ip.is_unspecified() && !ip.is_multicast());
    "The address that keepalived moves between the gateways. The cluster's certificate names it too.
See docs/operations/virtual-ip.md."
    gateway.virtual_ip_name: live "a name that `tls_names` allows, or \"none\"" as OrNone,
        if |name: &Option<String>| name.as_ref().is_none_or(|name| matches!(name.parse::<WebName>(), Ok(WebName::Dns(_))));
    "The host name of that address, which the cluster's certificate names too."
    gateway.trusted_proxies: live "a list of at most 64 IP addresses and networks, for example [\"10.0.0.7\", \"10.1.0.0/16\"]",
        if |proxies: &Vec<Network>| proxies.len() <= NETWORKS_MAX;
    "Proxies whose `X-Forwarded-For` is trusted. They can claim any client address."
    gateway.allowed_origins: live "a list of at most 64 hosts or origins, for example [\"panel.example.com\", \"http://localhost:3000\", \"vscode-webview://*\"]",
        if |origins: &Vec<String>| is_origins(origins);
    "Origins whose web pages may send requests and read responses (CORS), and the gateway's public host
names, for clients without a key. See docs/operations/browsers.md."
    gateway.compression: live "true or false";
    "Compress responses if the client accepts it. Costs CPU, and tensors shrink little."
    gateway.keys: live "\"remote\", \"required\" or \"optional\"";
    "Which clients need an API key or a certificate: all but those on loopback, all, or none. Health
checks, metrics, `/docs` and `/openapi.json` never do. See
docs/operations/api-keys.md#who-needs-a-key."
    gateway.keyless_networks: live "a list of at most 64 IP addresses and networks, for example [\"10.0.0.7\", \"10.1.0.0/16\"]",
        if |networks: &Vec<Network>| networks.len() <= NETWORKS_MAX;
    "Networks whose clients need no key, for devices that cannot send a header."
    gateway.model_control: live "\"keys\", \"open\" or \"off\"";
    "Who can change models and the log level: admins and keys with that method, every admitted client, or
nobody."
    gateway.recent: live "a whole number from 0 to 1000", if |n| *n <= 1_000;
    "Recent images to keep for the web UI, within 64 MiB. Viewing them needs a key with `requests.get`."
    gateway.access_log: live "\"off\", \"file\" or \"stdout\"";
    "A JSON line for each request. See docs/operations/requests.md#access-log."
    gateway.traces: live "the address of a collector without a password, for example \"http://127.0.0.1:4318\", or \"none\""
        as OrNone, if is_http_url;
    "URL of an OTLP/HTTP collector. See docs/operations/monitoring.md#traces."
    gateway.traces_headers_file: live "the path of a file, or \"none\"" as OrNone;
    "File with further headers for the collector, one `Name: value` on each line."
    gateway.traces_ca: live "the path of a file, or \"auto\"";
    "CA file (PEM) for a collector with HTTPS. \"auto\" uses the system's CAs."
    gateway.traces_proxy: live "the URL of a proxy without a password, for example \"http://proxy.lan:3128\", or \"none\""
        as OrNone, if is_http_url;
    "HTTP proxy for the collector. `HTTP_PROXY` and `HTTPS_PROXY` are ignored."
    gateway.shards: "a whole number from 1 to 64, or \"auto\"", if |shards| shards.is_none_or(|n| n.get() <= 64);
    "HTTP threads, each with its own connections to nodes. \"auto\" is one per core for `lineside gateway`
and 1 for `lineside up`. Flag: `--shards`."
    gateway.body_bytes_max: "a size from 1KiB to 1GiB, for example \"64MiB\"" as InBytes, if |bytes| BODY_BYTES_RANGE.contains(bytes);
    "Largest request body. For all bodies together, see docs/operations/memory.md."
    gateway.deadline: live "a duration from 1ms to 1h, for example \"10s\"", if |time| TIMEOUT_RANGE.contains(time);
    "Default request timeout, including queueing and failover. Keep it above the slowest model's p99.
If set, it also limits a slow upload, and a request in chunks. See docs/operations/large-requests.md."
    gateway.deadline_max: live "a duration from 1ms to 1h, for example \"60s\"", if |time| TIMEOUT_RANGE.contains(time);
    "Longest timeout that a client can request. If set, it also limits
a slow upload, and a request in chunks."
    gateway.in_flight_max: "a whole number from 1 to 65536", if |n| CONCURRENCY_RANGE.contains(n);
    "Concurrent requests. Further ones get 503."
    gateway.connections_max: "a whole number from 1 to 65536", if |n| CONCURRENCY_RANGE.contains(n);
    "Client connections. Each needs a file descriptor and up to 100 KiB."
    gateway.connections_per_address_max: "a whole number from 1 to 65536", if |n| CONCURRENCY_RANGE.contains(n);
    "Connections per address. Raise it behind a proxy."
    gateway.keep_alive: "a duration from 1s to 1h, for example \"60s\"", if |time| KEEP_ALIVE_RANGE.contains(time);
    "Idle connection timeout. A proxy's must not be longer."
    gateway.rate_per_second with client_rate set_client_rate:
        live "0 or a number from 0.001 to 1000000; 0 is unlimited" as AsRate,
        if |rate| *rate == 0.0 || RATE_RANGE.contains(rate);
    "Requests per second per client, identified by key or else by address. Further ones get 429. See
docs/operations/rate-limits.md."
    gateway.burst: live "a whole number from 1 to 1000000", if |burst| (1..=1_000_000).contains(burst);
    "Requests that a client may send at once, before its rate applies."
    gateway.bytes_per_second: live "0B or a size from 1KiB to 2GiB, for example \"20MiB\"; 0B is unlimited" as InBytes,
        if |bytes| *bytes == 0 || BYTE_RATE_RANGE.contains(bytes);
    "Body bytes per second per client."
    gateway.model_rate_per_second with model_rate set_model_rate:
        live "0 or a number from 0.001 to 1000000; 0 is unlimited" as AsRate,
        if |rate| *rate == 0.0 || RATE_RANGE.contains(rate);
    "Inferences per second per model, for all clients of this gateway together."
    gateway.cluster_limits: live "true or false";
    "Count rate limits together with the other gateways.
See docs/operations/rate-limits.md#count-across-gateways."
    gateway.x_ratelimit: live "true or false";
    "Also send `X-RateLimit-Limit`, `-Remaining` and `-Reset`."
    gateway.shared_memory: live "true or false";
    "Allow shared memory. Local clients can then reach everything in `/dev/shm` that this process can
open. See docs/reference/http-api.md#shared-memory."
    gateway.attempts_max: live "a whole number from 1 to 16", if |attempts| attempts.get() <= 16;
    "Attempts per request that run or meet a busy node. 1 disables failover."
    gateway.balancing: live "\"least_load\", \"round_robin\", \"weighted_round_robin\", \"power_of_two\" or \"rendezvous\"";
    "The load balancing policy. \"least_connections\" is another name of the default. See
docs/operations/load-balancing.md#policies."
    gateway.stall_after: live
        "0s or a duration from 50ms to 10s, for example \"250ms\"; 0s waits for the connection to fail",
        if |time: &Duration| time.is_zero() || STALL_RANGE.contains(time);
    "Silence from a node before a second attempt starts. Shorter values duplicate more requests on lossy
networks."
    gateway.hedge: live "a list of at most 64 models, for example [\"add\"]",
        if |models: &Vec<String>| is_models(models);
    "Models whose slowest requests, at most 5 %, also go to a second node. The slower attempt is
cancelled. Sequences are never hedged."
    gateway.line_models: live "a list of at most 64 models, for example [\"surface-defects\"]",
        if |models: &Vec<String>| is_models(models);
    "Models whose requests come before all other work, like a station's inspections. See
docs/operations/line-priority.md."
    gateway.eject_failures: live "a whole number from 1 to 100", if |n| n.get() <= 100;
    "Consecutive failures before a node is ejected. See docs/operations/load-balancing.md#ejection."
    gateway.eject_success_percent: live "a whole number from 0 to 99; 0 disables it", if |percent| *percent <= 99;
    "Success rate below which a node is ejected while others do better, over 10 s and at least 20
requests."
    gateway.eject_latency_times: live "0 or a whole number from 2 to 100; 0 disables it", if |times| *times == 0 || (2..=100).contains(times);
    "Latency, as a multiple of the other nodes', above which a node is ejected."
    gateway.eject_time: live "a duration from 100ms to 1h, for example \"2s\"", if |time| EJECTION_RANGE.contains(time);
    "First ejection time. It doubles after each failed probe request."
    gateway.eject_time_max: live "a duration from 100ms to 1h, for example \"60s\"", if |time| EJECTION_RANGE.contains(time);
    "Longest ejection time."
    gateway.slow_start: live "a duration from 0s to 10m, for example \"10s\"",
        if |time| *time <= Duration::from_secs(600);
    "Ramp-up time for a new or returning node."
    jobs.enabled: "true or false";
    "Accept jobs. If false, `Prefer: respond-async` is ignored. See docs/guides/jobs.md."
    jobs.count_max: "a whole number from 1 to 100000000", if |count| (1..=100_000_000).contains(count);
    "Stored jobs in any state."
    jobs.bytes_max: "a size from 1MiB, for example \"10GiB\"" as InBytes, if |bytes| *bytes >= MEMORY_MIN;
    "Total size of stored requests and results."
    jobs.disk_free_percent: "a whole number from 0 to 90; 0 allows a full disk", if |percent| *percent <= 90;
    "If it is set, the share of the disk that jobs leave free instead of the disk's reserve. See
docs/operations/disk-space.md."
    jobs.keep_results: "a duration from 10s to 8760h, for example \"24h\"", if |time| LIFETIME_RANGE.contains(time);
    "Retention of a result after its first delivery."
    jobs.keep_failures: "a duration from 10s to 8760h, for example \"720h\"", if |time| LIFETIME_RANGE.contains(time);
    "Retention of failed jobs, and of results that were never delivered."
    jobs.run_max: live "a duration from 1s to 24h, for example \"1h\"",
        if |time| (Duration::from_secs(1)..=Duration::from_secs(86_400)).contains(time);
    "Timeout of one attempt."
    jobs.webhook_hosts: live "a list of at most 64 host names and addresses, for example [\"mes.lan\"]",
        if |hosts: &Vec<String>| is_origins(hosts);
    "Hosts allowed as webhook targets. \"mes.lan:8080\" allows only that port. See docs/guides/webhooks.md."
    jobs.webhook_key: "the path of a file, or \"auto\"";
    "File with the webhook signing key, which several gateways can share. \"auto\" generates one beside the
jobs."
    jobs.webhook_ca: live "the path of a file, or \"auto\"";
    "CA file (PEM) for HTTPS webhooks. \"auto\" uses the system's CAs."
    jobs.webhook_proxy: live "the URL of a proxy without a password, for example \"http://proxy.lan:3128\", or \"none\""
        as OrNone, if is_http_url;
    "HTTP proxy for webhooks. `HTTP_PROXY` and `HTTPS_PROXY` are ignored."
    jobs.engine: live "a list of one, three or five names of members, for example [\"press\", \"weld\", \"paint\"]",
        if |members: &Vec<String>| members.iter().all(|name| is_name(name));
    "Members that replicate jobs. Set it with `lineside jobs engine add`. See
docs/guides/job-replication.md."
    jobs.engine_secret: live "64 hexadecimal digits, or \"none\"" as OrNone;
    "Secret for the replication servers. `lineside jobs engine add` generates it, and `config show` hides
it."
    jobs.nats: "a list of one or of 3 to 9 addresses without a password, for example [\"nats://nats-1.lan:4222\"]",
        if |servers: &Vec<String>| servers.len() <= SERVERS_MAX;
    "URLs of your own NATS servers (2.12 or newer, with JetStream), instead of `jobs.engine`. Use the
same on all gateways. `tls://` encrypts, and `tls://line-4@nats-1.lan` names a user."
    jobs.nats_password_file: "the path of a file, or \"none\"" as OrNone;
    "File with the NATS user's password, read on each connection."
    jobs.nats_ca: "the path of a file, or \"auto\"";
    "CA file (PEM) for `tls://` URLs. \"auto\" uses the system's CAs."
    jobs.nats_required: "true or false";
    "Reject jobs with 503 while they cannot be replicated."
    jobs.takeover_after: "a duration from 10s to 24h, for example \"1m\"", if |time| TAKEOVER_RANGE.contains(time);
    "Silence before other gateways take over a gateway's jobs."
    records.models: live "a list of at most 64 names of models, for example [\"surface\", \"weld-*\"]",
        if |models: &Vec<String>| is_model_patterns(models);
    "Models and pipelines whose predictions are recorded. `*` stands for any text. See
docs/guides/records.md."
    records.bytes_max: live "a size from 16MiB, for example \"10GiB\"" as InBytes, if |bytes| *bytes >= BYTES_MIN;
    "Total size of records and their images on this machine. At the limit, images are evicted
and their records stay. See docs/operations/disk-space.md."
    records.days_max: live "a whole number from 1 to 3650", if |days| (1..=DAYS_MAX).contains(days);
    "Days after which a record is deleted."
    records.ok_image_share: live "a number from 0 to 1, for example 0.01", if |share| (0.0..=1.0).contains(share);
    "Share of good parts whose image is kept."
    quality.silent_after: live "a duration up to 24h, for example \"5m\"", if |time| *time <= SILENCE_MAX;
    "Shortest time without a part after which a busy station is reported. \"0s\" reports none. See
docs/operations/quality.md."
    quality.accepted_nok: live "a list of at most 64 models or stations with a share from 1% to 100%, for example [\"weld=15%\"]",
        if |shares: &Vec<_>| shares.len() <= MODELS_MAX;
    "NOK shares that cause no warning. 100% turns the warnings about that share off."
    certs.member_lifetime: "a duration from 10s to 8760h, for example \"336h\"", if |time| LIFETIME_RANGE.contains(time);
    "Lifetime of node and gateway certificates. The CA host can be off for about half of it. A stolen
certificate stays valid for all of it."
    certs.client_lifetime: "a duration from 10s to 8760h, for example \"720h\"", if |time| LIFETIME_RANGE.contains(time);
    "Lifetime of client certificates."
    certs.renew_expired_within: "a duration from 0s to 87600h, for example \"8760h\"; 0s disables it",
        if |time| *time <= RENEW_EXPIRED_MAX;
    "How long an expired certificate can be renewed, also by whoever steals its key. See
docs/operations/certificates.md#machines-that-were-off."
    certs.passphrase_file: "the path of a file that only its owner can read, or \"none\"";
    "File with the CA key's passphrase. Without it, a member cannot use an encrypted key, and commands
prompt for it or take `--passphrase-file`."
    backup.directory: live "an absolute directory, for example \"/mnt/nas/press\", or \"none\"",
        if |directory| directory.0.as_ref().is_none_or(|path| path.is_absolute());
    "Existing directory for this member's scheduled backups. No setting of this section can be pushed. See
docs/operations/backups.md."
    backup.passphrase_file: live "the path of a file that only its owner can read, or \"none\"";
    "File with the passphrase that encrypts the backups. Keep a copy elsewhere: a restore needs it."
    backup.interval: live "a duration from 1s to 8760h, for example \"1h\"", if |time| BACKUP_INTERVAL_RANGE.contains(time);
    "Time between scheduled backups. What is newer than the last one is lost with the machine."
    backup.keep: live "a whole number from 1 to 1000", if |count| count.get() <= 1_000;
    "Scheduled backups that stay. Unless this is set, the directory's stored number counts."
    log.format: "\"auto\", \"human\" or \"json\"";
    "\"auto\" is human-readable on a terminal, and one JSON object per line otherwise."
    log.level: live "error, warn, info, debug or trace, or directives such as \"info,lineside_mesh=debug\"",
        if |level| is_level(level);
    "Which log lines are written to stderr."
}

pub(super) fn is_name(name: &str) -> bool {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    (1..=NAME_CHARS_MAX).contains(&name.len()) && name.chars().all(allowed)
}

/// Whether `label` has the form `line=4` or `gpu`.
fn is_label(label: &str) -> bool {
    let (name, value) = label.split_once('=').unwrap_or((label, "yes"));
    is_name(name.trim()) && is_name(value.trim())
}

fn is_web_names(names: &[String]) -> bool {
    (1..=lineside_wire::WEB_NAMES_MAX).contains(&names.len())
        && names.iter().all(|name| name.parse::<WebName>().is_ok())
}

/// Whether `origins` is a valid list of origin patterns.
fn is_origins(origins: &[String]) -> bool {
    origins.len() <= ORIGINS_MAX && origins.iter().all(|origin| is_origin_pattern(origin))
}

fn is_models(models: &[String]) -> bool {
    models.len() <= MODELS_MAX && models.iter().all(|name| name.parse::<lineside_wire::ModelName>().is_ok())
}

fn is_model_patterns(patterns: &[String]) -> bool {
    is_models(&patterns.iter().map(|pattern| pattern.replace('*', "x")).collect::<Vec<_>>())
}

/// Whether `directives` is a valid value of `log.level`.
pub fn is_level(directives: &str) -> bool {
    // The filter treats any unknown word as a target, so a mistyped level would silently disable all logging.
    let level = directives.split(',').all(|directive| {
        let level = directive.rsplit('=').next().unwrap_or_default().trim();
        !level.is_empty() && level.parse::<tracing_subscriber::filter::LevelFilter>().is_ok()
    });
    level && EnvFilter::try_new(directives).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepts(path: &str, raw: &Raw) -> bool {
        let key = KEYS.iter().find(|key| key.path() == path).expect("the key is there");
        (key.set)(&mut Settings::default(), raw)
    }

    #[test]
    fn every_default_is_allowed() {
        for key in KEYS {
            let raw = crate::setting::raw(&(key.get)(&Settings::default()));
            let mut config = Settings::default();
            assert!((key.set)(&mut config, &raw), "{}", key.path());
            assert_eq!(config.config, Settings::default().config, "{}", key.path());
        }
    }

    #[test]
    fn a_rate_may_be_fractional_and_a_whole_one_is_written_as_an_integer() {
        for key in KEYS.iter().filter(|key| key.name.ends_with("rate_per_second")) {
            for (raw, written) in [
                (Raw::Float(0.5), toml::Value::Float(0.5)),
                (Raw::Text("0.1".to_owned()), toml::Value::Float(0.1)),
                (Raw::Integer(900), toml::Value::Integer(900)),
            ] {
                let mut config = Settings::default();
                assert!((key.set)(&mut config, &raw), "{}", key.path());
                assert_eq!((key.get)(&config), written);
            }
        }
    }

    #[test]
    fn values_beyond_their_range_are_rejected() {
        for (path, value) in [
            ("member.name", ""),
            ("member.name", "press 1"),
            ("member.listen", "here"),
            ("member.advertise", "0.0.0.0:7443"),
            ("member.seeds", "192.168.1.20:0"),
            ("member.mdns", "maybe"),
            ("member.relay", "maybe"),
            ("member.preset", "wan"),
            ("node.sessions", "0"),
            ("node.sessions", "257"),
            ("node.queue_max", "0"),
            ("node.control", "none"),
            ("node.settle", "1m"),
            ("node.poll_interval", "500ms"),
            ("node.load", "a model"),
            ("node.memory_max", "5B"),
            ("node.run_memory_max", "1MiB"),
            ("node.trial_time_max", "0s"),
            ("node.trial_memory_max", "1MiB"),
            ("gateway.body_bytes_max", "2GiB"),
            ("gateway.body_bytes_max", "64"),
            ("gateway.deadline", "0s"),
            ("gateway.deadline", "2h"),
            ("gateway.burst", "0"),
            ("gateway.attempts_max", "17"),
            ("gateway.attempts_max", "300"),
            ("gateway.grpc", "8001"),
            ("gateway.tls", "on"),
            ("gateway.tls_only", "yes"),
            ("gateway.tls_names", "press.example.com"),
            ("gateway.tls_names", "8.8.8.8"),
            ("gateway.tls_names", ""),
            ("gateway.virtual_ip", "10.0.0.100/24"),
            ("gateway.virtual_ip", "0.0.0.0"),
            ("gateway.virtual_ip_name", "vision.example.com"),
            ("gateway.trusted_proxies", "10.0.0.0/33"),
            ("gateway.keys", "none"),
            ("gateway.model_control", "admin"),
            ("gateway.connections_max", "0"),
            ("gateway.keep_alive", "100ms"),
            ("gateway.bytes_per_second", "5B"),
            ("gateway.bytes_per_second", "3GiB"),
            ("gateway.model_rate_per_second", "-1"),
            ("gateway.rate_per_second", "0.0009"),
            ("gateway.rate_per_second", "NaN"),
            ("records.models", "a model"),
            ("records.bytes_max", "1MiB"),
            ("records.days_max", "0"),
            ("records.ok_image_share", "5"),
            ("quality.silent_after", "25h"),
            ("quality.accepted_nok", "weld=0.15"),
            ("certs.member_lifetime", "9s"),
            ("certs.member_lifetime", "8761h"),
            ("certs.client_lifetime", "0s"),
            ("certs.renew_expired_within", "87601h"),
            ("certs.passphrase_file", ""),
            ("log.format", "xml"),
            ("log.level", "verbose"),
            ("log.level", "lineside_mesh=loud"),
        ] {
            assert!(!accepts(path, &Raw::Text(value.to_owned())), "{path} = {value:?}");
        }
    }

    #[test]
    fn every_key_has_a_description_in_short_lines() {
        for key in KEYS {
            assert!(!key.allowed.is_empty() && !key.about.is_empty(), "{}", key.path());
            assert!(key.about.lines().all(|line| line.len() <= 102), "{}", key.path());
        }
    }
}
