//! HAProxy as one would set it up for this: one thread, `leastconn`, reused connections, mutual TLS 1.3 to its backend.

use std::{fs, net::SocketAddr, path::Path, process::Command};

use super::nginx::{free_address, listening};
use crate::children::Process;

/// Starts HAProxy with the identity `own` in front of `server`, whose certificate has `name`.
pub(super) fn launch(home: &Path, own: &Path, name: &str, server: SocketAddr) -> anyhow::Result<Process> {
    let (address, home) = (free_address()?, home.join("haproxy"));
    fs::create_dir_all(&home)?;
    fs::write(
        home.join("own.pem"),
        [fs::read(own.join("cert.pem"))?, fs::read(own.join("key.pem"))?].concat(),
    )?;
    let (pem, ca) = (home.join("own.pem"), own.join("ca.pem"));
    let config = format!(
        "global
  nbthread 1
  maxconn 1024
defaults
  mode http
  timeout connect 1s
  timeout client 30s
  timeout server 30s
listen gateway
  bind {address}
  balance leastconn
  http-reuse always
  server node {server} ssl ssl-min-ver TLSv1.3 crt {} ca-file {} verify required sni str({name})
",
        pem.display(),
        ca.display()
    );
    fs::write(home.join("haproxy.cfg"), config)?;
    listening(Command::new("haproxy").arg("-db").arg("-f").arg(home.join("haproxy.cfg")), address, &home)
}
