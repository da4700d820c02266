//! The settings of `[[brokers]]`.

use std::time::Duration;

use lineside_brokers::{BrokerConfig, Kind};
use lineside_wire::ModelName;

use super::{
    keys::is_name,
    setting::{OrNone, Raw, Setting},
    tables::{Problem, Table, TableKey, table_keys},
};

/// The longest queue name in AMQP.
const QUEUE_BYTES_MAX: usize = 255;

/// The longest consumer group name in Kafka's tools.
const GROUP_BYTES_MAX: usize = 255;

/// Redis accepts longer stream names, but they would be unreadable.
const STREAM_BYTES_MAX: usize = 1024;

/// The range of `settle`. Below it, a file that is copied over the network would be read incomplete; above it, results
/// would appear to be missing.
const SETTLE_RANGE: std::ops::RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(600);

impl Table for BrokerConfig {
    const SECTION: &'static str = "brokers";
    const ABOUT: &'static str = "One section for each watched folder or broker. By default there is none.";
    // Each broker has its own connection, and is polled separately.
    const COUNT_MAX: usize = 64;
    const ALLOWED: &'static str = "a table for each, at most 64, that begins with [[brokers]]";
    const REQUIRED: &'static [&'static str] = &["name", "kind", "url", "model"];
    const KEYS: &'static [TableKey<Self>] = table_keys! {
        name: "a name of 1 to 48 letters, digits, '-', '_' or '.'", if |name| is_name(name);
        "Name in lists, logs and metrics. Keep it stable, because pending responses refer to it."
        kind: "\"folder\", \"mqtt\", \"mqtt-3.1.1\", \"rabbitmq\", \"redis\" or \"kafka\"";
        "The type of source. \"mqtt\" is version 5."
        url: "an absolute path, or a URL without a password, for example \"mqtts://line-4@broker.lan\"";
        "A folder, or an `mqtt://`, `amqp://`, `redis://` or `kafka://` URL. Add `s` to the scheme for TLS.
        The URL's path is the RabbitMQ virtual host or the Redis database number. Separate Kafka servers
        with commas."
        model: "the name of a model", if |model| model.parse::<ModelName>().is_ok();
        "The model to run. Requests wait until a node serves it."
        password_file: "the path of a file, or \"none\"" as OrNone;
        "File with the password of the URL's user, read on each connection."
        ca_file: "the path of a file, or \"auto\"";
        "CA file (PEM) for TLS. \"auto\" uses the system's CAs."
        cert_file: "the path of a file, or \"none\"" as OrNone;
        "Client certificate chain (PEM) for TLS, read on each connection."
        key_file: "the path of a file, or \"none\"" as OrNone;
        "Unencrypted private key (PEM) of `cert_file`."
        topic: "a topic without wildcards, or \"auto\"", if |topic: &Option<String>| topic.as_deref().is_none_or(is_topic);
        "MQTT and Kafka topic. \"auto\" is `lineside/models/MODEL` for MQTT and `lineside.MODEL` for Kafka."
        shared: "true or false";
        "MQTT: use a shared subscription. If false, every member processes every message."
        sparkplug: "a name without '/', '+' and '#', or \"none\"" as OrNone,
            if |group: &Option<String>| group.as_deref().is_none_or(is_sparkplug_id);
        "MQTT: the Sparkplug B group."
        sparkplug_host: "a name without '/', '+' and '#', or \"none\"" as OrNone,
            if |host: &Option<String>| host.as_deref().is_none_or(is_sparkplug_id);
        "MQTT: the Sparkplug host application to wait for."
        queue: "the name of a queue, or \"auto\"",
            if |queue: &Option<String>| queue.as_ref().is_none_or(|queue| queue.len() <= QUEUE_BYTES_MAX);
        "RabbitMQ request queue. \"auto\" is `lineside.MODEL`."
        stream: "the name of a stream, or \"auto\"",
            if |stream: &Option<String>| stream.as_ref().is_none_or(|stream| stream.len() <= STREAM_BYTES_MAX);
        "Redis request stream. \"auto\" is `lineside.MODEL`."
        group: "the name of a group, or \"auto\"",
            if |group: &Option<String>| group.as_ref().is_none_or(|group| group.len() <= GROUP_BYTES_MAX);
        "Kafka and Redis consumer group. \"auto\" is `lineside.MODEL`."
        sasl_mechanism: "\"auto\", \"scram-sha-512\", \"scram-sha-256\" or \"plain\"";
        "Kafka: how the URL's user authenticates. \"auto\" tries them in this order, and PLAIN over TLS only."
        answers_max: "a whole number from 1", if |count| *count > 0;
        "Redis: responses kept per stream, read or not."
        finished: "\"keep\" or \"move\"";
        "Folder: \"keep\" processed files, or \"move\" them to `done` and `failed`."
        settle: "a duration from 1s to 10m, for example \"2s\"", if |time| SETTLE_RANGE.contains(time);
        "Folder: how long a file must be unchanged before it is read."
        recursive: "true or false";
        "Folder: also take the files in subfolders."
    };

    fn blank() -> Self {
        Self::default()
    }

    fn id(&self) -> String {
        self.name.clone()
    }

    fn problem(&self, others: &[Self]) -> Option<Problem> {
        if let Err(why) = self.check() {
            return Some((why.to_string(), "correct it in this table"));
        }
        if others.iter().any(|other| other.name == self.name) {
            return Some((format!("two have the name {}", self.name), "give each a name of its own"));
        }
        let has_same_folder = |other: &Self| other.kind == Kind::Folder && other.url == self.url;
        (self.kind == Kind::Folder && others.iter().any(has_same_folder)).then(|| {
            let why =
                format!("two have the folder {}: each file would go to one of them by chance", self.url);
            (why, "give each model a folder of its own")
        })
    }
}

fn is_topic(topic: &str) -> bool {
    let is_plain =
        !topic.contains(['+', '#', '\0']) && !topic.starts_with(['$', '/']) && !topic.ends_with('/');
    is_plain && topic.len() <= 1024
}

/// Whether `name` is valid as a segment of a Sparkplug topic.
fn is_sparkplug_id(name: &str) -> bool {
    !name.contains(['/', '+', '#', '\0']) && name.len() <= 256
}

impl Setting for Kind {
    fn read(raw: &Raw) -> Option<Self> {
        let Raw::Text(text) = raw else { return None };
        Self::ALL.into_iter().find(|kind| kind.as_str() == text)
    }

    fn write(&self) -> toml::Value {
        toml::Value::String(self.as_str().to_owned())
    }
}
