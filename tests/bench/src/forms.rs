//! The forms in which one request can come: HTTP/1.1, HTTP/2 and gRPC, with tensors in JSON or in binary.
//!
//! All are sent by `h2load` to one `lineside up` with a tiny model, each beside binary tensors over HTTP/1.1. What is left
//! is what the form itself costs.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    path::PathBuf,
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, bail};
use serde_json::Value;

use crate::{
    compare::{Measured, Round, pairs, print, print_head, print_machine},
    cpu,
    engine::served::{self, Up},
    gateway::{PATH, body::Body, wrk},
    member,
};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Pairs of rounds per form; the medians are printed
    #[arg(long, default_value_t = 5)]
    pairs: usize,
    /// Seconds of one round
    #[arg(long, default_value_t = 2)]
    round_s: u64,
    /// Callers at one time
    #[arg(long, default_value_t = 16)]
    callers: usize,
    /// The `lineside` binary [default: beside this one]
    #[arg(long)]
    lineside: Option<PathBuf>,
    /// The ONNX Runtime library [default: searched for, see `lineside runtime show`]
    #[arg(long)]
    onnxruntime: Option<PathBuf>,
}

/// How a request is sent.
struct Form {
    name: &'static str,
    body: Vec<u8>,
    headers: Vec<(&'static str, String)>,
    path: &'static str,
    http1: bool,
}

impl Form {
    fn of(name: &'static str, body: &Body, http1: bool) -> Self {
        Self { name, body: body.bytes.clone(), headers: body.headers(), path: PATH, http1 }
    }

    fn grpc() -> Self {
        Self {
            name: "gRPC",
            body: grpc_message(),
            headers: vec![("Content-Type", "application/grpc".to_owned()), ("TE", "trailers".to_owned())],
            path: "/inference.GRPCInferenceService/ModelInfer",
            http1: false,
        }
    }
}

/// The request in the form of gRPC: a message's length before a message of the Open Inference Protocol.
fn grpc_message() -> Vec<u8> {
    fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
        // Every field here is shorter than 128 bytes, and its length one byte.
        [&[number << 3 | 2, bytes.len() as u8], bytes].concat()
    }
    let input =
        |name: &str| field(5, &[field(1, name.as_bytes()), field(2, b"FP32"), field(3, &[4])].concat());
    let tensor =
        |from: u8| field(7, &(from..from + 4).flat_map(|n| f32::from(n).to_le_bytes()).collect::<Vec<_>>());
    let message = [field(1, b"add"), input("a"), input("b"), tensor(1), tensor(5)].concat();
    let length = message.len() as u32;
    [&[0], &length.to_be_bytes()[..], &message].concat()
}

/// One form, sent over and over.
struct Sent<'a> {
    form: &'a Form,
    to: SocketAddr,
    pid: u32,
    callers: usize,
    lasting: Duration,
}

impl Measured for Sent<'_> {
    fn name(&self) -> &str {
        self.form.name
    }

    fn round(&mut self) -> anyhow::Result<Round> {
        let answered = answered(self.to)?;
        let before = cpu::used(&[self.pid]);
        let requests = self.send()?;
        let cpu = cpu::used(&[self.pid]) - before;
        // With gRPC the status of an answer does not tell whether it is one.
        let answered = self::answered(self.to)? - answered;
        if answered < requests {
            bail!("{}: {requests} requests, and the model gave {answered} answers", self.form.name);
        }
        Ok(Round::new(requests, self.lasting, cpu, 0, 0))
    }
}

impl Sent<'_> {
    fn send(&self) -> anyhow::Result<u64> {
        let body = tempfile::NamedTempFile::new()?;
        std::fs::write(body.path(), &self.form.body)?;
        let mut command = Command::new("h2load");
        let callers = self.callers.to_string();
        let seconds = self.lasting.as_secs().max(1).to_string();
        command.args(["-t1", "-m1", "-c", &callers, "-D", &seconds, "-d"]).arg(body.path());
        if self.form.http1 {
            command.arg("--h1");
        }
        for (name, value) in &self.form.headers {
            command.arg("-H").arg(format!("{name}: {value}"));
        }
        let output = command.arg(format!("http://{}{}", self.to, self.form.path)).output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        let counts = text.lines().find_map(|line| line.strip_prefix("status codes: "));
        let good = counts.and_then(|line| line.split_whitespace().next()?.parse().ok());
        good.filter(|count| *count > 0).with_context(|| format!("h2load said: {text}"))
    }
}

/// How many requests the model has answered so far.
fn answered(gateway: SocketAddr) -> anyhow::Result<u64> {
    let mut connection = TcpStream::connect(gateway)?;
    write!(connection, "GET /v2/models/add/stats HTTP/1.1\r\nHost: {gateway}\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    connection.read_to_string(&mut answer)?;
    let json = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    let json: Value = serde_json::from_str(json).context("the statistics are no JSON")?;
    let count = &json["model_stats"][0]["inference_stats"]["success"]["count"];
    count.as_u64().with_context(|| format!("the statistics have no count: {json}"))
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    wrk::check("wrk").context("install the package wrk")?;
    wrk::check("h2load").context("install the package nghttp2-client")?;
    let binary = member::binary(args.lineside.clone())?;
    let library = match &args.onnxruntime {
        Some(library) => library.clone(),
        None => lineside_node::runtime::find(None)?.path,
    };
    let up = Up::start(&binary, &library, &[("add", &member::models().join("add"))])?;
    let json = Body::small();
    let binary = Body::small_binary();
    served::until_ready(up.http(), &json)?;
    let forms = [
        Form::of("HTTP/1.1, binary", &binary, true),
        Form::of("HTTP/1.1, JSON", &json, true),
        Form::of("HTTP/2, binary", &binary, false),
        Form::of("HTTP/2, JSON", &json, false),
        Form::grpc(),
    ];
    let sent = |form| Sent {
        form,
        to: up.http(),
        pid: up.member.pid(),
        callers: args.callers,
        lasting: Duration::from_secs(args.round_s),
    };
    print_machine();
    print_head();
    let case = format!("add, c={}", args.callers);
    for form in &forms[1..] {
        print(&pairs(&case, &mut sent(form), &mut sent(&forms[0]), args.pairs)?);
    }
    Ok(())
}
