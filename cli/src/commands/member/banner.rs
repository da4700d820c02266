//! What a person reads who starts a member on a terminal: below everything else, and only what to do next.

use std::{
    fmt::Write as _,
    io::IsTerminal as _,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use lineside_certs::TOKEN_LIFETIME;
use lineside_gateway::{KeysMode, LOGIN_LIFETIME};
use lineside_node::{Node, RejectedEntry};
use lineside_wire::{ModelInfo, ModelState, Role};
use tokio::time::{Instant, sleep};

use crate::{
    config::{Config, Tls},
    log,
    member::{IdentityOrigin, Started, join_line},
    output,
};

/// How long the models that were found may take before the greeting comes without them.
const MODELS_WITHIN: Duration = Duration::from_secs(10);

/// How often it is looked whether they are there.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Most models that are named because they do not serve.
const NAMED_MAX: usize = 8;

/// All of it but the models, of which nothing is known yet.
pub(super) struct StartupBanner {
    head: String,
    tail: String,
    /// The line that makes another machine a member, for stdout.
    line: Option<String>,
    /// Whether this machine has just joined, and gets the cluster's models.
    is_fetching: bool,
}

impl StartupBanner {
    /// What there is to say. Where nobody looks, the line is written at once, for the program that waits for it.
    pub(super) fn of(started: &Started, config: &Config) -> Self {
        let Started { state: own, addresses: file, .. } = started;
        let login = started.login.as_ref().map(ToString::to_string);
        let line = started.token.as_ref().map(|token| {
            let mut addresses: Vec<String> = file.reachable.iter().map(ToString::to_string).collect();
            if addresses.is_empty() {
                // Without a network: a second member on this machine can use it.
                addresses.push(own.address.to_string());
            }
            format!("{}\n", join_line(Role::Node, &token.clone().at(addresses)))
        });
        let cluster = started.cluster.short();
        let mut head = format!("\n  Lineside {} · {} · cluster {cluster} is up\n\n", own.software, own.name);
        if let Some(line) = output::UNOPTIMISED {
            let _ = writeln!(head, "  note      {line}");
        }
        // What others use, and where nobody can reach this machine, what it uses itself.
        if let Some(http) = own.http.or(file.http) {
            head.push_str(&gateway_lines(http, file.grpc, login.as_deref(), config));
        }
        let tail = tail(started.origin, own.authority, line.is_some(), config);
        let is_fetching = started.origin == IdentityOrigin::Joined && config.node.share != Some(false);
        let mut banner = Self { head, tail, line, is_fetching };
        if !is_seen() {
            banner.write_line();
        }
        banner
    }

    /// Shows it once the models are there; they lie in this directory.
    pub(super) async fn show(mut self, models: Option<(Node, String)>) {
        if is_seen() {
            let until = Instant::now() + MODELS_WITHIN;
            while models.as_ref().is_some_and(|(node, _)| !node.ready()) && Instant::now() < until {
                sleep(LOOK_EVERY).await;
            }
            let models = models.map(|(node, directory)| {
                self::models(&node.models(), &node.refused(), node.ready(), self.is_fetching, &directory)
            });
            output::note(format_args!("{}{}{}", self.head, models.unwrap_or_default(), self.tail));
            self.write_line();
            log::go_on();
        }
    }

    fn write_line(&mut self) {
        if let Some(line) = self.line.take() {
            // Nobody may be reading stdout; the line is had again with a command.
            let _closed = output::data(line);
        }
    }
}

fn is_seen() -> bool {
    std::io::stderr().is_terminal()
}

/// Where the gateway is, for other computers, and a first request.
fn gateway_lines(http: SocketAddr, grpc: Option<SocketAddr>, login: Option<&str>, config: &Config) -> String {
    let mut lines = String::new();
    let gateway = &config.gateway;
    let scheme = if gateway.tls_only { "https" } else { "http" };
    let key = if gateway.keys == KeysMode::Required { " -H \"X-Api-Key: KEY\"" } else { "" };
    let _ = writeln!(
        lines,
        "  web UI    {scheme}://{http}/   machines, models and requests, from any computer that reaches this \
         one"
    );
    if let Some(login) = login {
        let ip =
            if gateway.http.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { gateway.http.ip() };
        let here = SocketAddr::new(ip, http.port());
        let minutes = LOGIN_LIFETIME.as_secs() / 60;
        let _ = writeln!(lines, "            to log in, from this machine and within {minutes} minutes:");
        let _ = writeln!(lines, "            {scheme}://{here}/#login={login}");
    }
    let _ = writeln!(lines, "  try       curl{key} {scheme}://{http}/v2/models");
    if !key.is_empty() {
        let _ = writeln!(lines, "  keys      lineside keys create --name NAME{}", config.data_dir_flag());
    }
    match gateway.tls {
        Tls::Cluster => {
            let flag = config.data_dir_flag();
            let _ = writeln!(
                lines,
                "  HTTPS     on the same port; clients need the output of: lineside certs ca{flag}"
            );
        }
        Tls::Files if !gateway.tls_only => lines.push_str("  HTTPS     on the same port\n"),
        Tls::Files | Tls::Off => {}
    }
    if let Some(grpc) = grpc {
        let _ = writeln!(lines, "  gRPC      on the same port, and on {grpc}");
    }
    lines
}

/// How many models serve, which do not and why, and where one is put.
fn models(
    models: &[ModelInfo],
    refused: &[RejectedEntry],
    is_ready: bool,
    is_fetching: bool,
    directory: &str,
) -> String {
    let (serve, rest): (Vec<_>, Vec<_>) = models.iter().partition(|model| model.state == ModelState::Ready);
    let count = match (serve.len(), is_ready) {
        (0, true) if rest.is_empty() => "none yet: copy one".to_owned(),
        (serve, true) => format!("{serve} ready; copy more"),
        (serve, false) => format!("{serve} ready, others are still being loaded; copy more"),
    };
    let mut text = if is_fetching {
        "  models    fetching them from the cluster; `lineside models copies` shows the progress\n".to_owned()
    } else {
        format!("  models    {count} to {directory}/NAME/1/model.onnx\n")
    };
    let missing = rest.iter().filter(|model| model.state == ModelState::Unavailable);
    let missing = missing
        .map(|model| (format!("{} {}", model.name, model.version), model.reason.clone().unwrap_or_default()));
    // Nothing that somebody put there is passed over in silence.
    let others =
        refused.iter().map(|RejectedEntry { path, reason }| (path.display().to_string(), reason.clone()));
    let missing: Vec<_> = missing.chain(others).collect();
    for (what, why) in missing.iter().take(NAMED_MAX) {
        let line = format!("            {what} is not served: {why}").replace(|c: char| c.is_control(), "?");
        let _ = writeln!(text, "{line}");
    }
    if missing.len() > NAMED_MAX {
        let _ = writeln!(text, "            and {} more: lineside models", missing.len() - NAMED_MAX);
    }
    text
}

/// How others become members, and where to look.
fn tail(origin: IdentityOrigin, has_authority: bool, has_line: bool, config: &Config) -> String {
    let flag = config.data_dir_flag();
    let mut text = format!("  status    lineside status{flag}\n");
    if origin == IdentityOrigin::Created {
        let _ =
            writeln!(text, "  back up   lineside backup DIR{flag} (this machine has the new cluster's CA)");
    }
    if has_line {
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
        let refused =
            RejectedEntry { path: "a model.onnx".into(), reason: "it cannot name a model".to_owned() };
        let text = models(&found, &[refused], true, false, "/m");
        assert!(text.starts_with("  models    1 ready; copy more to /m/NAME/1/model.onnx\n"), "{text}");
        assert!(text.contains("weld 2 is not served: not an? ONNX model\n"), "{text}");
        assert!(text.contains("a model.onnx is not served: it cannot name a model\n"), "{text}");
        assert!(models(&[], &[], true, false, "/m").contains("none yet: copy one to /m/"));
        let many: Vec<_> = (0..20).map(|n| info(&format!("m{n}"), ModelState::Unavailable, None)).collect();
        assert!(models(&many, &[], true, false, "/m").contains("and 12 more: lineside models"));
        assert!(models(&found[..1], &[], false, false, "/m").contains("still being loaded"));
    }

    #[test]
    fn the_door_is_told_as_other_computers_reach_it() {
        let http = "192.168.1.20:8080".parse().expect("an address");
        let mut config = Config::default();
        let plain = gateway_lines(http, None, Some("lsk_1"), &config);
        assert!(
            plain.contains("http://192.168.1.20:8080/ ")
                && plain.contains("curl http://192.168.1.20:8080/v2/models")
        );
        assert!(plain.contains(" http://127.0.0.1:8080/#login=lsk_1\n"), "{plain}");
        assert!(!plain.contains("HTTPS") && !plain.contains("gRPC") && !plain.contains("KEY"), "{plain}");
        config.gateway.tls = Tls::Cluster;
        config.gateway.tls_only = true;
        let safe = gateway_lines(http, Some("192.168.1.20:8001".parse().expect("an address")), None, &config);
        assert!(
            safe.contains("curl https://") && safe.contains("certs ca") && safe.contains(":8001"),
            "{safe}"
        );
        assert!(!safe.contains("http://"), "{safe}");
    }
}
