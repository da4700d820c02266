//! `lineside demo`: parses the flags and runs the demo.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use clap::Args;

use crate::{
    demo::{self, Options, SECONDS_MAX, SECONDS_MIN},
    exit::Outcome,
};

/// `lineside demo`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct DemoArgs {
    /// The gateway's HTTP address; port 0 picks a free one
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:0")]
    http: SocketAddr,
    /// Duration of the traffic, in seconds
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u64).range(SECONDS_MIN..=SECONDS_MAX))]
    seconds: u64,
    /// The ONNX Runtime library [default: searched for, and installed if there is none]
    #[arg(long, value_name = "PATH")]
    onnxruntime: Option<PathBuf>,
    /// Exit after the report, instead of running until Ctrl-C
    #[arg(long)]
    exit: bool,
    /// Write the report as one JSON object; combine with --exit in scripts
    #[arg(long)]
    json: bool,
    /// Add tables of the models, nodes and latencies to the report, and commands to try
    #[arg(short, long)]
    verbose: bool,
    /// Connect the members by a seed address, without multicast
    #[arg(long)]
    no_mdns: bool,
}

/// The footer of the help text.
const AFTER_HELP: &str = "\
Starts three nodes and a gateway on this machine, sends them images and vibration data over HTTP and QUIC, kills a \
node and restarts it. That node also runs a station with a simulated camera and PLC, which inspects and records \
trays of parts: its standby takes over, and the trays go on. A burst of requests then overflows to a second site, also \
on this machine. Without --exit they keep running until Ctrl-C, also with --json, and a login leads to the parts. \
All of them exit with the demo.

The report goes to stdout, progress to stderr. Exits with 1 if a request was lost or got a wrong response, or if a \
part lacks its verdict or its record, other than in the moment of a takeover.";

/// Runs the demo.
pub(crate) fn run(args: DemoArgs) -> Outcome {
    let DemoArgs { http, seconds, onnxruntime, exit, json, verbose, no_mdns } = args;
    demo::run(&Options {
        length: Duration::from_secs(seconds),
        http,
        onnxruntime,
        exit,
        json,
        verbose,
        mdns: !no_mdns,
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use crate::args::Cli;

    #[test]
    fn the_flags_are_checked_before_anything_starts() {
        let parses = |flags: &[&str]| Cli::try_parse_from([&["lineside", "demo"], flags].concat()).is_ok();
        assert!(parses(&[]) && parses(&["--exit", "--json", "--seconds", "3", "--http", "127.0.0.1:8080"]));
        assert!(!parses(&["--seconds", "2"]) && !parses(&["--seconds", "4000"]));
        assert!(!parses(&["--http", "8080"]) && !parses(&["--http", "localhost"]));
    }
}
