//! A gateway and one node, as processes of the real binary.

use std::{net::SocketAddr, path::Path, time::Duration};

use anyhow::bail;

use super::Gateway;
use crate::{
    identities::Identities,
    member::{Member, UP_WITHIN, models, now},
};

/// A gateway with one node, or both in one process.
pub(crate) struct Cluster {
    gateway: Member,
    node: Option<Member>,
}

impl Cluster {
    pub(crate) fn start(
        binary: &Path,
        identities: &Identities,
        shards: usize,
        library: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let models = models().display().to_string();
        let shards = shards.to_string();
        let library = library.map(|library| library.display().to_string());
        let mut arguments = vec!["node", "--no-mdns", "--models", &models];
        if let Some(library) = &library {
            arguments.extend(["--onnxruntime", library]);
        }
        let node = Member::start(binary, &identities.home.path().join("node"), &arguments)?;
        let seed = node.addresses.members.to_string();
        let arguments =
            ["gateway", "--no-mdns", "--http", "127.0.0.1:0", "--shards", &shards, "--seed", &seed];
        let gateway = Member::start(binary, &identities.home.path().join("gateway"), &arguments)?;
        Self { gateway, node: Some(node) }.answering()
    }

    /// `lineside up`, as one starts it.
    pub(crate) fn start_up(
        binary: &Path,
        identities: &Identities,
        library: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let models = models().display().to_string();
        let library = library.map(|library| library.display().to_string());
        let mut arguments = vec!["up", "--no-mdns", "--http", "127.0.0.1:0", "--models", &models];
        if let Some(library) = &library {
            arguments.extend(["--onnxruntime", library]);
        }
        let gateway = Member::start(binary, &identities.home.path().join("up"), &arguments)?;
        Self { gateway, node: None }.answering()
    }

    /// The member that runs the model.
    pub(crate) fn node(&self) -> &Member {
        self.node.as_ref().unwrap_or(&self.gateway)
    }

    /// The same, once it answers.
    fn answering(self) -> anyhow::Result<Self> {
        let end = now() + UP_WITHIN;
        let body = super::body::Body::small();
        while !super::wrk::run(self.address(), &body, 1, Duration::from_secs(1))
            .is_ok_and(|load| load.errors == 0)
        {
            if end < now() {
                bail!("the cluster did not answer within {UP_WITHIN:?}");
            }
        }
        Ok(self)
    }
}

impl Gateway for Cluster {
    fn address(&self) -> SocketAddr {
        self.gateway.addresses.http.unwrap_or(self.gateway.addresses.members)
    }

    fn pids(&self) -> Vec<u32> {
        std::iter::once(&self.gateway).chain(&self.node).map(Member::pid).collect()
    }
}
