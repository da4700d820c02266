//! How many instructions a request costs, counted by valgrind's callgrind: nearly the same number on every run, so that it
//! shows what a change of the code costs or saves. Waiting, caches and the kernel are not in it.

use std::{
    fs, mem,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail, ensure};
use lineside_lab::{Http, command};
use lineside_wire::Role;

use super::{body::Body, floor, wrk};
use crate::{
    children::Process,
    engine::served,
    identities::Identities,
    member::{Member, models, now},
};

/// Requests that are counted together.
const SAMPLE_REQUESTS: u64 = 500;

/// Samples of which the median counts: the first also fills caches, and a periodic task can fall into any.
const SAMPLES: u32 = 5;

/// How long a member is counted without requests: several periods of its gossip and of its other timers.
const IDLE_FOR: Duration = Duration::from_secs(10);

/// How long a member may take to answer: it runs some fifty times as slow while it is counted.
const ANSWERS_WITHIN: Duration = Duration::from_secs(90);

/// Whose instructions count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Counted {
    Up,
    Gateway,
    Node,
}

impl Counted {
    pub(crate) const ALL: [Self; 3] = [Self::Up, Self::Gateway, Self::Node];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Gateway => "gateway",
            Self::Node => "node",
        }
    }

    /// The most instructions that a request is to cost.
    pub(crate) const fn target(self) -> u64 {
        match self {
            Self::Up | Self::Node => 70_000,
            Self::Gateway => 60_000,
        }
    }
}

/// Counts and prints what the small request costs each member that it passes.
///
/// With `keep`, each member's profile is written to that directory.
pub(crate) fn measure(
    binary: &Path,
    library: Option<&Path>,
    keep: Option<&Path>,
) -> anyhow::Result<Vec<(Counted, u64)>> {
    wrk::check("valgrind").context("instructions are counted by valgrind: install the package valgrind")?;
    let identities = Identities::make()?;
    identities.issue(Role::Node, "up", "up/identity")?;
    identities.issue(Role::Node, "node", "node/identity")?;
    identities.issue(Role::Gateway, "gateway", "gateway/identity")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (floor, profile) = count_floor(&runtime, binary, &identities, library)?;
    println!("instructions per request, the least possible gateway: {floor}");
    keep_profile(&profile, "floor", keep)?;
    let mut counts = Vec::new();
    for counted in Counted::ALL {
        let (name, target) = (counted.name(), counted.target());
        let members = start(binary, &identities, library, counted)?;
        let (instructions, profile) =
            runtime.block_on(count(members.http.http()?, members.counted_pid(), &members.counts))?;
        println!("instructions per request, {name}: {instructions}, target at most {target}");
        keep_profile(&profile, name, keep)?;
        counts.push((counted, instructions));
    }
    Ok(counts)
}

fn keep_profile(profile: &Path, name: &str, keep: Option<&Path>) -> anyhow::Result<()> {
    let Some(keep) = keep else { return Ok(()) };
    let kept = keep.join(format!("{name}.out"));
    fs::create_dir_all(keep)
        .and_then(|()| fs::copy(profile, &kept))
        .with_context(|| format!("cannot write {}", kept.display()))?;
    println!("  its {SAMPLE_REQUESTS} requests: callgrind_annotate --inclusive=yes {}", kept.display());
    Ok(())
}

fn count_floor(
    runtime: &tokio::runtime::Runtime,
    binary: &Path,
    identities: &Identities,
    library: Option<&Path>,
) -> anyhow::Result<(u64, PathBuf)> {
    let counts = identities.home.path().join("callgrind-floor");
    let node = Member::start_by(
        command(binary),
        &identities.home.path().join("node"),
        &node_arguments("node", identities, library)?.iter().map(String::as_str).collect::<Vec<_>>(),
    )?;
    let identity = identities.issue(Role::Gateway, "floor", "floor/identity")?;
    let command = floor::command(under_valgrind(&std::env::current_exe()?, &counts), &identity, &node);
    let floor = Process::announced(command, "floor")?;
    runtime.block_on(count(floor.address, floor.pid(), &counts))
}

/// The arguments of a member with one model: each is measured at its load, which takes long here.
fn node_arguments(
    role: &str,
    identities: &Identities,
    library: Option<&Path>,
) -> anyhow::Result<Vec<String>> {
    let models = served::repository(identities, &[("add", &models().join("add"))])?;
    let library =
        library.into_iter().flat_map(|library| ["--onnxruntime".to_owned(), library.display().to_string()]);
    Ok([role, "--no-mdns", "--models", &models].map(str::to_owned).into_iter().chain(library).collect())
}

/// Members on the way of a request, and which of them is counted.
struct Members {
    /// Where requests go. It ends before the others.
    http: Member,
    node: Option<Member>,
    counted: Counted,
    /// Where the counts are written.
    counts: PathBuf,
}

impl Members {
    fn counted_pid(&self) -> u32 {
        self.node.as_ref().filter(|_| self.counted == Counted::Node).unwrap_or(&self.http).pid()
    }
}

