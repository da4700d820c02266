//! The settings of one request source.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

/// Why a broker's settings are unusable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidBroker {
    /// Its `url` is invalid.
    #[error("{0}")]
    Url(String),
    /// Another key is missing or invalid, or does not apply to its kind.
    #[error("{0}")]
    Setting(String),
    /// A file that it names is unusable.
    #[error("{0}")]
    File(String),
}

/// One `[[brokers]]` table of the settings file.
#[derive(Clone, Debug, PartialEq)]
pub struct BrokerConfig {
    /// Identifies the source in lists, logs and metrics, and in its pending responses.
    pub name: String,
    /// The protocol.
    pub kind: Kind,
    /// The broker's URL, or the directory of a folder.
    pub url: String,
    /// The model that its requests are for.
    pub model: String,
    /// The file with the password of the user in the URL.
    pub password_file: Option<PathBuf>,
    /// The file with the CAs that a TLS connection trusts; `None` means the system's.
    pub ca_file: Option<PathBuf>,
    /// The file with the certificate chain that this member presents to the broker (PEM).
    pub cert_file: Option<PathBuf>,
    /// The file with that certificate's private key (PEM).
    pub key_file: Option<PathBuf>,
    /// The topic prefix for MQTT, or the topic for Kafka; `None` means `lineside/models/MODEL` or `lineside.MODEL`.
    pub topic: Option<String>,
    /// Whether members with the same topic share its messages, by an MQTT shared subscription.
    pub shared: bool,
    /// The Sparkplug B group in which an MQTT source's results are published.
    pub sparkplug: Option<String>,
    /// The Sparkplug primary host application to wait for.
    pub sparkplug_host: Option<String>,
    /// The RabbitMQ queue; `None` means `lineside.MODEL`.
    pub queue: Option<String>,
    /// The Redis stream; `None` means `lineside.MODEL`.
    pub stream: Option<String>,
    /// The Kafka or Redis consumer group; `None` means `lineside.MODEL`.
    pub group: Option<String>,
    /// How the Kafka user authenticates.
    pub sasl_mechanism: SaslMechanism,
    /// The maximum number of responses that a Redis stream retains.
    pub answers_max: u32,
    /// Whether a folder's processed files stay or are moved.
    pub finished: Finished,
    /// How long a file must be unchanged to count as complete.
    pub settle: Duration,
    /// Whether files in a folder's subfolders are processed too.
    pub recursive: bool,
}

/// The type of a request source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A directory, into which people and cameras put files.
    Folder,
    /// A broker that speaks MQTT 5.
    Mqtt,
    /// A broker that speaks MQTT 3.1.1 and no newer version.
    Mqtt3,
    /// RabbitMQ, and others that speak AMQP 0.9.1.
    RabbitMq,
    /// Redis, Valkey, and others that have streams.
    Redis,
    /// Kafka, and others that speak its protocol.
    Kafka,
}

impl Kind {
    /// Every kind.
    pub const ALL: [Self; 6] =
        [Self::Folder, Self::Mqtt, Self::Mqtt3, Self::RabbitMq, Self::Redis, Self::Kafka];

    /// Returns the kind's name in the settings.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Folder => "folder",
            Self::Mqtt => "mqtt",
            Self::Mqtt3 => "mqtt-3.1.1",
            Self::RabbitMq => "rabbitmq",
            Self::Redis => "redis",
            Self::Kafka => "kafka",
        }
    }

    /// Returns the error message for a build that lacks this kind's feature.
    pub(crate) fn missing_feature(self) -> String {
        let feature = if self == Self::Mqtt3 { Self::Mqtt } else { self }.as_str();
        format!("this lineside was built without {feature}: build it with `--features {feature}`")
    }
}

/// What happens to a processed file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finished {
    /// The file stays, and its result is written beside it.
    Keep,
    /// The file and its result go into the subfolder `done` or `failed`.
    Move,
}

/// How a Kafka user authenticates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaslMechanism {
    /// The strongest mechanism that the server offers; PLAIN over TLS only.
    Auto,
    /// SCRAM-SHA-512.
    ScramSha512,
    /// SCRAM-SHA-256.
    ScramSha256,
    /// PLAIN, which sends the password itself.
    Plain,
}

impl Default for BrokerConfig {
    fn default() -> Self {
        Self {
            name: String::new(),
            kind: Kind::Folder,
            url: String::new(),
            model: String::new(),
            password_file: None,
            ca_file: None,
            cert_file: None,
            key_file: None,
            topic: None,
            shared: true,
            sparkplug: None,
            sparkplug_host: None,
            queue: None,
            stream: None,
            group: None,
            sasl_mechanism: SaslMechanism::Auto,
            answers_max: 10_000,
            finished: Finished::Keep,
            settle: Duration::from_secs(2),
            recursive: false,
        }
    }
}

impl BrokerConfig {
    /// Returns the consumer group. By default each model has its own, so that several can consume the same requests.
    pub(crate) fn consumer_group(&self) -> String {
        self.group.clone().unwrap_or_else(|| format!("lineside.{}", self.model))
    }

    /// The directory of a folder.
    pub(crate) fn directory(&self) -> &Path {
        Path::new(&self.url)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_without_effect_is_rejected_by_name() {
        let config_of =
            |kind, url: &str| BrokerConfig { kind, url: url.to_owned(), ..BrokerConfig::default() };
        let (redis, file) = (config_of(Kind::Redis, "redis://a.lan"), Some(PathBuf::from("/a.pem")));
        let with_certificate =
            |config| BrokerConfig { cert_file: file.clone(), key_file: file.clone(), ..config };
        assert_eq!(with_certificate(config_of(Kind::Redis, "rediss://a.lan")).check(), Ok(()));
        let plain = |config| BrokerConfig { sasl_mechanism: SaslMechanism::Plain, ..config };
        for (config, part) in [
            (with_certificate(redis.clone()), "with TLS"),
            (BrokerConfig { key_file: file.clone(), ..redis.clone() }, "both cert_file and key_file"),
            (BrokerConfig { recursive: true, ..redis.clone() }, "recursive"),
            (BrokerConfig { group: Some("a".to_owned()), ..config_of(Kind::Mqtt, "mqtt://a.lan") }, "group"),
            (plain(redis), "sasl_mechanism is for Kafka"),
            (plain(config_of(Kind::Kafka, "kafka://a.lan")), "needs a user"),
        ] {
            let why = config.check().unwrap_err();
            assert!(why.to_string().contains(part), "{why}");
        }
    }

    #[test]
    fn sparkplug_needs_mqtt_and_a_valid_group() {
        let config = |kind, sparkplug: Option<&str>| BrokerConfig {
            kind,
            url: "mqtt://broker.lan".to_owned(),
            sparkplug: sparkplug.map(str::to_owned),
            sparkplug_host: Some("scada".to_owned()),
            ..BrokerConfig::default()
        };
        assert_eq!(config(Kind::Mqtt3, Some("leipzig")).check(), Ok(()));
        assert!(config(Kind::Mqtt, None).check().unwrap_err().to_string().contains("needs a group"));
        assert!(config(Kind::Kafka, Some("leipzig")).check().unwrap_err().to_string().contains("for MQTT"));
        for name in ["", "saxony/leipzig", "leip+zig", "#", "leip\tzig"] {
            let why = config(Kind::Mqtt, Some(name)).check().unwrap_err();
            assert!(why.to_string().contains("sparkplug must be a name"), "{why}");
        }
    }
}
