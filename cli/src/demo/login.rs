//! Logs in at the demo's gateway, since reading records needs a login.

use std::io::IsTerminal as _;

use anyhow::{Context as _, ensure};
use lineside_certs::{AccessRole, roles};
use lineside_client::Client;
use lineside_gateway::{LoginParams, LoginResult};
use lineside_lab::{Http, LocalCluster};
use serde_json::{Value, json};

use super::{home::GATEWAY, report::quoted};

/// Says how to log in: on a terminal with a single-use link, and in what may be a log with the command that prints one.
pub(super) async fn hint(cluster: &LocalCluster) -> anyhow::Result<String> {
    let (gateway, http) = cluster.gateway_addresses(GATEWAY)?;
    if std::io::stderr().is_terminal() {
        return Ok(format!("once at http://{http}/#code={}", code(cluster).await?));
    }
    let (program, admin) = (quoted(cluster.program()), quoted(&cluster.home().admin()));
    Ok(format!("with: {program} login --identity {admin} --connect {gateway}"))
}

/// Logs in as a browser does, and returns the API key.
pub(super) async fn key(cluster: &LocalCluster) -> anyhow::Result<String> {
    let (_, http) = cluster.gateway_addresses(GATEWAY)?;
    let body = json!({"code": code(cluster).await?}).to_string();
    let headers = [("content-type", "application/json")];
    let response = Http::new(http).post("/v1/login", &headers, body.as_bytes()).await?;
    ensure!(response.status == 200, "{}: {}", response.status, response.text());
    let session: Value = serde_json::from_slice(&response.body)?;
    Ok(session["key"].as_str().context("the response has no key")?.to_owned())
}

async fn code(cluster: &LocalCluster) -> anyhow::Result<String> {
    let (gateway, _) = cluster.gateway_addresses(GATEWAY)?;
    let admin = Client::connect(cluster.home().admin(), [gateway]).await?;
    let members = admin.members().await?.members;
    let row = members.iter().find(|row| row.address == gateway).context("the gateway is not a member")?;
    let params = LoginParams { name: "operator".to_owned(), passphrase: None, role: AccessRole::Operator };
    let login: Result<LoginResult, _> = admin.ask_member(row.node, roles::LOGIN_CREATE, &params).await;
    admin.close().await;
    Ok(login?.code)
}
