//! The way into a cluster of Kafka.

use krafka::{
    Kafka as Cluster, KrafkaError,
    auth::{AuthConfig, TlsConfig},
};
use lineside_certs::system_roots;

use super::lost;
use crate::{
    BrokerConfig, SaslMechanism,
    server::{Server, no_password_in, password},
    session::{CONNECT_WITHIN, Lost},
};

/// Plain and with TLS, with their usual ports.
const SCHEMES: [(&str, u16); 2] = [("kafka", 9092), ("kafkas", 9093)];

/// The servers that a URL names, separated by commas: one that answers tells of all others.
pub(crate) fn servers(url: &str) -> Result<Vec<Server>, String> {
    let (scheme, hosts) = url.split_once("://").unwrap_or_default();
    no_password_in(hosts)?;
    hosts.split(',').map(|host| Server::of(&format!("{scheme}://{host}"), SCHEMES)).collect()
}

/// Connects to the first server that answers, and logs in.
pub(super) async fn connect(config: &BrokerConfig) -> Result<Cluster, Lost> {
    let servers = servers(&config.url).map_err(Lost)?;
    let address = |server: &Server| match &*server.host {
        host if host.contains(':') => format!("[{host}]:{}", server.port),
        host => format!("{host}:{}", server.port),
    };
    let addresses = servers.iter().map(address).collect::<Vec<_>>().join(",");
    let mut refused = Lost("the url names no server".to_owned());
    for way in ways(config, &servers[0])? {
        let builder = Cluster::builder(&*addresses).client_id(format!("lineside {}", config.name));
        match builder.security(way).connect_timeout(CONNECT_WITHIN).connect().await {
            Ok(cluster) => return Ok(cluster),
            Err(error) if is_other_way(&error) => refused = lost(error),
            Err(error) => return Err(lost(error)),
        }
    }
    Err(refused)
}

/// How a user can show a password, the safest first. Without TLS it is sent itself only where the settings say so.
fn ways(config: &BrokerConfig, server: &Server) -> Result<Vec<AuthConfig>, Lost> {
    let mut ways = match &server.user {
        Some(user) => {
            let password = password(config.password_file.as_deref()).map_err(Lost)?;
            let way = |way: fn(String, String) -> AuthConfig| way(user.clone(), password.clone());
            let sha512 = way(AuthConfig::sasl_scram_sha512);
            let (sha256, plain) = (way(AuthConfig::sasl_scram_sha256), way(AuthConfig::sasl_plain));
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
            lost("this machine has no trusted CAs: install ca-certificates, or set ca_file")
        })?;
        let mut tls = TlsConfig::new().with_ca_cert(roots.to_string_lossy());
        if let (Some(certificate), Some(key)) = (&config.cert_file, &config.key_file) {
            tls = tls.with_client_cert(certificate.to_string_lossy(), key.to_string_lossy());
        }
        ways = ways.into_iter().map(|way| way.with_tls(tls.clone())).collect();
    }
    Ok(ways)
}

/// Whether the server knows this user's way not at all. Its client tells that in words only.
fn is_other_way(error: &KrafkaError) -> bool {
    error.to_string().contains("UnsupportedSaslMechanism")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_may_name_several_servers() {
        let named = servers("kafkas://press@a.lan,b.lan:9095").unwrap();
        let places: Vec<_> = named.iter().map(|server| (&*server.host, server.port)).collect();
        assert_eq!(places, [("a.lan", 9093), ("b.lan", 9095)]);
        assert!(named[0].is_secure && named[0].user.as_deref() == Some("press"));
        for wrong in
            ["a.lan:9092", "kafka://", "kafka://a.lan,", "kafka://press:secret@a.lan", "http://a.lan"]
        {
            let why = servers(wrong).unwrap_err();
            assert!(!why.contains("secret"), "{why}");
        }
    }

    #[test]
    fn a_password_goes_over_no_open_connection() {
        let config = BrokerConfig::default();
        let mechanisms = |url: &str| {
            let ways = ways(&config, &servers(url).unwrap()[0]).unwrap();
            ways.iter().map(|way| way.plain_credentials().is_some()).collect::<Vec<_>>()
        };
        assert_eq!(mechanisms("kafka://press@a.lan"), [false, false]);
        assert_eq!(mechanisms("kafka://a.lan"), [false]);
    }
}
