//! The startup banner on a terminal. It follows all other output, and shows only what to do next.

use std::{
    fmt::Write as _,
    io::IsTerminal as _,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use lineside_certs::TOKEN_LIFETIME;
use lineside_gateway::{KeysMode, LOGIN_LIFETIME};
use lineside_node::{Node, RejectedEntry};
use lineside_wire::{ModelInfo, ModelState, Role, display::printable, versions::explain};
use tokio::time::{Instant, sleep};

use crate::{
    config::Config,
    log,
    member::{GatewayUrl, IdentityOrigin, Started, join_line},
    output,
};

/// How long the banner waits for the models to load, before it is shown without them.
const MODELS_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval between polls of whether the models have loaded.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The maximum number of unserved models that the banner names.
const NAMED_MAX: usize = 8;

/// The banner's text, except for the models, which are still loading.
pub(super) struct StartupBanner {
    head: String,
    tail: String,
    /// The join command for another machine, which goes to stdout.
    line: Option<String>,
    /// Whether this machine has just joined, and is fetching the cluster's models.
    is_fetching: bool,
}

impl StartupBanner {
    /// Builds the banner. If stderr is no terminal, there is none, and the join command is written at once.
    pub(super) fn of(started: &Started, config: &Config) -> Self {
        let Started { state: own, addresses: file, .. } = started;
        let login = started.login.as_ref().map(ToString::to_string);
        let line = started.token.as_ref().map(|token| {
            let mut addresses: Vec<String> = file.reachable.iter().map(ToString::to_string).collect();
            if addresses.is_empty() {
                // Without a network, a second member on this machine can still use this address.
                addresses.push(own.address.to_string());
            }
            format!("{}\n", join_line(Role::Node, &token.clone().at(addresses)))
        });
        let cluster = started.cluster.short();
        let mut head = format!("\n  Lineside {} · {} · cluster {cluster} is up\n\n", own.software, own.name);
        if let Some(line) = output::UNOPTIMISED {
            let _ = writeln!(head, "  note      {line}");
        }
        // Show the advertised address, or the local one if other machines cannot reach this one.
        if let Some(http) = own.http.or(file.http) {
            head.push_str(&gateway_lines(http, file.grpc, login.as_deref(), config));
        }
        let tail = tail(started.origin, own.authority, line.is_some(), config);
        let is_fetching = started.origin == IdentityOrigin::Joined && config.node.share != Some(false);
        let mut banner = Self { head, tail, line, is_fetching };
        if !is_terminal() {
            banner.write_join_line();
        }
        banner
    }

    /// Shows the banner once the models have loaded. `models` is the node and the path of its model repository.
    pub(super) async fn show(mut self, models: Option<(Node, String)>) {
        if is_terminal() {
            let until = Instant::now() + MODELS_TIMEOUT;
            while models.as_ref().is_some_and(|(node, _)| !node.ready()) && Instant::now() < until {
                sleep(POLL_INTERVAL).await;
            }
            let models = models.map(|(node, directory)| {
                self::models(&node.models(), &node.refused(), node.ready(), self.is_fetching, &directory)
            });
            output::note(format_args!("{}{}{}", self.head, models.unwrap_or_default(), self.tail));
            self.write_join_line();
            log::resume();
        }
    }

    fn write_join_line(&mut self) {
        if let Some(line) = self.line.take() {
            // Stdout may be closed. `lineside token create` prints another join command.
            let _closed = output::data(line);
        }
    }
}

fn is_terminal() -> bool {
    std::io::stderr().is_terminal()
}

/// Returns the lines with the gateway's address for other computers, and a first request.
fn gateway_lines(http: SocketAddr, grpc: Option<SocketAddr>, login: Option<&str>, config: &Config) -> String {
    let mut lines = String::new();
    let gateway = &config.gateway;
    let (url, flag) = (GatewayUrl::of(gateway, http), config.data_dir_flag());
    let _ = writeln!(lines, "  web UI    {url}/   machines, models and requests");
    let ip = if gateway.http.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { gateway.http.ip() };
    let here = GatewayUrl::of(gateway, SocketAddr::new(ip, http.port()));
    if let Some(login) = login {
        let minutes = LOGIN_LIFETIME.as_secs() / 60;
        let _ = writeln!(lines, "            to log in, from this machine and within {minutes} minutes:");
        let _ = writeln!(lines, "            {here}/#login={login}");
        let _ = writeln!(lines, "            from another one, open the link of: lineside login{flag}");
    }
    let needs_key_here = match gateway.keys {
        KeysMode::Optional => false,
        KeysMode::Remote => !ip.is_loopback(),
        KeysMode::Required => true,
    };
    if !needs_key_here {
        let ca = if here.needs_ca { format!(" --cacert <(lineside certs ca{flag})") } else { String::new() };
        let _ = writeln!(lines, "  try       curl{ca} {here}/v2/models");
    }
    let _ = writeln!(
        lines,
        "  clients   lineside keys create --name NAME{flag} prints a key, and a first call for another machine"
    );
    if url.needs_ca {
        let _ = writeln!(
            lines,
            "  HTTPS     clients and browsers need the CA's certificate: lineside certs ca{flag}"
        );
    }
    if let Some(grpc) = grpc {
        let _ = writeln!(lines, "  gRPC      on the same port, and on {grpc}");
    }
    lines
}

/// Returns the lines on models: how many are ready, which are not and why, and where to add one.
fn models(
    models: &[ModelInfo],
    rejected: &[RejectedEntry],
    is_ready: bool,
    is_fetching: bool,
    directory: &str,
) -> String {
    let (ready, rest): (Vec<_>, Vec<_>) = models.iter().partition(|model| model.state == ModelState::Ready);
    let count = match (ready.len(), is_ready) {
        (0, true) if rest.is_empty() => "none yet: copy one".to_owned(),
        (ready, true) => format!("{ready} ready; copy more"),
        (ready, false) => format!("{ready} ready, others are still being loaded; copy more"),
    };
    let mut text = if is_fetching {
        "  models    fetching them from the cluster; `lineside models copies` shows the progress\n".to_owned()
    } else {
        format!("  models    {count} to {directory}/NAME/1/model.onnx\n")
    };
    let missing = rest.iter().filter(|model| model.state == ModelState::Unavailable);
    let missing = missing.map(|model| {
        (format!("{} {}", model.name, model.version), model.reason.as_deref().map_or("", explain).to_owned())
    });
    // Rejected entries of the repository are listed too, so that no file is ignored silently.
    let others =
        rejected.iter().map(|RejectedEntry { path, reason }| (path.display().to_string(), reason.clone()));
    let missing: Vec<_> = missing.chain(others).collect();
    for (what, why) in missing.iter().take(NAMED_MAX) {
        let line = printable(&format!("            {what} is not served: {why}"));
        let _ = writeln!(text, "{line}");
    }
    if missing.len() > NAMED_MAX {
        let _ = writeln!(text, "            and {} more: lineside models", missing.len() - NAMED_MAX);
    }
    text
}

/// Returns the last lines: how to check the status, and how to add members.
fn tail(origin: IdentityOrigin, has_authority: bool, has_join_line: bool, config: &Config) -> String {
    let flag = config.data_dir_flag();
    let mut text = format!("  status    lineside status{flag}\n");
    if origin == IdentityOrigin::Created {
        let _ =
            writeln!(text, "  back up   lineside backup DIR{flag} (this machine has the new cluster's CA)");
    }
    if has_join_line {
        let minutes = TOKEN_LIFETIME.as_secs() / 60;
        let _ = writeln!(
            text,
            "\n  To add a machine, run the command below on it within {minutes} minutes. For each further \
             one: lineside token create{flag}"
        );
    } else if has_authority {
        let _ = writeln!(
            text,
            "  join      create a join command for each further machine: lineside token create{flag}"
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(name: &str, state: ModelState, reason: Option<&str>) -> ModelInfo {
        let reason = reason.map(str::to_owned);
        ModelInfo {
            version: lineside_wire::ModelVersion(2),
            reason,
            ..lineside_wire::testing::model(name, state)
        }
    }

    #[test]
    fn the_models_are_counted_and_those_that_do_not_serve_are_named() {
        let found = [
            info("add", ModelState::Ready, None),
            info("weld", ModelState::Unavailable, Some("not an\u{1b} ONNX model")),
        ];
        let rejected =
            RejectedEntry { path: "a model.onnx".into(), reason: "it cannot name a model".to_owned() };
        let text = models(&found, &[rejected], true, false, "/m");
        assert!(text.starts_with("  models    1 ready; copy more to /m/NAME/1/model.onnx\n"), "{text}");
        assert!(text.contains("weld 2 is not served: not an? ONNX model\n"), "{text}");
        assert!(text.contains("a model.onnx is not served: it cannot name a model\n"), "{text}");
        assert!(models(&[], &[], true, false, "/m").contains("none yet: copy one to /m/"));
        let many: Vec<_> = (0..20).map(|n| info(&format!("m{n}"), ModelState::Unavailable, None)).collect();
        assert!(models(&many, &[], true, false, "/m").contains("and 12 more: lineside models"));
        assert!(models(&found[..1], &[], false, false, "/m").contains("still being loaded"));
    }

    #[test]
    fn the_gateway_is_shown_with_its_address_for_other_computers() {
        let http = "192.168.1.20:8080".parse().expect("an address");
        let mut config = Config::default();
        let plain = gateway_lines(http, None, Some("lsk_1"), &config);
        assert!(plain.contains("https://192.168.1.20:8080/ ") && !plain.contains("http://192"), "{plain}");
        assert!(plain.contains(" http://127.0.0.1:8080/#login=lsk_1\n"), "{plain}");
        assert!(plain.contains("curl http://127.0.0.1:8080/v2/models\n"), "{plain}");
        assert!(
            plain.contains("keys create") && plain.contains("certs ca") && !plain.contains("gRPC"),
            "{plain}"
        );
        config.gateway.tls_only = true;
        let secure =
            gateway_lines(http, Some("192.168.1.20:8001".parse().expect("an address")), None, &config);
        assert!(
            secure.contains("curl --cacert <(lineside certs ca) https://") && secure.contains(":8001"),
            "{secure}"
        );
        assert!(!secure.contains("http://"), "{secure}");
    }
}
