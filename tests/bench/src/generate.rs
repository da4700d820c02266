//! Texts by a language model, beside other servers with the same weights and threads.
//!
//! All are asked by OpenAI's completions, without streaming, for texts of a fixed length. What counts are tokens per second
//! of all callers together; for a long prompt with one token behind it, prompts per second. `--only gap` measures how long a text
//! that is being written stands still when a prompt joins that nearly fills the context.

use std::{fs::File, io::Write as _, net::SocketAddr, path::PathBuf, time::Duration};

use anyhow::{Context as _, bail};
use hdrhistogram::Histogram;
use lineside_lab::Http;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    task::JoinSet,
};

use crate::{
    compare::{Measured, Ratio, Round, null_pair, pairs, print, print_head, print_machine},
    cpu,
    engine::served::Up,
    member::{self, now},
};

/// The name that the model is served under.
const MODEL: &str = "smollm2";

/// How long the model may take to load.
const READY_WITHIN: Duration = Duration::from_secs(60);

/// Tokens of the prompt that joins a running text, and longest time that the text may stand still for it.
const JOINING: u64 = 2000;
const GAP_MAX: Duration = Duration::from_millis(300);

/// Tokens of the text that it joins: more than are written meanwhile.
const JOINED: u32 = 1000;

/// More than one case asks for.
const PROMPTS_PER_CASE: usize = 1000;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Pairs of rounds per case; the medians are printed
    #[arg(long, default_value_t = 5)]
    pub(crate) pairs: usize,
    /// The model's folder, with a GGUF file or with a version of ONNX
    #[arg(long)]
    pub(crate) model: PathBuf,
    /// Texts of each caller in one round [default: as many as take a second or two]
    #[arg(long)]
    pub(crate) texts: Option<usize>,
    /// Only the cases whose names begin so: `4`, `prompt`; or `gap`, which takes a minute and is not run otherwise
    #[arg(long)]
    pub(crate) only: Option<String>,
    /// The `lineside` binary [default: beside this one]
    #[arg(long)]
    pub(crate) lineside: Option<PathBuf>,
    /// The ONNX Runtime library [default: the one that `lineside runtime show` names]
    #[arg(long)]
    pub(crate) onnxruntime: Option<PathBuf>,
    /// Another server, as NAME=ADDRESS; tests/bench/peers/generate starts some
    #[arg(long, value_name = "NAME=ADDRESS")]
    pub(crate) peer: Vec<String>,
    /// Append everything that was measured to this file, as a line of JSON
    #[arg(long)]
    pub(crate) json: Option<PathBuf>,
}

/// What callers ask for.
#[derive(Clone, Copy, Debug)]
struct Case {
    name: &'static str,
    callers: usize,
    /// Texts of each caller in one round.
    texts: usize,
    /// Words of the prompt: about as many tokens.
    words: usize,
    max_tokens: u32,
}

