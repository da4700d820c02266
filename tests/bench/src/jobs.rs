//! Jobs: what it costs to take them, to have many of them, and what they cost those who call at the same time.
//!
//! | case | beside what | wanted |
//! |---|---|---|
//! | jobs taken, 64 callers | a server that appends each request to a log, with as many flushes | no target |
//! | a job and its answer, one caller | the same request at once, and one flush | at most 2 ms longer |
//! | 100,000 waiting jobs | none | at most 50 MB, and the next one as soon |
//! | calls while many jobs run | calls while none does | p99 at most 1.2 times for one caller; one run longer for four |

use std::{
    fs::File,
    io::Write as _,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::mpsc,
    thread,
    time::Duration,
};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use lineside_lab::Http;
use serde_json::json;
use tokio::{net::TcpListener, runtime::Runtime, sync::oneshot, task::JoinSet};

use crate::{
    compare::{Ratio, pairs, print, print_head, print_machine},
    cpu,
    engine::served::{self, Load, Up},
    gateway::{body::Body, wrk},
    member::{self, now},
};

const MIB: f64 = 1_048_576.0;

/// Callers that hand in jobs.
const CALLERS: usize = 64;

/// Requests of a log that are written with one flush at most, as jobs are.
const GROUP_MAX: usize = 512;

/// Requests whose times are compared one by one.
const SINGLE: usize = 200;

/// Rounds of `slow-add` that take some 5 ms, and as many jobs of it as keep it busy for a while.
const ROUNDS: u32 = 125;
const BEHIND: usize = 4000;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Pairs of rounds per case; the medians are printed
    #[arg(long, default_value_t = 3)]
    pairs: usize,
    /// Seconds of one round
    #[arg(long, default_value_t = 2)]
    round_s: u64,
    /// Jobs that wait
    #[arg(long, default_value_t = 100_000)]
    waiting: u64,
    /// The `lineside` binary [default: beside this one]
    #[arg(long)]
    lineside: Option<PathBuf>,
    /// The ONNX Runtime library [default: searched for, see `lineside runtime show`]
    #[arg(long)]
    onnxruntime: Option<PathBuf>,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    print_machine();
    wrk::check("wrk").context("wrk is needed: install the package wrk")?;
    let library = match &args.onnxruntime {
        Some(library) => library.clone(),
        None => lineside_node::runtime::find(None)?.path,
    };
    let binary = member::binary(args.lineside.clone())?;
    let slow_add = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../models/test/slow-add");
    let models: [(&str, &Path); 2] = [("add", &member::models().join("add")), ("slow-add", &slow_add)];
    let up = Up::start(&binary, &library, &models)?;
    served::until_ready(up.http(), &Body::small())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let bench = Bench { args, up, runtime };

    let beyond = bench.one_by_one()?;
    println!("a job beyond its inference and one flush: {beyond:?}, wanted below 2 ms");
    let memory = bench.memory();
    let empty = bench.submitted()?;
    let waiting = bench.hand_in_many()?;
    println!(
        "{waiting} waiting jobs: {:.1} MiB, wanted below 50; the next one takes {:?}, with none {empty:?}",
        (bench.memory().saturating_sub(memory)) as f64 / MIB,
        bench.submitted()?,
    );
    print_head();
    let taken = bench.taken()?;
    print(&taken);
    println!("jobs taken, of a log with as many flushes: {}", taken.per_second);
    for callers in [1, 4] {
        let (with, without) = bench.beside_jobs(callers)?;
        let ratio = with.as_secs_f64() / without.as_secs_f64();
        println!("p99 of {callers} callers: {with:?} with jobs behind them, {without:?} without: {ratio:.2}");
    }
    Ok(())
}

struct Bench<'a> {
    args: &'a Args,
    up: Up,
    runtime: Runtime,
}

