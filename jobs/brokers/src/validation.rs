//! Checks a source's settings against its protocol.

use crate::config::{BrokerConfig, InvalidBroker, Kind, SaslMechanism};

impl BrokerConfig {
    /// Checks that the URL and the other settings are valid for the source's kind.
    ///
    /// # Errors
    /// A message for the user that says what is wrong.
    pub fn check(&self) -> Result<(), InvalidBroker> {
        self.check_applicable()?;
        if self.sparkplug_host.is_some() && self.sparkplug.is_none() {
            return Err(InvalidBroker::Setting("sparkplug_host needs a group in sparkplug".to_owned()));
        }
        #[cfg(feature = "mqtt")]
        for (key, name) in [("sparkplug", &self.sparkplug), ("sparkplug_host", &self.sparkplug_host)] {
            if name
                .as_deref()
                .is_some_and(|name| name.is_empty() || !name.chars().all(crate::mqtt::sparkplug::fits_topic))
            {
                return Err(InvalidBroker::Setting(format!(
                    "{key} must be a name without '/', '+', '#' and control characters"
                )));
            }
        }
        match self.kind {
            Kind::Folder if self.directory().is_absolute() => Ok(()),
            Kind::Folder => {
                Err(InvalidBroker::Setting("url must be an absolute path, such as /srv/images".to_owned()))
            }
            #[cfg(feature = "mqtt")]
            Kind::Mqtt | Kind::Mqtt3 => crate::server::Server::of(&self.url, crate::mqtt::SCHEMES).map(drop),
            #[cfg(feature = "rabbitmq")]
            Kind::RabbitMq => crate::server::Server::of(&self.url, crate::rabbitmq::SCHEMES).map(drop),
            #[cfg(feature = "kafka")]
            Kind::Kafka => crate::kafka::check(self),
            #[cfg(feature = "redis")]
            Kind::Redis => {
                crate::redis::database(&crate::server::Server::of(&self.url, crate::redis::SCHEMES)?)
                    .map(drop)
            }
            #[allow(unreachable_patterns, reason = "with all features every kind has its arm")]
            kind => Err(InvalidBroker::Setting(kind.missing_feature())),
        }
    }

    /// Rejects settings that would have no effect.
    fn check_applicable(&self) -> Result<(), InvalidBroker> {
        let is = |kinds: &[Kind]| kinds.contains(&self.kind);
        let has_tls =
            ["mqtts://", "amqps://", "rediss://", "kafkas://"].iter().any(|tls| self.url.starts_with(tls));
        let wrong = if self.sparkplug.is_some() && !is(&[Kind::Mqtt, Kind::Mqtt3]) {
            "sparkplug is for MQTT"
        } else if self.recursive && !is(&[Kind::Folder]) {
            "recursive is for folders"
        } else if self.group.is_some() && !is(&[Kind::Kafka, Kind::Redis]) {
            "group is for Kafka and Redis"
        } else if self.sasl_mechanism != SaslMechanism::Auto && !is(&[Kind::Kafka]) {
            "sasl_mechanism is for Kafka"
        } else if self.cert_file.is_some() != self.key_file.is_some() {
            "a client certificate needs both cert_file and key_file, which may name the same file"
        } else if self.cert_file.is_some() && !has_tls {
            "cert_file needs a url with TLS: mqtts://, amqps://, rediss:// or kafkas://"
        } else {
            return Ok(());
        };
        Err(InvalidBroker::Setting(wrong.to_owned()))
    }
}
