//! What is set of one way in, with the reasons.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

/// One `[[brokers]]` of the settings file.
#[derive(Clone, Debug, PartialEq)]
pub struct BrokerConfig {
    /// Names it in lists, logs and metrics, and the answers that wait for it.
    pub name: String,
    /// What it is.
    pub kind: Kind,
    /// Where it is: a directory, for a folder.
    pub url: String,
    /// The model that its requests are for.
    pub model: String,
    /// The file with the password of the user in the URL.
    pub password_file: Option<PathBuf>,
    /// The file with the authorities that a connection with TLS trusts; `None` is that of the system.
    pub ca_file: Option<PathBuf>,
    /// The file with the certificate chain that this member presents to the broker (PEM).
    pub cert_file: Option<PathBuf>,
    /// The file with that certificate's private key (PEM).
    pub key_file: Option<PathBuf>,
    /// What the topics of MQTT begin with, and the one of Kafka; `None` is `lineside/models/MODEL` and `lineside.MODEL`.
    pub topic: Option<String>,
    /// Whether the members that have the same topic divide its messages among themselves.
    pub shared: bool,
    /// The group of Sparkplug B in which the results of MQTT are shown.
    pub sparkplug: Option<String>,
    /// The host application of Sparkplug that is waited for.
    pub sparkplug_host: Option<String>,
    /// The queue of RabbitMQ; `None` is `lineside.MODEL`.
    pub queue: Option<String>,
    /// The stream of Redis; `None` is `lineside.MODEL`.
    pub stream: Option<String>,
    /// The consumer group of Kafka and Redis; `None` is `lineside.MODEL`.
    pub group: Option<String>,
    /// How the user of Kafka authenticates.
    pub sasl_mechanism: SaslMechanism,
    /// How many answers a stream of Redis keeps at most.
    pub answers_max: u32,
    /// What becomes of the files of a folder that are done.
    pub finished: Finished,
    /// How long a file must stand still to be complete.
    pub settle: Duration,
    /// Whether the files in a folder's subfolders are taken, too.
    pub recursive: bool,
}

/// What brings requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A directory, into which people and cameras put files.
    Folder,
    /// A broker that speaks MQTT 5.
    Mqtt,
    /// One that speaks 3.1.1 and no newer version.
    Mqtt3,
    /// RabbitMQ, and others that speak AMQP 0.9.1.
    RabbitMq,
    /// Redis, Valkey, and others that have streams.
    Redis,
    /// Kafka, and others that speak its protocol.
    Kafka,
}

impl Kind {
    /// All there are.
    pub const ALL: [Self; 6] =
        [Self::Folder, Self::Mqtt, Self::Mqtt3, Self::RabbitMq, Self::Redis, Self::Kafka];

    /// The word in the settings.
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

    /// Says that this build cannot connect to brokers of this kind.
    pub(crate) fn missing_feature(self) -> String {
        let feature = if self == Self::Mqtt3 { Self::Mqtt } else { self }.as_str();
        format!("this lineside was built without {feature}: build it with `--features {feature}`")
    }
}

/// What becomes of a file that is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finished {
    /// It stays, and the result comes beside it.
    Keep,
    /// It goes into `done` or `failed` below the folder, and the result with it.
    Move,
}

/// How a user of Kafka authenticates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaslMechanism {
    /// The safest that the server offers; PLAIN over TLS only.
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
    /// The consumer group. By default each model has its own: several can have the same requests.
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
        let of = |kind, url: &str| BrokerConfig { kind, url: url.to_owned(), ..BrokerConfig::default() };
        let (redis, file) = (of(Kind::Redis, "redis://a.lan"), Some(PathBuf::from("/a.pem")));
        let with_certificate =
            |config| BrokerConfig { cert_file: file.clone(), key_file: file.clone(), ..config };
        assert_eq!(with_certificate(of(Kind::Redis, "rediss://a.lan")).check(), Ok(()));
        let plain = |config| BrokerConfig { sasl_mechanism: SaslMechanism::Plain, ..config };
        for (config, part) in [
            (with_certificate(redis.clone()), "with TLS"),
            (BrokerConfig { key_file: file.clone(), ..redis.clone() }, "both cert_file and key_file"),
            (BrokerConfig { recursive: true, ..redis.clone() }, "recursive"),
            (BrokerConfig { group: Some("a".to_owned()), ..of(Kind::Mqtt, "mqtt://a.lan") }, "group"),
            (plain(redis), "sasl_mechanism is for Kafka"),
            (plain(of(Kind::Kafka, "kafka://a.lan")), "needs a user"),
        ] {
            let why = config.check().unwrap_err();
            assert!(why.contains(part), "{why}");
        }
    }

    #[test]
    fn sparkplug_is_shown_by_mqtt_and_in_a_group() {
        let config = |kind, sparkplug: Option<&str>| BrokerConfig {
            kind,
            url: "mqtt://broker.lan".to_owned(),
            sparkplug: sparkplug.map(str::to_owned),
            sparkplug_host: Some("scada".to_owned()),
            ..BrokerConfig::default()
        };
        assert_eq!(config(Kind::Mqtt3, Some("leipzig")).check(), Ok(()));
        assert!(config(Kind::Mqtt, None).check().unwrap_err().contains("needs a group"));
        assert!(config(Kind::Kafka, Some("leipzig")).check().unwrap_err().contains("for MQTT"));
        for name in ["", "saxony/leipzig", "leip+zig", "#", "leip\tzig"] {
            let why = config(Kind::Mqtt, Some(name)).check().unwrap_err();
            assert!(why.contains("sparkplug must be a name"), "{why}");
        }
    }
}
