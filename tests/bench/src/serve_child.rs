//! Runs the server of one measured system, in a process that the benchmark has started.

use std::{net::SocketAddr, path::PathBuf};

use anyhow::Context as _;
use clap::Args;

use crate::{children::System, gateway, rpc, start};

/// What a server process is told.
#[derive(Debug, Args)]
pub(crate) struct ServeArgs {
    #[arg(value_enum)]
    system: System,
    /// The identity it serves with.
    #[arg(long)]
    identity: Option<PathBuf>,
    /// Bytes of an answer.
    #[arg(long, default_value_t = 100)]
    answer: usize,
    /// The ONNX Runtime library, and a model, of the bare process.
    #[arg(long)]
    library: Option<PathBuf>,
    /// See `library`.
    #[arg(long)]
    model: Option<PathBuf>,
    /// Where the echo listens.
    #[arg(long, default_value = "127.0.0.1:0")]
    listen: SocketAddr,
    /// The node behind the least possible gateway.
    #[arg(long)]
    node: Option<SocketAddr>,
}

/// Serves until stdin ends.
pub(crate) fn serve(args: &ServeArgs) -> anyhow::Result<()> {
    let identity = || args.identity.as_deref().context("--identity is needed");
    match args.system {
        System::Lineside => rpc::lineside::serve(identity()?, args.answer),
        System::Tonic => rpc::tonic::serve(identity()?, args.answer),
        System::Udp => rpc::udp::serve(args.answer),
        System::Echo => {
            gateway::echo::serve(identity()?, args.library.as_deref(), args.model.as_deref(), args.listen)
        }
        System::Floor => gateway::floor::serve(identity()?, args.node.context("--node is needed")?),
        System::Bare => start::bare::serve(args.library.as_deref(), args.model.as_deref()),
    }
}