impl Bench<'_> {
    fn memory(&self) -> u64 {
        cpu::memory(self.up.member.pid()).resident
    }

    /// What a job takes beyond the same request at once and one flush: the median.
    fn one_by_one(&self) -> anyhow::Result<Duration> {
        let body = Body::small();
        let waits = [("prefer", "respond-async, wait=10"), ("content-type", "application/json")];
        let mut log = tempfile::tempfile()?;
        let mut http = Http::new(self.up.http());
        let mut beyond = Vec::new();
        for _ in 0..SINGLE {
            let mut post = |headers: &[(&str, &str)]| {
                let begun = now();
                let answer = self.runtime.block_on(http.post(&body.path, headers, &body.bytes))?;
                let took = begun.elapsed();
                if answer.status != 200 {
                    bail!("{}: {}", answer.status, answer.text());
                }
                Ok(took)
            };
            let at_once = post(&waits[1..])?;
            let as_job = post(&waits)?;
            let begun = now();
            log.write_all(&body.bytes)?;
            log.sync_data()?;
            beyond.push(as_job.saturating_sub(at_once + begun.elapsed()));
        }
        Ok(median(beyond))
    }

    /// How long one caller waits for a receipt: the median.
    fn submitted(&self) -> anyhow::Result<Duration> {
        let body = later();
        let headers = body.headers();
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let mut http = Http::new(self.up.http());
        let mut all = Vec::new();
        for _ in 0..SINGLE {
            let begun = now();
            let answer = self.runtime.block_on(http.post(&body.path, &headers, &body.bytes))?;
            all.push(begun.elapsed());
            if answer.status != 202 {
                bail!("{}: {}", answer.status, answer.text());
            }
        }
        Ok(median(all))
    }

    /// Jobs per second, beside requests that are only written to a log.
    fn taken(&self) -> anyhow::Result<Ratio> {
        let body = later();
        let lasting = Duration::from_secs(self.args.round_s);
        let load = |name, to, pids| Load { name, to, body: &body, callers: CALLERS, rows: 1, lasting, pids };
        let mut ours = load("lineside", self.up.http(), vec![self.up.member.pid()]);
        let mut theirs = load("log", serve_log()?, vec![std::process::id()]);
        pairs("jobs taken, c=64", &mut ours, &mut theirs, self.args.pairs)
    }

    /// Hands in jobs until at least as many wait as are wanted, and gives how many do.
    fn hand_in_many(&self) -> anyhow::Result<u64> {
        let body = later();
        let mut waiting = SINGLE as u64;
        while waiting < self.args.waiting {
            let load = wrk::run(self.up.http(), &body, CALLERS, Duration::from_secs(1))?;
            if load.errors != 0 {
                bail!("{} of {} jobs were not taken", load.errors, load.requests);
            }
            waiting += load.requests;
        }
        Ok(waiting)
    }

    /// The 99th percentile of some callers while many jobs of the same model wait behind them, and while none does.
    fn beside_jobs(&self, callers: usize) -> anyhow::Result<(Duration, Duration)> {
        let body = slow();
        let lasting = Duration::from_secs(self.args.round_s);
        let round = || -> anyhow::Result<Duration> {
            let load = wrk::run(self.up.http(), &body, callers, lasting)?;
            Ok(Duration::from_micros(load.p99_us))
        };
        let mut with = Vec::new();
        let mut without = Vec::new();
        for _ in 0..self.args.pairs {
            let batch = self.runtime.block_on(hand_in(self.up.http()))?;
            with.push(round()?);
            let cancel = format!("{batch}/cancel");
            let answer = self.runtime.block_on(Http::new(self.up.http()).post(&cancel, &[], b""))?;
            if answer.json()["request_counts"]["completed"] == BEHIND {
                bail!("the jobs were done before the round was over: hand in more");
            }
            without.push(round()?);
        }
        Ok((median(with), median(without)))
    }
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort();
    times[times.len() / 2]
}

