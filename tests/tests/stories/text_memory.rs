//! The memory of a member that writes texts for long. `just long` has it do so for minutes, with a real model.

use std::{env, fs, path::Path, time::Duration};

use lineside_client::Client;
use lineside_tests::{Plan, TestCluster, eventually};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

const CALLERS: u64 = 16;
const ANSWER_MAX: u32 = 60;

/// For a first token: the long prompts of all other callers may be read before.
const PATIENCE: Duration = Duration::from_secs(180);

#[derive(Clone, Copy)]
struct Model {
    name: &'static str,
    context: usize,
    /// Of one token each.
    words: [&'static str; 3],
    /// Has room for fewer than eight texts of the whole context, so that the cache is divided anew all the time.
    cache_bytes: u64,
    /// Of each caller in one round.
    texts: usize,
}

/// Behind `~` it never ends by itself.
const TALK: Model =
    Model { name: "talk", context: 4096, words: ["a", "k", "~"], cache_bytes: 1 << 20, texts: 20 };

const SMOLLM2: Model = Model {
    name: "smollm2",
    context: 2048,
    words: [" oil", " belt", " motor"],
    cache_bytes: 360 << 20,
    texts: 3,
};

impl Model {
    /// A member that serves it.
    async fn serve(self) -> TestCluster {
        let mut cluster = TestCluster::empty(&[TALK.name]).await;
        let folder = cluster.models().join(self.name);
        if !folder.exists() {
            let real = Path::new(env!("CARGO_MANIFEST_DIR")).join("../models/real").join(self.name).join("1");
            fs::create_dir(&folder).unwrap();
            for file in fs::read_dir(real).expect("`just models` has fetched it").flatten() {
                fs::copy(file.path(), folder.join(file.file_name())).unwrap();
            }
        }
        fs::write(folder.join("model.toml"), format!("[generate]\ncache_bytes_max = {}\n", self.cache_bytes))
            .unwrap();
        // The gateway shortens a longer patience to this.
        let deadline_max = format!("{}s", PATIENCE.as_secs());
        cluster.start(Plan::up("press").set("gateway.deadline_max", deadline_max)).await;
        cluster.formed().await;
        cluster
    }

    /// One of two for each length. A tokenizer remembers up to 10,000 words, and to `talk` a prompt is one: ever new ones would
    /// look like a leak for minutes.
    fn prompt(self, tokens: usize, random: &mut StdRng) -> String {
        let mut random = StdRng::seed_from_u64(2 * tokens as u64 + random.random_range(0..2));
        (0..tokens).map(|_| self.words[random.random_range(0..self.words.len())]).collect()
    }

    /// A text like that of somebody on the floor: after a short or a long question, read to its end or left at some point.
    async fn any_text(self, client: &Client, random: &mut StdRng) {
        let longest = 2 << random.random_range(0..=self.context.ilog2());
        let length = random.random_range(1..=longest);
        let prompt = self.prompt(length, random);
        let max_tokens = random.random_range(1..=ANSWER_MAX);
        let asked = client.generate(self.name).prompt(&prompt).max_tokens(max_tokens).patience(PATIENCE);
        // Some leave while they wait, or while their prompt is read.
        let stays = if random.random_bool(0.1) {
            Duration::from_millis(random.random_range(0..200))
        } else {
            2 * PATIENCE
        };
        let mut text = match timeout(stays, asked.stream()).await {
            Ok(Ok(text)) => text,
            Ok(Err(error)) => {
                return assert!(self.context < length + max_tokens as usize, "{length} tokens: {error}");
            }
            Err(_left) => return,
        };
        for _ in 0..random.random_range(0..=ANSWER_MAX + 20) {
            if text.next().await.unwrap().is_none() {
                return;
            }
        }
    }

    /// Callers with some texts each, side by side.
    async fn round(self, client: &Client, round: u64) {
        let mut callers = JoinSet::new();
        for caller in 0..CALLERS {
            let client = client.clone();
            let mut random = StdRng::seed_from_u64(round * CALLERS + caller);
            callers.spawn(async move {
                for _ in 0..self.texts {
                    self.any_text(&client, &mut random).await;
                }
            });
        }
        callers.join_all().await;
    }

    /// Has it take as much as it ever needs: all rows are long.
    async fn fill(self, client: &Client) {
        let mut random = StdRng::seed_from_u64(0);
        let mut ask = || {
            let prompt = self.prompt(self.context - 10, &mut random);
            async move { client.generate(self.name).prompt(&prompt).patience(PATIENCE).send().await }
        };
        eventually("the model is loaded", async || ask().await.map_err(|error| error.to_string())).await;
        futures_util::future::try_join_all((0..7).map(|_| ask())).await.unwrap();
    }
}

#[tokio::test]
async fn a_cache_takes_the_memory_of_the_tokens_in_it() {
    let mut cluster = TestCluster::empty(&[TALK.name]).await;
    // Eight rows of 128 MiB: where the system has huge pages, a token in each would take 32 MiB.
    let config = cluster.models().join("talk/config.json");
    fs::write(&config, fs::read_to_string(&config).unwrap().replace("4096", "1048576")).unwrap();
    cluster.start(Plan::up("press")).await;
    cluster.formed().await;
    let client = cluster.client(&["press"]).await;
    let ask =
        async |prompt: &str| client.generate(TALK.name).prompt(prompt).max_tokens(5).send().await.unwrap();
    ask("first").await;
    let before = cluster.member("press").resident_bytes();
    for prompt in ["a", "b", "c", "d", "e", "f", "g"] {
        ask(&prompt.repeat(9)).await;
    }
    let taken = cluster.member("press").resident_bytes().saturating_sub(before);
    assert!(taken < 20 << 20, "{taken} bytes");
}

/// As many minutes as `just long` says, or a few rounds.
#[tokio::test]
#[ignore = "a long run"]
async fn texts_of_all_lengths_and_callers_that_leave_take_no_more_memory_with_time() {
    let minutes = env::var("LINESIDE_LONG_MINUTES").map_or(0, |minutes| minutes.parse().unwrap());
    let name = env::var("LINESIDE_LONG_MODEL").unwrap_or_else(|_| TALK.name.to_owned());
    let model = [TALK, SMOLLM2].into_iter().find(|model| model.name == name).expect("talk or smollm2");
    let mut cluster = model.serve().await;
    let client = cluster.client(&["press"]).await;
    model.fill(&client).await;
    model.round(&client, 0).await;

    let first = cluster.member("press").resident_bytes();
    let growth_max = (first / 5).min(32 << 20);
    let begun = Instant::now();
    let mut round = 0;
    while round < 4 || begun.elapsed() < Duration::from_secs(60 * minutes) {
        round += 1;
        model.round(&client, round).await;
        let now = cluster.member("press").resident_bytes();
        let texts = round * CALLERS * model.texts as u64;
        println!(
            "{} s, {texts} texts: {} MiB, {} at first",
            begun.elapsed().as_secs(),
            now >> 20,
            first >> 20
        );
        assert!(now < first + growth_max, "{first} bytes at first, {now} after {round} rounds");
    }
}
