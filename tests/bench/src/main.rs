//! Measurements against peers, as ratios.
//!
//! ```text
//! just bench table      all targets and what is reached: one caller, and the next three
//! just bench rpc        one hop to a node, beside gRPC (tonic, mutual TLS) and bare UDP
//! just bench gateway    HTTP through a gateway, beside nginx
//! just bench forms      one request by HTTP/1.1, HTTP/2 and gRPC, in JSON and binary
//! just bench engine     models through a gateway and a node, beside ONNX Runtime alone
//! just bench generate   texts by a language model, beside other servers
//! just bench jobs       requests that are taken for later, beside a log file
//! just bench copies     calls while a node copies a model, beside calls without
//! just bench failover   what a lost server costs callers, beside nginx
//! just bench json       reading a tensor from JSON, beside serde_json
//! just bench start      cold start, forming a cluster, memory
//! just bench station    from trigger to result, the cost of recording, searches, backups
//! ```
//!
//! Systems run in turn, A B B A, in one invocation, so that a machine whose speed drifts treats both alike; a system
//! against itself (the null pair) shows how much of a ratio is noise. CPU is that of all processes together.
//!
//! Both sides use the same certificates, TLS 1.3, AES-128-GCM and single-threaded runtimes. On loopback, Lineside's packets
//! have 1,452 bytes, and 6,500 for calls over 16 KiB. Lineside and tonic use mimalloc.

mod children;
mod client;
mod compare;
mod copies;
mod cpu;
mod engine;
mod failover;
mod forms;
mod gateway;
mod generate;
mod identities;
mod jobs;
mod json;
mod latency;
mod member;
mod rpc;
mod serve_child;
mod start;
mod station;
mod table;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

use serve_child::{ServeArgs, serve};

#[derive(Parser)]
#[command(name = "lineside-bench", about = "Measurements against peers, as ratios")]
struct Cli {
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand)]
enum What {
    /// All targets, and what is reached
    Table(table::Args),
    /// One hop to a node: 100 bytes and 602 KB, beside tonic with mutual TLS and bare UDP
    Rpc(rpc::Args),
    /// HTTP through a gateway and a node, beside nginx in front of an echo over mutual TLS
    Gateway(gateway::Args),
    /// One request by HTTP/1.1, HTTP/2 and gRPC, in JSON and binary
    Forms(forms::Args),
    /// Models through a gateway and a node, beside ONNX Runtime alone
    Engine(engine::Args),
    /// Texts by a language model, beside other servers
    Generate(generate::Args),
    /// Requests that are taken for later, beside a log file
    Jobs(jobs::Args),
    /// Calls while a node copies a model, beside calls without
    Copies(copies::Args),
    /// What a lost server costs callers, beside nginx; needs root
    Failover(failover::Args),
    /// Reading a tensor from JSON, beside serde_json
    Json(json::Args),
    /// Cold start, forming a cluster of three, memory
    Start(start::Args),
    /// From a trigger to its result, what recording costs, and searches in a million records
    Station(station::Args),
    /// A server of one of the measured systems, in a process of its own
    #[command(hide = true)]
    Serve(ServeArgs),
    /// The Rust client of `just bench matrix`
    #[command(hide = true)]
    Client(client::Args),
}

/// The allocator of the product, for every system that is measured.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let ended = match Cli::parse().what {
        What::Table(args) => table::run(&args),
        What::Rpc(args) => rpc::run(&args),
        What::Gateway(args) => gateway::run(&args),
        What::Forms(args) => forms::run(&args),
        What::Engine(args) => engine::run(&args),
        What::Generate(args) => generate::run(&args),
        What::Jobs(args) => jobs::run(&args),
        What::Copies(args) => copies::run(&args),
        What::Failover(args) => failover::run(&args),
        What::Json(args) => json::run(&args),
        What::Start(args) => start::run(&args),
        What::Station(args) => station::run(&args),
        What::Client(args) => client::run(&args),
        What::Serve(args) => serve(&args),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
