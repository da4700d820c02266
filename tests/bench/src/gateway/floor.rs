//! The least possible gateway: hyper, governor, Lineside's codec and its mesh, on one thread and in front of one node.
//!
//! It has no keys, routes, deadlines, balancing, failover, metrics or limits on a connection. The difference to the real
//! gateway is what those cost.

use std::{
    net::{IpAddr, SocketAddr},
    num::NonZeroU32,
    path::Path,
    process::Command,
    sync::Arc,
};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use governor::{DefaultKeyedRateLimiter, Quota, RateLimiter};
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use lineside_balancer::InferReply;
use lineside_gateway_api::oip;
use lineside_mesh::{Destination, Mesh, MeshConfig, Outbound};
use lineside_wire::{CallContext, decode_part, method};
use tokio::{net::TcpListener, task::JoinSet};

use crate::{
    children::{announce, end_with_stdin},
    identities::Identities,
    member::Member,
    rpc,
};

/// The node's timeout: the gateway's default.
const TIMEOUT_US: u64 = 10_000_000;

struct Floor {
    mesh: Mesh,
    node: Destination,
    limiter: DefaultKeyedRateLimiter<IpAddr>,
}

/// Completes a command that runs the benchmark's own binary, so that it serves in front of `node`.
pub(crate) fn command(mut command: Command, identity: &Path, node: &Member) -> Command {
    command
        .args(["serve", "floor", "--node", &node.addresses.members.to_string(), "--identity"])
        .arg(identity);
    command
}

pub(crate) fn serve(identity: &Path, address: SocketAddr) -> anyhow::Result<()> {
    let identity = Identities::load(identity)?;
    end_with_stdin();
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mesh = rpc::lineside::mesh(MeshConfig::dialling(), &identity, 0)?;
        let node = mesh.greet(address, None).await.context("cannot reach the node")?.identity.node;
        let limiter = RateLimiter::keyed(Quota::per_second(NonZeroU32::new(1_000_000).context("not 0")?));
        let floor = Arc::new(Floor { mesh, node: Destination { node, address }, limiter });
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        announce(listener.local_addr()?);
        let mut connections = JoinSet::new();
        loop {
            let ((socket, client), floor) = (listener.accept().await?, Arc::clone(&floor));
            socket.set_nodelay(true)?;
            connections.spawn(async move {
                let serve = service_fn(|request| floor.respond(request, client.ip()));
                drop(http1::Builder::new().serve_connection(TokioIo::new(socket), serve).await);
            });
            while connections.try_join_next().is_some() {}
        }
    })
}

impl Floor {
    async fn respond(
        &self,
        request: Request<Incoming>,
        client: IpAddr,
    ) -> anyhow::Result<Response<Full<Bytes>>> {
        self.limiter.check_key(&client).map_err(|_| anyhow!("too many requests"))?;
        let model = request.uri().path().split('/').nth(3).context("no model")?.parse()?;
        let body = request.into_body().collect().await?.to_bytes();
        let oip::InferRequest { tensors, wants, .. } = oip::parse(&body, Bytes::new(), model, None)?;
        let context = CallContext { timeout_us: Some(TIMEOUT_US), ..CallContext::default() };
        let call =
            Outbound { method: method::INFER, context, params: &tensors.params, payload: tensors.payload };
        let reply = self.mesh.call(self.node, call).await?;
        let report = reply.report.context("no report")?;
        let reply = InferReply { result: decode_part(&reply.result)?, payload: reply.payload, report };
        Ok(Response::new(Full::new(oip::write(reply, None, &wants)?.json.into())))
    }
}
