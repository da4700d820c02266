//! How many instructions a request costs, counted by valgrind's callgrind: the same number on every run, however busy the
//! machine is, so that it shows what a change of the code costs or saves. Waiting, caches and the kernel are not in it.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, bail};
use lineside_lab::{Http, command};
use lineside_wire::Role;

use super::{body::Body, wrk};
use crate::{
    engine::served,
    identities::Identities,
    member::{Member, models, now},
};

/// Requests before those that count: the first ones fill what is kept from one to the next.
const WARM_UP: u64 = 300;
const COUNTED: u64 = 500;

/// How long a member may take to answer: it runs some fifty times as slow while it is counted.
const ANSWERS_WITHIN: Duration = Duration::from_secs(90);

/// Whose instructions count.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Counted {
    Up,
    Gateway,
    Node,
}

/// Prints what the small request costs each member that it passes.
pub(super) fn print(binary: &Path, library: Option<&Path>) -> anyhow::Result<()> {
    if wrk::check("valgrind").is_err() {
        println!("instructions per request: not counted, that needs valgrind");
        return Ok(());
    }
    let identities = Identities::make()?;
    identities.issue(Role::Node, "up", "up/identity")?;
    identities.issue(Role::Node, "node", "node/identity")?;
    identities.issue(Role::Gateway, "gateway", "gateway/identity")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    for (name, counted) in [("up", Counted::Up), ("gateway", Counted::Gateway), ("node", Counted::Node)] {
        let members = start(binary, &identities, library, counted)?;
        let instructions = runtime.block_on(count(&members))?;
        println!("instructions per request, {name}: {instructions}");
    }
    Ok(())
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

fn start(
    binary: &Path,
    identities: &Identities,
    library: Option<&Path>,
    counted: Counted,
) -> anyhow::Result<Members> {
    let home = identities.home.path();
    let counts = home.join("callgrind");
    // One model: each is measured at its load, which takes long here.
    let models = served::repository(identities, &[("add", &models().join("add"))])?;
    let library = library.map(|library| library.display().to_string());
    let start = |name: &str, arguments: &[&str], is_counted: bool| {
        let command = if is_counted { under_valgrind(binary, &counts) } else { command(binary) };
        Member::start_by(command, &home.join(name), arguments)
    };
    let with_models = |first: &'static str| {
        let library = library.iter().flat_map(|library| ["--onnxruntime", library]);
        [first, "--no-mdns", "--models", &models].into_iter().chain(library).collect::<Vec<_>>()
    };
    if counted == Counted::Up {
        let arguments = [with_models("up"), vec!["--http", "127.0.0.1:0"]].concat();
        return Ok(Members { http: start("up", &arguments, true)?, node: None, counted, counts });
    }
    let node = start("node", &with_models("node"), counted == Counted::Node)?;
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

/// Instructions of one request.
async fn count(members: &Members) -> anyhow::Result<u64> {
    let mut http = Http::new(members.http.http()?);
    let body = Body::small();
    let until = now() + ANSWERS_WITHIN;
    while let Err(error) = ask(&mut http, &body).await {
        if until < now() {
            return Err(error.context("a counted cluster does not answer"));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let counted = match (&members.node, members.counted) {
        (Some(node), Counted::Node) => node,
        _ => &members.http,
    };
    let tell = |words: &[&str]| {
        let output = Command::new("vgdb").arg(format!("--pid={}", counted.pid())).args(words).output();
        output.context("vgdb is needed, which comes with valgrind")
    };
    tell(&["instrumentation", "on"])?;
    for _ in 0..WARM_UP {
        ask(&mut http, &body).await?;
    }
    tell(&["zero"])?;
    for _ in 0..COUNTED {
        ask(&mut http, &body).await?;
    }
    tell(&["dump"])?;
    // Each dump goes to a file of its own, with a number behind the name.
    let dump = fs::read_to_string(members.counts.with_extension("1")).context("callgrind wrote no counts")?;
    fs::remove_file(members.counts.with_extension("1"))?;
    let total = dump.lines().find_map(|line| line.strip_prefix("totals: "));
    Ok(total.context("callgrind wrote no total")?.trim().parse::<u64>()? / COUNTED)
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
