//! The URL of a gateway, for links and hints.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use lineside_certs::server_names;
use lineside_disk::FileWorker;
use lineside_gateway::GatewayConfig;
use lineside_member_config::{Tls, host_name};
use lineside_mesh::{Incoming, Served};
use lineside_wire::{Fault, FaultCode, PayloadBuilder};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};
use serde::{Deserialize, Serialize};

use super::names;

/// What a client needs to know to reach a gateway. It is the result of `member.url`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayUrl {
    url: String,
    /// Whether the client must trust the cluster's CA.
    pub needs_ca: bool,
    /// The URL for the gateway's own machine, if that needs no certificate although `url` does.
    pub local: Option<String>,
}

impl GatewayUrl {
    /// Returns the URL of the gateway with these settings, which clients reach at `http`. Reads a certificate's file.
    ///
    /// It uses HTTPS wherever a key would cross the network, with a name that the certificate has.
    #[must_use]
    pub fn of(gateway: &GatewayConfig, http: SocketAddr) -> Self {
        if gateway.tls == Tls::Off || (http.ip().is_loopback() && !gateway.needs_https()) {
            return Self { url: format!("http://{http}"), needs_ca: false, local: None };
        }
        let names = if gateway.tls.is_from_cluster() {
            names::wanted(gateway, http.ip()).iter().map(ToString::to_string).collect()
        } else {
            let leaf =
                gateway.tls_certificate.as_ref().and_then(|file| CertificateDer::from_pem_file(file).ok());
            leaf.and_then(|leaf| server_names(&leaf).ok()).unwrap_or_default()
        };
        let host = choose(&names, http.ip(), &host_name());
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let has_plain_loopback = gateway.http.ip().is_unspecified() && !gateway.tls_only;
        Self {
            url: format!("https://{host}:{}", http.port()),
            needs_ca: gateway.tls.is_from_cluster(),
            local: has_plain_loopback.then(|| format!("http://localhost:{}", http.port())),
        }
    }

    /// Serves `member.url`.
    pub fn serve(call: Incoming, gateway: Arc<GatewayConfig>, http: SocketAddr, files: FileWorker) -> Served {
        Served::Later(Box::pin(async move {
            match files.run(move || Ok(Self::of(&gateway, http))).await {
                Ok(url) => call.reply.answer(&url, None, PayloadBuilder::new()),
                Err(error) => call.reply.fail(&Fault::new(FaultCode::Busy, error.to_string()), None),
            }
        }))
    }

    /// Whether requests are encrypted.
    #[must_use]
    pub fn is_https(&self) -> bool {
        self.url.starts_with("https:")
    }
}

impl fmt::Display for GatewayUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

/// Returns the best of a certificate's `names` for the machine `host` at `address`: the address, which needs no DNS, or
/// else a name that leads to the same side of loopback.
fn choose(names: &[String], address: IpAddr, host: &str) -> String {
    let is_loopback =
        |name: &str| name == "localhost" || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let rank = |name: &&String| {
        (name.parse() != Ok(address), is_loopback(name) != address.is_loopback(), name.starts_with('*'))
    };
    let short = host.split('.').next().unwrap_or_default();
    names.iter().min_by_key(rank).map_or_else(|| host.to_owned(), |name| name.replace('*', short))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_is_one_that_the_certificate_has() {
        for (names, address, expected) in [
            ("127.0.0.1 localhost press.local 10.0.0.7", "10.0.0.7", "10.0.0.7"),
            ("127.0.0.1 ::1 localhost press.local", "203.0.113.7", "press.local"),
            ("press.local localhost", "127.0.0.1", "localhost"),
            ("*.example.com vision.example.com", "10.0.0.7", "vision.example.com"),
            ("*.example.com", "10.0.0.7", "press.example.com"),
            ("", "10.0.0.7", "press.plant.lan"),
        ] {
            let names: Vec<_> = names.split_whitespace().map(str::to_owned).collect();
            assert_eq!(choose(&names, address.parse().unwrap(), "press.plant.lan"), expected);
        }
    }

    #[test]
    fn only_loopback_gets_plain_http_by_default() {
        let mut config = GatewayConfig::default();
        let url =
            |config: &GatewayConfig, http: &str| GatewayUrl::of(config, http.parse().unwrap()).to_string();
        assert_eq!(url(&config, "10.0.0.7:8080"), "https://10.0.0.7:8080");
        assert_eq!(url(&config, "[fd00::7]:8080"), "https://[fd00::7]:8080");
        assert_eq!(url(&config, "127.0.0.1:8080"), "http://127.0.0.1:8080");
        config.tls_only = true;
        assert_eq!(url(&config, "127.0.0.1:8080"), "https://127.0.0.1:8080");
        config.tls_names = Some(vec!["vision.lan".to_owned()]);
        assert_eq!(url(&config, "10.0.0.7:8080"), "https://vision.lan:8080");
        config.tls = Tls::Off;
        assert_eq!(url(&config, "10.0.0.7:8080"), "http://10.0.0.7:8080");
    }
}
