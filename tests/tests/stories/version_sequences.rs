//! Random commands on a model's versions: after each, every route of three members agrees with a small oracle.

use lineside_tests::{TestCluster, eventually, released_binary};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};

use super::{
    canaries::{GENERATE, INFER, renamed},
    copying::{empty, serves},
    updates::{put, run, start_each},
};

const MEMBERS: [&str; 3] = ["paint", "press", "weld"];

#[derive(Clone, Copy, Debug)]
enum Step {
    Push,
    Canary,
    Abort,
    Promote,
    Rollback,
    /// `rollback --to` a failed version.
    Name(usize),
    Remove(usize),
    Restart(&'static str),
    Upgrade(&'static str),
}

/// The state of each version, by its number.
struct Oracle(Vec<&'static str>);

impl Oracle {
    fn last(&self, state: &str) -> Option<usize> {
        self.0.iter().rposition(|own| *own == state)
    }

    /// Returns whether the step changes a state.
    fn apply(&mut self, step: Step) -> bool {
        let (serving, canary) = (self.last("good"), self.last("canary"));
        let states = &mut self.0;
        match (step, serving, canary) {
            (Step::Push, ..) | (Step::Canary, Some(_), _) => {
                canary.into_iter().for_each(|canary| states[canary] = "failed");
                states.push(if matches!(step, Step::Push) { "good" } else { "canary" });
            }
            (Step::Abort, _, Some(canary)) => states[canary] = "failed",
            (Step::Promote, _, Some(canary)) => states[canary] = "good",
            (Step::Rollback, _, Some(canary)) => states[canary] = "rolled back",
            (Step::Rollback, Some(at), None) if states[..at].contains(&"good") => states[at] = "rolled back",
            (Step::Name(at), ..) => {
                let above = states[at..].iter_mut().filter(|state| ["good", "canary"].contains(state));
                above.for_each(|state| *state = "rolled back");
                states[at] = "good";
            }
            (Step::Remove(at), Some(old), Some(new)) if at == old => {
                (states[old], states[new]) = ("removed", "good");
            }
            (Step::Remove(at), ..) if states[at] != "removed" => states[at] = "removed",
            _ => return false,
        }
        true
    }

    fn draw(&self, rng: &mut StdRng) -> Step {
        match rng.random_range(0..13) {
            0 | 1 => Step::Push,
            2..=4 => Step::Canary,
            5 | 6 => Step::Abort,
            7 => Step::Promote,
            8 => Step::Rollback,
            9 => self.last("failed").map_or(Step::Rollback, Step::Name),
            10 | 11 => Step::Remove(rng.random_range(self.0.len().saturating_sub(3)..self.0.len())),
            _ => Step::Restart(MEMBERS[rng.random_range(0..3)]),
        }
    }
}

struct Plant {
    cluster: TestCluster,
    oracle: Oracle,
    /// The members that run the release.
    released: Vec<&'static str>,
}

impl Plant {
    async fn start(released: &[&'static str]) -> Self {
        let mut cluster = TestCluster::empty(&[]).await;
        let binary = |name| released.contains(&name).then(released_binary);
        let plans = MEMBERS.map(|name| empty(&cluster, name).with_binary(binary(name).as_deref()));
        start_each(&mut cluster, plans).await;
        // There is no version 0.
        Self { cluster, oracle: Oracle(vec!["removed"]), released: released.to_vec() }
    }

    async fn take(&mut self, step: Step, at: &str) {
        println!("{step:?} at {at}, after {:?}", self.oracle.0);
        // The name of its output tells a version in metadata too.
        let model = renamed(b"sum", format!("{:03}", self.oracle.0.len()).as_bytes());
        let file = put(&self.cluster.path("laptop/add.onnx"), &model);
        let command = match step {
            Step::Push => format!("models push {file}"),
            Step::Canary => format!("models push {file} --canary 1"),
            Step::Abort => "rollout abort add".to_owned(),
            Step::Promote => "rollout promote add".to_owned(),
            Step::Rollback => "models rollback add".to_owned(),
            Step::Name(version) => format!("models rollback add --to {version}"),
            Step::Remove(version) => format!("models rm add --version {version}"),
            Step::Restart(name) | Step::Upgrade(name) => {
                self.released.retain(|other| *other != name || matches!(step, Step::Restart(_)));
                let binary = self.released.contains(&name).then(released_binary);
                self.cluster.member_mut(name).kill();
                self.cluster.restart_as(name, |plan| plan.with_binary(binary.as_deref())).await;
                return self.check(at).await;
            }
        };
        let ended = self.cluster.lineside(at, &Vec::from_iter(command.split(' '))).await;
        let has_changed = ended.code == Some(0) && !ended.stderr.contains("no canary of");
        assert_eq!(has_changed, self.oracle.apply(step), "{ended:?}");
        self.check(at).await;
    }

    async fn check(&self, at: &str) {
        let (serving, canary) = (self.oracle.last("good"), self.oracle.last("canary"));
        let loaded = Vec::from_iter(serving.into_iter().chain(canary).map(|version| version as u64));
        for name in MEMBERS {
            serves(&self.cluster, name, "add", &loaded).await;
            for other in MEMBERS {
                let announces = |row: &lineside_wire::MemberRow| {
                    let shared = row.member.iter().flat_map(|member| &member.shared);
                    let copies = shared.flat_map(|shared| &shared.copies).filter(|copy| copy.serves);
                    let mut versions = Vec::from_iter(copies.map(|copy| copy.version.0));
                    versions.sort_unstable();
                    row.state == "alive" && versions == loaded
                };
                self.cluster.sees(other, name, "announces these versions", announces).await;
            }
        }
        for name in MEMBERS {
            eventually(&format!("the routes of {name} agree"), async || self.routes(name, &loaded).await)
                .await;
        }
        eventually("the history agrees", async || self.history(at).await).await;
    }

    async fn routes(&self, name: &str, loaded: &[u64]) -> Result<(), String> {
        let mut http = self.cluster.http(name);
        let mut responses = Vec::new();
        let rpc = json!({"jsonrpc": "2.0", "id": 1, "method": "models.get", "params": {"model": "add"}});
        for (route, body) in [("infer", INFER), ("generate", GENERATE)] {
            let response = http.post(&format!("/v2/models/add/{route}"), &[], body).await.unwrap();
            responses.push((response, "/model_version", loaded));
        }
        let described = &loaded[..loaded.len().min(1)];
        for (route, field) in [("", "/outputs/0/name"), ("/config", "/output/0/name")] {
            responses.push((http.get(&format!("/v2/models/add{route}")).await.unwrap(), field, described));
        }
        if !loaded.is_empty() {
            let response =
                http.post("/rpc", &[("content-type", "application/json")], rpc.to_string().as_bytes()).await;
            responses.push((response.unwrap(), "/result/version", described));
        }
        for (response, field, allowed) in responses {
            let version =
                response.json().pointer(field).and_then(Value::as_str).and_then(|it| it.parse().ok());
            let is_right = match version {
                Some(version) => allowed.contains(&version),
                None => {
                    loaded.is_empty()
                        && (response.status == 404
                            || response.status == 503 && self.oracle.last("failed").is_some())
                }
            };
            if !is_right {
                return Err(format!("{field} is not of {allowed:?}: {}", response.text()));
            }
        }
        Ok(())
    }

    async fn history(&self, at: &str) -> Result<(), String> {
        let history = run(&self.cluster, at, &["models", "history", "add"]).await;
        let expected = self.oracle.0.iter().enumerate().skip(1).rev().map(|(version, state)| match *state {
            "good" if Some(version) == self.oracle.last("good") => "serving",
            "good" => "retired",
            state => state,
        });
        let rows = history.lines().skip(1).take_while(|line| !line.is_empty());
        let shown = rows.filter_map(|line| line.split("  ").filter(|cell| !cell.is_empty()).nth(1));
        if shown.map(str::trim).eq(expected) { Ok(()) } else { Err(history) }
    }
}

async fn run_sequences(count: u64, steps: usize) {
    for seed in lineside_testing::seeds(count) {
        println!("seed {seed}");
        let (mut rng, mut plant) = (StdRng::seed_from_u64(seed), Plant::start(&[]).await);
        plant.take(Step::Push, "press").await;
        for _ in 0..steps {
            plant.take(plant.oracle.draw(&mut rng), MEMBERS[rng.random_range(0..3)]).await;
        }
    }
}

#[tokio::test]
async fn every_route_agrees_on_the_serving_version() {
    run_sequences(1, 25).await;
}

#[tokio::test]
#[ignore = "many version sequences"]
async fn every_route_agrees_in_many_sequences() {
    run_sequences(8, 40).await;
}

#[tokio::test]
#[ignore = "needs released binaries"]
async fn members_upgrade_in_the_middle_of_a_canary_and_a_mixed_cluster_agrees() {
    use Step::{Abort, Canary, Name, Promote, Push, Remove, Restart, Rollback, Upgrade};
    let mut plant = Plant::start(&MEMBERS).await;
    let released = [Push, Canary, Abort, Push, Canary];
    let mixed =
        [Upgrade("weld"), Abort, Promote, Push, Restart("paint"), Remove(5), Rollback, Name(2), Canary];
    for step in
        released.into_iter().chain(mixed).chain([Upgrade("paint"), Promote, Upgrade("press"), Rollback])
    {
        plant.take(step, "press").await;
    }
}