/// A small request for a day that nobody here sees.
fn later() -> Body {
    Body::small().with("Prefer", "respond-async").with("Not-Before", "2099-12-24T06:00:00Z")
}

/// A request that takes some milliseconds.
fn slow() -> Body {
    let input = |name: &str, datatype: &str, value: u32| json!({"name": name, "datatype": datatype, "shape": [1], "data": [value]});
    let inputs = [input("a", "FP32", 1), input("b", "FP32", 2), input("rounds", "INT64", ROUNDS)];
    Body::json("slow-add", "/v2/models/slow-add/infer", &json!({"inputs": inputs}))
}

/// Hands in many of them as a batch, and gives its path.
async fn hand_in(to: SocketAddr) -> anyhow::Result<String> {
    let Body { path, bytes, .. } = slow();
    let body: serde_json::Value = serde_json::from_slice(&bytes)?;
    let line = |id: usize| json!({"custom_id": id.to_string(), "url": path, "body": body}).to_string();
    let lines = (0..BEHIND).map(line).collect::<Vec<_>>().join("\n");
    let form = format!(
        "--line\r\nContent-Disposition: form-data; name=\"file\"; filename=\"a\"\r\n\r\n{lines}\r\n--line--\r\n"
    );
    let mut http = Http::new(to);
    let media = [("content-type", "multipart/form-data; boundary=line")];
    let file = http.post("/v1/files", &media, form.as_bytes()).await?.json();
    let new = json!({"input_file_id": file["id"], "endpoint": path}).to_string();
    let batch = http.post("/v1/batches", &[], new.as_bytes()).await?;
    let id = batch.json()["id"].as_str().map(|id| format!("/v1/batches/{id}"));
    id.with_context(|| format!("the batch was refused: {}", batch.text()))
}

/// A request that is to be written, and who waits for it.
type Line = (Bytes, oneshot::Sender<()>);

/// Serves requests by writing them to a log: what comes while it flushes is written with the next flush, and each is answered
/// after its own.
fn serve_log() -> anyhow::Result<SocketAddr> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    listener.set_nonblocking(true)?;
    let address = listener.local_addr()?;
    let (lines, inbox) = mpsc::channel();
    let log = tempfile::tempfile()?;
    thread::spawn(move || write_log(log, &inbox));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    thread::spawn(move || runtime.block_on(answer_all(listener, lines)));
    Ok(address)
}

fn write_log(mut log: File, inbox: &mpsc::Receiver<Line>) -> std::io::Result<()> {
    while let Ok(first) = inbox.recv() {
        let group: Vec<Line> = std::iter::once(first).chain(inbox.try_iter().take(GROUP_MAX - 1)).collect();
        log.write_all(&group.iter().flat_map(|(line, _)| line.iter().copied()).collect::<Vec<_>>())?;
        log.sync_data()?;
        // Who has hung up needs no answer.
        for (_, done) in group {
            let _ = done.send(());
        }
    }
    Ok(())
}

async fn answer_all(listener: std::net::TcpListener, lines: mpsc::Sender<Line>) -> anyhow::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    let mut connections = JoinSet::new();
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let lines = lines.clone();
        let serve = service_fn(move |request| answer(request, lines.clone()));
        connections.spawn(async move {
            drop(http1::Builder::new().serve_connection(TokioIo::new(stream), serve).await);
        });
        while connections.try_join_next().is_some() {}
    }
}

async fn answer(
    request: Request<Incoming>,
    lines: mpsc::Sender<Line>,
) -> anyhow::Result<Response<Full<Bytes>>> {
    let body = request.into_body().collect().await?.to_bytes();
    let (done, written) = oneshot::channel();
    lines.send((body, done)).ok().context("the log has ended")?;
    written.await?;
    let mut response = Response::new(Full::new(Bytes::from_static(b"{}")));
    *response.status_mut() = StatusCode::ACCEPTED;
    Ok(response)
}
