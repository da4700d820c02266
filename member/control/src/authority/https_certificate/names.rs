//! The names of the HTTPS certificate.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use lineside_certs::WebName;
use lineside_gateway::GatewayConfig;
use lineside_member_config::host_name;

/// Returns the names to request: the configured or default ones, plus the virtual IP and its name.
///
/// The defaults are the host name, also under `.local`, the advertised address and loopback. Names that the CA may not
/// sign are omitted.
pub(super) fn wanted(gateway: &GatewayConfig, advertised: IpAddr) -> BTreeSet<WebName> {
    let mut names: BTreeSet<WebName> = match &gateway.tls_names {
        // Each name was parsed when the settings were validated.
        Some(names) => names.iter().filter_map(|name| name.parse().ok()).collect(),
        None => default_names(&host_name(), advertised, gateway.http.ip()),
    };
    names.extend(gateway.virtual_names().filter_map(|name| name.parse::<WebName>().ok()));
    names
}

fn default_names(host: &str, advertised: IpAddr, served: IpAddr) -> BTreeSet<WebName> {
    let short = host.split('.').next().unwrap_or_default();
    let names = [host.to_owned(), format!("{short}.local"), "localhost".to_owned()];
    let addresses = [advertised, served, IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)]
        .map(|ip| ip.to_string());
    names.iter().chain(&addresses).filter_map(|name| name.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use lineside_member_config::Config;

    use super::*;

    fn texts(names: &BTreeSet<WebName>) -> Vec<String> {
        names.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn without_settings_clients_are_expected_at_the_usual_names() {
        let any = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        let names = default_names("press-1", [192, 168, 1, 20].into(), any);
        assert_eq!(texts(&names), ["127.0.0.1", "192.168.1.20", "::1", "localhost", "press-1.local"]);
        let names = default_names("press-1.plant.lan", [10, 0, 0, 7].into(), [10, 1, 0, 7].into());
        let full =
            ["10.0.0.7", "10.1.0.7", "127.0.0.1", "::1", "localhost", "press-1.local", "press-1.plant.lan"];
        assert_eq!(texts(&names), full);
    }

    #[test]
    fn what_the_authority_does_not_speak_for_is_left_out() {
        let names = default_names("gateway.example.org", [8, 8, 8, 8].into(), Ipv4Addr::LOCALHOST.into());
        assert_eq!(texts(&names), ["127.0.0.1", "::1", "gateway.local", "localhost"]);
        assert_eq!(
            texts(&default_names("a_b", Ipv4Addr::LOCALHOST.into(), Ipv4Addr::LOCALHOST.into())).len(),
            3
        );
    }

    #[test]
    fn the_virtual_ip_and_its_name_are_added_to_the_usual_names_and_to_a_list() {
        let mut config = Config::default();
        config.gateway.virtual_ip = Some([10, 0, 0, 100].into());
        config.gateway.virtual_ip_name = Some("vision.lan".to_owned());
        let names = texts(&wanted(&config.gateway, [10, 0, 0, 7].into()));
        for name in ["10.0.0.7", "10.0.0.100", "localhost", "vision.lan"] {
            assert!(names.contains(&name.to_owned()), "{name} in {names:?}");
        }
        config.gateway.tls_names = Some(vec!["press.lan".to_owned()]);
        assert_eq!(
            texts(&wanted(&config.gateway, [10, 0, 0, 7].into())),
            ["10.0.0.100", "press.lan", "vision.lan"]
        );
    }

    #[test]
    fn what_is_set_is_wanted_and_nothing_else() {
        let mut config = Config::default();
        config.gateway.tls_names = Some(vec!["gateway.lan".to_owned(), "10.0.0.7".to_owned()]);
        assert_eq!(texts(&wanted(&config.gateway, [10, 9, 9, 9].into())), ["10.0.0.7", "gateway.lan"]);
    }
}