const CASES: [Case; 4] = [
    Case { name: "1 caller", callers: 1, texts: 3, words: 20, max_tokens: 64 },
    Case { name: "4 callers", callers: 4, texts: 1, words: 20, max_tokens: 64 },
    Case { name: "8 callers", callers: 8, texts: 1, words: 20, max_tokens: 64 },
    Case { name: "prompt of 200 words", callers: 1, texts: 1, words: 200, max_tokens: 1 },
];

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    print_machine();
    let binary = member::binary(args.lineside.clone())?;
    let library = match &args.onnxruntime {
        Some(library) => library.clone(),
        None => lineside_node::runtime::find(None)?.path,
    };
    let up = Up::start(&binary, &library, &[(MODEL, &args.model)])?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let until = now() + READY_WITHIN;
    while let Err(error) = runtime.block_on(text(up.http(), &prompt(0, 5), 1)) {
        if until < now() {
            return Err(error.context(format!("{MODEL} does not answer")));
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    print_head();
    let wanted = |name: &str| args.only.as_ref().is_none_or(|only| name.starts_with(only.as_str()));
    let mut ratios: Vec<Ratio> = Vec::new();
    for (number, case) in (1..).zip(CASES).filter(|(_, case)| wanted(case.name)) {
        let load = |name: &str, to: SocketAddr, pids: Vec<u32>| Load {
            name: name.to_owned(),
            to,
            pids,
            case,
            texts: args.texts.unwrap_or(case.texts),
            // llama.cpp remembers the prompts of earlier cases, and would not read them again.
            asked: number * PROMPTS_PER_CASE,
        };
        let mut ours = load("lineside", up.http(), vec![up.member.pid()]);
        for peer in &args.peer {
            let (name, address) = peer.split_once('=').context("--peer is NAME=ADDRESS")?;
            let mut theirs = load(name, address.parse().context("--peer is NAME=ADDRESS")?, Vec::new());
            ratios.push(pairs(case.name, &mut ours, &mut theirs, args.pairs)?);
            ratios.last().into_iter().for_each(print);
        }
        // The noise is measured once, in the case that is least steady.
        if number == 1 || args.only.is_some() {
            ratios.push(null_pair(case.name, &mut ours, args.pairs)?);
            ratios.last().into_iter().for_each(print);
        }
    }
    let mut servers = vec![("lineside", up.http())];
    for peer in &args.peer {
        let (name, address) = peer.split_once('=').context("--peer is NAME=ADDRESS")?;
        servers.push((name, address.parse()?));
    }
    for (name, to) in servers.into_iter().filter(|_| args.only.is_some() && wanted("gap")) {
        let gap = match runtime.block_on(gap(to, args.pairs)) {
            // GenAI ends the running text before it answers the prompt: that is no failure of the benchmark.
            Err(error) if to != up.http() => {
                println!("longest gap of a text while {JOINING} tokens join, {name}: not measured, {error}");
                continue;
            }
            gap => gap?,
        };
        println!(
            "longest gap of a text while {JOINING} tokens join, {name}: {gap:?}, wanted at most {GAP_MAX:?}"
        );
    }
    if let Some(path) = &args.json {
        let mut file = File::options().create(true).append(true).open(path)?;
        writeln!(file, "{}", json!({"model": args.model, "ratios": ratios}))?;
    }
    Ok(())
}

/// The longest time without a token in a running text while a long prompt joins: the median of some tries.
async fn gap(to: SocketAddr, tries: usize) -> anyhow::Result<Duration> {
    /// Words whose tokens are counted.
    const SAMPLE: usize = 200;
    let tokens = ask(to, &prompt(0, SAMPLE), 1).await?["usage"]["prompt_tokens"].as_u64();
    let tokens = tokens.context("the answer does not say how many tokens the prompt has")?;
    let words = usize::try_from(SAMPLE as u64 * JOINING / tokens.max(1))?;
    let mut gaps = Vec::new();
    for number in 0..tries {
        gaps.push(one_gap(to, 2 * number, words).await?);
    }
    gaps.sort();
    Ok(gaps[gaps.len() / 2])
}

async fn one_gap(to: SocketAddr, number: usize, words: usize) -> anyhow::Result<Duration> {
    let asked = json!({
        "model": MODEL, "prompt": prompt(number, 20), "max_tokens": JOINED, "temperature": 0.0, "stream": true,
    });
    let asked = asked.to_string();
    let head = format!(
        "POST /v1/completions HTTP/1.1\r\nHost: {to}\r\nContent-Type: application/json\r\nConnection: close\r\n\
         Content-Length: {}\r\n\r\n",
        asked.len()
    );
    let mut stream = TcpStream::connect(to).await?;
    stream.write_all((head + &asked).as_bytes()).await?;
    let mut piece = vec![0; 64 << 10];
    // The head of the answer, and the first tokens.
    for _ in 0..5 {
        if stream.read(&mut piece).await? == 0 {
            bail!("no text began");
        }
    }
    let long = prompt(number + 1, words);
    let mut joining = std::pin::pin!(text(to, &long, 1));
    let mut last = now();
    let mut longest = Duration::ZERO;
    loop {
        tokio::select! {
            read = stream.read(&mut piece) => {
                if read? == 0 {
                    bail!("the text ended before the long prompt was read");
                }
                longest = longest.max(last.elapsed());
                last = now();
            }
            joined = &mut joining => return joined.map(|_| longest.max(last.elapsed())),
        }
    }
}

/// Some callers of one server.
struct Load {
    name: String,
    to: SocketAddr,
    /// Processes whose CPU counts.
    pids: Vec<u32>,
    case: Case,
    texts: usize,
    /// Prompts so far: no two are the same, so that nobody knows one from before.
    asked: usize,
}

impl Measured for Load {
    fn name(&self) -> &str {
        &self.name
    }

    fn round(&mut self) -> anyhow::Result<Round> {
        let Case { callers, words, max_tokens, .. } = self.case;
        let to = self.to;
        let texts = self.texts;
        let first = self.asked;
        self.asked += callers * texts;
        let before = cpu::used(&self.pids);
        let begun = now();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let ended = runtime.block_on(async {
            let mut all = JoinSet::new();
            for caller in 0..callers {
                all.spawn(async move {
                    let mut ended = Vec::new();
                    for number in 0..texts {
                        let begun = now();
                        let tokens =
                            text(to, &prompt(first + caller * texts + number, words), max_tokens).await?;
                        ended.push((tokens, begun.elapsed()));
                    }
                    anyhow::Ok(ended)
                });
            }
            all.join_all().await.into_iter().collect::<anyhow::Result<Vec<_>>>()
        })?;
        let took = begun.elapsed();
        let cpu = cpu::used(&self.pids).saturating_sub(before);
        let mut times = Histogram::<u64>::new(3)?;
        let mut tokens = 0;
        for (count, time) in ended.into_iter().flatten() {
            tokens += count;
            times.record(u64::try_from(time.as_micros())?)?;
        }
        Ok(Round::new(tokens, took, cpu, times.value_at_quantile(0.5), times.value_at_quantile(0.99)))
    }
}

/// A prompt of so many words, each number's its own from the first word on.
fn prompt(number: usize, words: usize) -> String {
    const WORDS: [&str; 8] = ["bearing", "press", "weld", "seam", "oil", "shift", "motor", "belt"];
    let word = |at: usize| WORDS[(number * 31 + at * 7 + number / 8 * at) % WORDS.len()];
    format!("{number}: {}", (0..words).map(word).collect::<Vec<_>>().join(" "))
}

/// Has one text written, and gives its tokens.
async fn text(to: SocketAddr, prompt: &str, max_tokens: u32) -> anyhow::Result<u64> {
    let answer = ask(to, prompt, max_tokens).await?;
    answer["usage"]["completion_tokens"].as_u64().context("the answer does not say how many tokens it has")
}

async fn ask(to: SocketAddr, prompt: &str, max_tokens: u32) -> anyhow::Result<Value> {
    let body = json!({"model": MODEL, "prompt": prompt, "max_tokens": max_tokens, "temperature": 0.0});
    let headers = [("content-type", "application/json")];
    let answer = Http::new(to).post("/v1/completions", &headers, body.to_string().as_bytes()).await?;
    if answer.status != 200 {
        bail!("{}: {}", answer.status, answer.text());
    }
    Ok(answer.json())
}
