//! `lineside login`: creates a link with which a browser on another computer logs in to the web UI.

use std::{
    net::{SocketAddr, ToSocketAddrs as _},
    path::PathBuf,
};

use clap::{Args, ValueEnum};
use lineside_certs::{AccessRole, roles};
use lineside_client::{AskError, Client, Standing};
use lineside_gateway::{CODE_LIFETIME, GatewayConfig, LoginParams, LoginResult, SESSION_LIFETIME};
use serde::Serialize;

use super::{
    connect::{ConnectArgs, ConnectOptions, call_failed, connect, members, runtime},
    gateway_url,
    passphrase::PassphraseArgs,
};
use crate::{
    config::host_name,
    exit::{Exit, Failure, OrFail as _, Outcome},
    member::GatewayUrl,
    output::{self, FormatArgs},
};

const WHAT: &str = "cannot create a login link";

/// `lineside login`.
#[derive(Debug, Args)]
pub(crate) struct LoginArgs {
    #[command(flatten)]
    connect: ConnectArgs,
    /// Who logs in; shown in the log, with corrections and in the history of settings [default: the role]
    #[arg(long)]
    name: Option<String>,
    /// What the login may do: a viewer changes nothing, and an engineer also adds and changes stations
    #[arg(long, value_enum, default_value_t = LoginRole::Operator)]
    role: LoginRole,
    /// A file with the CA key's passphrase, so that the login can change stations, and create API keys that outlast it
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// Prompt for that passphrase
    #[arg(long, conflicts_with = "passphrase_file")]
    ask_passphrase: bool,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum LoginRole {
    Viewer,
    Operator,
    Engineer,
}

/// A login link. Not `Debug`, because it contains the login code.
#[derive(Serialize)]
struct Link {
    url: String,
    /// In seconds since 1970.
    expires: u64,
}

impl LoginArgs {
    pub(crate) fn run(self) -> Outcome {
        let options = self.connect.ready()?;
        let is_given = self.ask_passphrase || self.passphrase_file.is_some();
        let source = PassphraseArgs { passphrase_file: self.passphrase_file };
        let passphrase = is_given.then(|| source.present(&options.config)).transpose()?;
        let role = match self.role {
            LoginRole::Viewer => AccessRole::Viewer,
            LoginRole::Operator => AccessRole::Operator,
            LoginRole::Engineer => AccessRole::Engineer,
        };
        let name = self.name.unwrap_or_else(|| role.as_str().to_owned());
        let params = LoginParams { name, passphrase: passphrase.as_deref().cloned(), role };
        let (login, url) = runtime()?.block_on(async {
            let client = connect(&options.identity, &options.addresses).await?;
            let login = create(&client, &options, &params).await;
            client.close().await;
            login
        })?;
        let http = login.http.parse().or_fail(
            Exit::Failure,
            WHAT,
            "upgrade this command to the member's release",
        )?;
        let as_reported = || GatewayConfig { tls: login.tls, ..options.config.gateway.clone() };
        let gateway = url.unwrap_or_else(|| GatewayUrl::of(&as_reported(), http));
        let url = format!("{gateway}/#code={}", login.code);
        self.format
            .output
            .write(format_args!("{url}\n"), &Link { url: url.clone(), expires: login.expires })?;
        output::note(advice(http, &gateway, role.as_str(), &options.config.data_dir_flag()));
        if let Some(local) = &gateway.local {
            output::note(format_args!(
                "On the gateway's own machine, it also works with {local} instead of {gateway}."
            ));
        }
        if login.lacks_passphrase {
            output::note(
                "The CA key has a passphrase, so API keys that this login creates end with it. For lasting ones, add \
                 --ask-passphrase.",
            );
        }
        Ok(Exit::Ok)
    }
}

/// Requests a login code and the gateway's URL from the member at the first address: that of `--connect`, or the local one.
async fn create(
    client: &Client,
    options: &ConnectOptions,
    params: &LoginParams,
) -> Result<(LoginResult, Option<GatewayUrl>), Failure> {
    let list = members(client).await?;
    let named: Vec<_> =
        options.addresses.iter().take(1).flat_map(|text| text.to_socket_addrs()).flatten().collect();
    let identity = options.identity.identity();
    // A member that is dialled on loopback is listed with another address.
    let local = if identity.role().is_member() { identity.node() } else { list.answered_by };
    let member = list
        .members
        .iter()
        .find(|row| row.state == Standing::Alive.as_str() && named.contains(&row.address))
        .map_or(local, |row| row.node);
    let login =
        client.ask_member(member, roles::LOGIN_CREATE, params).await.map_err(|error| not_created(&error))?;
    Ok((login, gateway_url::of_member(client, member).await))
}

fn not_created(error: &AskError) -> Failure {
    match error {
        AskError::Refused { fault, .. } => Failure::new(Exit::Failure, WHAT, fault.message.clone(), ""),
        error => call_failed(error),
    }
}

fn advice(http: SocketAddr, url: &GatewayUrl, role: &str, data_dir_flag: &str) -> String {
    let (minutes, hours) = (CODE_LIFETIME.as_secs() / 60, SESSION_LIFETIME.as_secs() / 3600);
    let article = if role == "viewer" { "a" } else { "an" };
    let mut lines = vec![format!(
        "\nOpen it within {minutes} minutes. It works once, and logs {article} {role} in for {hours} hours."
    )];
    if http.ip().is_loopback() {
        let port = http.port();
        lines.push(format!(
            "The gateway is reachable from this machine only. From another computer, open a tunnel first:\n    \
             ssh -L {http}:{http} {}\nor start the member with --http 0.0.0.0:{port}.",
            host_name()
        ));
    }
    if url.needs_ca {
        lines.push(format!(
            "The browser must trust the cluster's CA. Import its certificate: lineside certs ca{data_dir_flag} > lineside-ca.pem"
        ));
    } else if !url.is_https() && !http.ip().is_loopback() {
        lines.push(
            "warning: there is no HTTPS, so anyone who can read the network's traffic can take over the login; remove \
             gateway.tls = \"off\""
                .to_owned(),
        );
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Tls;

    #[test]
    fn the_link_uses_https_if_enabled_and_warns_otherwise() {
        let http = "10.0.0.7:8080".parse().unwrap();
        let url = |tls| GatewayUrl::of(&GatewayConfig { tls, ..GatewayConfig::default() }, http);
        assert!(advice(http, &url(Tls::Off), "operator", "").contains("warning: there is no HTTPS"));
        let secure = advice(http, &url(Tls::Auto), "operator", "");
        assert!(secure.contains("lineside certs ca"), "{secure}");
        assert!(!secure.contains("warning") && !secure.contains("ssh"), "{secure}");
    }
}