fn start(
    binary: &Path,
    identities: &Identities,
    library: Option<&Path>,
    counted: Counted,
) -> anyhow::Result<Members> {
    let home = identities.home.path();
    let counts = home.join(format!("callgrind-{}", counted.name()));
    let start = |name: &str, arguments: &[&str], is_counted: bool| {
        let command = if is_counted { under_valgrind(binary, &counts) } else { command(binary) };
        Member::start_by(command, &home.join(name), arguments)
    };
    let with_models =
        node_arguments(if counted == Counted::Up { "up" } else { "node" }, identities, library)?;
    let with_models = Vec::from_iter(with_models.iter().map(String::as_str));
    if counted == Counted::Up {
        let arguments = [with_models, vec!["--http", "127.0.0.1:0"]].concat();
        return Ok(Members { http: start("up", &arguments, true)?, node: None, counted, counts });
    }
    let node = start("node", &with_models, counted == Counted::Node)?;
    let seed = node.addresses.members.to_string();
    let arguments = ["gateway", "--no-mdns", "--http", "127.0.0.1:0", "--shards", "1", "--seed", &seed];
    let http = start("gateway", &arguments, counted == Counted::Gateway)?;
    Ok(Members { http, node: Some(node), counted, counts })
}

/// `lineside`, counted from when it is told.
fn under_valgrind(binary: &Path, counts: &Path) -> Command {
    let mut command = command("valgrind");
    command.args(["--tool=callgrind", "--instr-atstart=no"]);
    command.arg(format!("--callgrind-out-file={}", counts.display())).arg(binary);
    // With the first it does not begin anew, which valgrind would not follow; trials run in processes of their own.
    command.env("ORT_DISABLE_TELEMETRY", "1").env("LINESIDE__NODE__TRIAL", "false");
    command
}

/// Instructions of one request, and the profile that they are from.
async fn count(address: SocketAddr, pid: u32, counts: &Path) -> anyhow::Result<(u64, PathBuf)> {
    let mut http = Http::new(address);
    let body = Body::small();
    wait_until_served(&mut http, &body).await?;
    tell_callgrind(pid, &["instrumentation", "on"])?;
    let mut dumps = Dumps { pid, counts, taken: 0, since: now() };
    let mut samples = Vec::new();
    for _ in 0..SAMPLES {
        for _ in 0..SAMPLE_REQUESTS {
            // Valgrind stalls a member while it translates code. The median leaves out a sample with such retries.
            wait_until_served(&mut http, &body).await?;
        }
        samples.push(dumps.take()?);
    }
    tokio::time::sleep(IDLE_FOR).await;
    let idle = dumps.take()?;
    samples.sort_by_key(|sample| sample.per_request(&idle));
    let median = samples.swap_remove(samples.len() / 2);
    let instructions = median.per_request(&idle);
    ensure!(0 < instructions, "callgrind counted no more with requests than without");
    Ok((instructions, median.profile))
}

/// What a member executed in a span of time.
struct Sample {
    instructions: u64,
    elapsed: Duration,
    profile: PathBuf,
}

impl Sample {
    /// Without what the member would have executed anyway, which is more on a slower machine: its samples take longer.
    fn per_request(&self, idle: &Self) -> u64 {
        let background = idle.instructions as f64 * self.elapsed.div_duration_f64(idle.elapsed);
        self.instructions.saturating_sub(background as u64) / SAMPLE_REQUESTS
    }
}

/// The dumps of one member's callgrind.
struct Dumps<'a> {
    pid: u32,
    counts: &'a Path,
    taken: u32,
    since: Instant,
}

impl Dumps<'_> {
    /// What was counted since the last one.
    fn take(&mut self) -> anyhow::Result<Sample> {
        // A dump resets the counts, and goes to a file of its own with a number behind the name.
        tell_callgrind(self.pid, &["dump"])?;
        let end = now();
        let elapsed = end - mem::replace(&mut self.since, end);
        self.taken += 1;
        let profile = self.counts.with_extension(self.taken.to_string());
        let dump = fs::read_to_string(&profile).context("callgrind wrote no counts")?;
        let total = dump.lines().find_map(|line| line.strip_prefix("totals: "));
        let instructions = total.context("callgrind wrote no total")?.trim().parse()?;
        Ok(Sample { instructions, elapsed, profile })
    }
}

async fn wait_until_served(http: &mut Http, body: &Body) -> anyhow::Result<()> {
    let until = now() + ANSWERS_WITHIN;
    while let Err(error) = ask(http, body).await {
        if until < now() {
            return Err(error.context("a counted cluster does not answer"));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

fn tell_callgrind(pid: u32, words: &[&str]) -> anyhow::Result<()> {
    let output = Command::new("vgdb").arg(format!("--pid={pid}")).args(words).output();
    let output = output.context("vgdb is needed, which comes with valgrind")?;
    ensure!(output.status.success(), "vgdb failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

async fn ask(http: &mut Http, body: &Body) -> anyhow::Result<()> {
    let headers = body.headers();
    let headers: Vec<(&str, &str)> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let answer = http.post(&body.path, &headers, &body.bytes).await?;
    if answer.status != 200 {
        bail!("{}: {}", answer.status, answer.text());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_costs_the_same_on_a_slower_machine() {
        let sample = |requests: u64, seconds: u64| Sample {
            instructions: requests * 80_000 + seconds * 1_200_000,
            elapsed: Duration::from_secs(seconds),
            profile: PathBuf::new(),
        };
        let idle = sample(0, 8);
        assert_eq!(sample(SAMPLE_REQUESTS, 1).per_request(&idle), 80_000);
        assert_eq!(sample(SAMPLE_REQUESTS, 6).per_request(&idle), 80_000);
    }
}
