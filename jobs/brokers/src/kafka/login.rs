//! Connects and authenticates to a Kafka cluster.

use krafka::{
    Kafka as Cluster, KrafkaError,
    auth::{AuthConfig, TlsConfig},
};
use lineside_certs::system_roots;

use super::link_error;
use crate::{
    BrokerConfig, InvalidBroker, SaslMechanism,
    server::{Server, password, reject_password},
    session::{CONNECT_TIMEOUT, LinkError},
};

/// The plaintext and TLS schemes, with their default ports.
const SCHEMES: [(&str, u16); 2] = [("kafka", 9092), ("kafkas", 9093)];

/// Parses the comma-separated bootstrap servers of a URL. Any one that responds reveals the rest of the cluster.
pub(crate) fn servers(url: &str) -> Result<Vec<Server>, InvalidBroker> {
    let (scheme, hosts) = url.split_once("://").unwrap_or_default();
    reject_password(hosts)?;
    hosts.split(',').map(|host| Server::of(&format!("{scheme}://{host}"), SCHEMES)).collect()
}

/// Connects to the first server that responds, and authenticates.
pub(super) async fn connect(config: &BrokerConfig) -> Result<Cluster, LinkError> {
    let servers = servers(&config.url).map_err(|error| LinkError(error.to_string()))?;
    let address = |server: &Server| match &*server.host {
        host if host.contains(':') => format!("[{host}]:{}", server.port),
        host => format!("{host}:{}", server.port),
    };
    let addresses = servers.iter().map(address).collect::<Vec<_>>().join(",");
    let mut last_error = LinkError("the url names no server".to_owned());
    for auth in auth_configs(config, &servers[0])? {
        let builder = Cluster::builder(&*addresses).client_id(format!("lineside {}", config.name));
        match builder.security(auth).connect_timeout(CONNECT_TIMEOUT).connect().await {
            Ok(cluster) => return Ok(cluster),
            Err(error) if is_unsupported_mechanism(&error) => last_error = link_error(error),
            Err(error) => return Err(link_error(error)),
        }
    }
    Err(last_error)
}

/// Returns the SASL mechanisms to try, strongest first. Without TLS, PLAIN is used only if it is configured.
fn auth_configs(config: &BrokerConfig, server: &Server) -> Result<Vec<AuthConfig>, LinkError> {
    let mut auth_configs = match &server.user {
        Some(user) => {
            let password =
                password(config.password_file.as_deref()).map_err(|error| LinkError(error.to_string()))?;
            let auth = |auth: fn(String, String) -> AuthConfig| auth(user.clone(), password.clone());
            let sha512 = auth(AuthConfig::sasl_scram_sha512);
            let (sha256, plain) = (auth(AuthConfig::sasl_scram_sha256), auth(AuthConfig::sasl_plain));
            match config.sasl_mechanism {
                SaslMechanism::Auto if server.is_secure => vec![sha512, sha256, plain],
                SaslMechanism::Auto => vec![sha512, sha256],
                SaslMechanism::ScramSha512 => vec![sha512],
                SaslMechanism::ScramSha256 => vec![sha256],
                SaslMechanism::Plain => vec![plain],
            }
        }
        None => vec![AuthConfig::plaintext()],
    };
    if server.is_secure {
        let roots = config.ca_file.clone().or_else(system_roots).ok_or_else(|| {
            link_error("this machine has no trusted CAs: install ca-certificates, or set ca_file")
        })?;
        let mut tls = TlsConfig::new().with_ca_cert(roots.to_string_lossy());
        if let (Some(certificate), Some(key)) = (&config.cert_file, &config.key_file) {
            tls = tls.with_client_cert(certificate.to_string_lossy(), key.to_string_lossy());
        }
        auth_configs = auth_configs.into_iter().map(|auth| auth.with_tls(tls.clone())).collect();
    }
    Ok(auth_configs)
}

/// Whether the server does not support the SASL mechanism. The client reports that only in its error text.
fn is_unsupported_mechanism(error: &KrafkaError) -> bool {
    error.to_string().contains("UnsupportedSaslMechanism")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_may_name_several_servers() {
        let named = servers("kafkas://press@a.lan,b.lan:9095").unwrap();
        let addresses: Vec<_> = named.iter().map(|server| (&*server.host, server.port)).collect();
        assert_eq!(addresses, [("a.lan", 9093), ("b.lan", 9095)]);
        assert!(named[0].is_secure && named[0].user.as_deref() == Some("press"));
        for wrong in
            ["a.lan:9092", "kafka://", "kafka://a.lan,", "kafka://press:secret@a.lan", "http://a.lan"]
        {
            let why = servers(wrong).unwrap_err();
            assert!(!why.to_string().contains("secret"), "{why}");
        }
    }

    #[test]
    fn plain_is_not_tried_without_tls() {
        let config = BrokerConfig::default();
        let mechanisms = |url: &str| {
            let auth_configs = auth_configs(&config, &servers(url).unwrap()[0]).unwrap();
            auth_configs.iter().map(|auth| auth.plain_credentials().is_some()).collect::<Vec<_>>()
        };
        assert_eq!(mechanisms("kafka://press@a.lan"), [false, false]);
        assert_eq!(mechanisms("kafka://a.lan"), [false]);
    }
}
