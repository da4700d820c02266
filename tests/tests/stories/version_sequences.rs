//! Random commands on a model's versions: after each, every route of three members agrees with a small oracle.
//!
//! Requests run throughout. None that is sent after a command has returned gets a version that the command withdrew.

mod traffic;

use lineside_tests::{TestCluster, eventually, released_binary};
use lineside_wire::MemberRow;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};

use self::traffic::Traffic;
use super::{
    canaries::{GENERATE, INFER, renamed},
    copying::empty,
    updates::{put, run, start_each},
};

const MEMBERS: [&str; 3] = ["paint", "press", "weld"];

/// The member that lacks the label of a placed version.
const UNLABELLED: &str = "press";

#[derive(Clone, Copy, Debug)]
enum Step {
    Push,
    /// A push with `place`.
    Place,
    /// Files in the repository of the member that takes the step, with `place` or without.
    Copy(bool),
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

/// A member that misses a step. `weld` never does, so that a running member has every version.
#[derive(Clone, Copy, Debug)]
enum Away {
    Off(&'static str),
    Frozen(&'static str),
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
            (Step::Push | Step::Place | Step::Copy(_), ..) | (Step::Canary, Some(_), _) => {
                canary.into_iter().for_each(|canary| states[canary] = "failed");
                states.push(if matches!(step, Step::Canary) { "canary" } else { "good" });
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
        match rng.random_range(0..16) {
            0 => Step::Push,
            1 | 13 => Step::Place,
            14 => Step::Copy(rng.random()),
            2..=4 => Step::Canary,
            5 | 6 => Step::Abort,
            7 => Step::Promote,
            8 | 15 => Step::Rollback,
            9 => self.last("failed").map_or(Step::Rollback, Step::Name),
            10 | 11 => Step::Remove(rng.random_range(self.0.len().saturating_sub(3)..self.0.len())),
            _ => Step::Restart(MEMBERS[rng.random_range(0..3)]),
        }
    }
}

struct Plant {
    cluster: TestCluster,
    oracle: Oracle,
    /// Whether each version has a `place`, by its number.
    placed: Vec<bool>,
    /// The members that run the release.
    released: Vec<&'static str>,
    traffic: Traffic,
}

impl Plant {
    async fn start(released: &[&'static str], on_demand: &[&str]) -> Self {
        let mut cluster = TestCluster::empty(&[]).await;
        let plans = MEMBERS.map(|name| {
            let plan =
                empty(&cluster, name).with_binary(released.contains(&name).then(released_binary).as_deref());
            let plan = plan
                .set("node.on_demand", on_demand.contains(&name))
                .set("node.old_versions", 64)
                .detecting();
            if name == UNLABELLED { plan } else { plan.set("member.labels", "line=4") }
        });
        start_each(&mut cluster, plans).await;
        let gateways = MEMBERS.map(|name| cluster.member(name).http_address());
        let traffic = Traffic::start(&gateways, cluster.client(&MEMBERS).await);
        // There is no version 0.
        Self {
            cluster,
            oracle: Oracle(vec!["removed"]),
            placed: vec![false],
            released: released.to_vec(),
            traffic,
        }
    }

    async fn take(&mut self, step: Step, at: &str, away: Option<Away>) {
        println!("{step:?} at {at} with {away:?}, after {:?} {:?}", self.oracle.0, self.placed);
        if let Some(away @ (Away::Off(name) | Away::Frozen(name))) = away {
            let member = self.cluster.member_mut(name);
            if matches!(away, Away::Off(_)) {
                member.kill();
            } else {
                member.pause();
            }
            // Commands go to `paint` while it counts as alive. `press` misses them at once.
            if name == "paint" {
                self.cluster.sees(at, name, "is away", |row| row.state != "alive").await;
            }
        }
        self.command(step, at).await;
        match away {
            Some(Away::Off(name)) => self.cluster.restart(name).await,
            Some(Away::Frozen(name)) => {
                self.traffic.leave_request_at(self.cluster.member(name).http_address()).await;
                self.cluster.member_mut(name).resume();
            }
            None => {}
        }
        self.check(at).await;
        self.traffic.check();
    }

    async fn command(&mut self, step: Step, at: &str) {
        let next = self.oracle.0.len();
        let is_placed = match step {
            Step::Canary => self.oracle.last("good").is_some_and(|serving| self.placed[serving]),
            Step::Copy(is_placed) => is_placed && at != UNLABELLED,
            _ => matches!(step, Step::Place),
        };
        let folder = self.cluster.path("laptop/add");
        // The name of its output tells a version in metadata too.
        put(&folder.join("model.onnx"), &renamed(b"sum", format!("{next:03}").as_bytes()));
        put(&folder.join("model.toml"), if is_placed { b"place = 'line=4'" } else { b"" });
        self.placed.resize(next, false);
        self.placed.push(is_placed);
        let command = match step {
            Step::Push | Step::Place => format!("models push {}", folder.display()),
            Step::Canary => format!("models push {} --canary 1", folder.display()),
            Step::Abort => "rollout abort add".to_owned(),
            Step::Promote => "rollout promote add".to_owned(),
            Step::Rollback => "models rollback add".to_owned(),
            Step::Name(version) => {
                self.traffic.allow(version);
                format!("models rollback add --to {version}")
            }
            Step::Remove(version) => format!("models rm add --version {version}"),
            Step::Copy(_) => {
                let model = self.cluster.path(&format!("{at}-own/add"));
                std::fs::create_dir_all(&model).unwrap();
                std::fs::rename(folder, model.join(next.to_string())).unwrap();
                self.oracle.apply(step);
                return;
            }
            Step::Restart(name) | Step::Upgrade(name) => {
                self.released.retain(|other| *other != name || matches!(step, Step::Restart(_)));
                let binary = self.released.contains(&name).then(released_binary);
                self.cluster.member_mut(name).kill();
                return self.cluster.restart_as(name, |plan| plan.with_binary(binary.as_deref())).await;
            }
        };
        let ended = self.cluster.lineside(at, &Vec::from_iter(command.split(' '))).await;
        let has_changed = ended.code == Some(0) && !ended.stderr.contains("no canary of");
        let before = self.oracle.0.clone();
        assert_eq!(has_changed, self.oracle.apply(step), "{ended:?}");
        let withdraws = matches!(step, Step::Abort | Step::Rollback | Step::Name(_) | Step::Remove(_));
        for (version, (before, now)) in before.iter().zip(&self.oracle.0).enumerate() {
            if withdraws && self.released.is_empty() && before != now && *now != "good" {
                self.traffic.forbid(version);
            }
        }
    }

    async fn check(&self, at: &str) {
        let (serving, canary) = (self.oracle.last("good"), self.oracle.last("canary"));
        let loaded = Vec::from_iter(serving.into_iter().chain(canary).map(|version| version as u64));
        for name in MEMBERS {
            let is_excluded = name == UNLABELLED && serving.is_some_and(|serving| self.placed[serving]);
            let expected = if is_excluded { &[][..] } else { &loaded };
            let has_them = |row: &MemberRow| {
                let shared = row.member.iter().flat_map(|member| &member.shared);
                let copies = shared.flat_map(|shared| &shared.copies).filter(|copy| copy.serves);
                let mut announced = Vec::from_iter(copies.map(|copy| copy.version.0));
                announced.sort_unstable();
                let models =
                    row.member.iter().flat_map(|member| &member.models).filter(|it| it.takes_requests());
                row.state == "alive" && announced == expected && models.map(|it| it.version.0).eq(announced)
            };
            for other in MEMBERS {
                self.cluster.sees(other, name, &format!("serves and announces {expected:?}"), has_them).await;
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
        let mut rng = StdRng::seed_from_u64(seed);
        let on_demand = Vec::from_iter(MEMBERS.into_iter().filter(|_| rng.random_bool(0.4)));
        println!("on demand: {on_demand:?}");
        let mut plant = Plant::start(&[], &on_demand).await;
        plant.take(Step::Push, "press", None).await;
        for _ in 0..steps {
            let (step, at) = (plant.oracle.draw(&mut rng), MEMBERS[rng.random_range(0..3)]);
            let absent = MEMBERS[rng.random_range(0..2)];
            let away = [Away::Off(absent), Away::Frozen(absent)].get(rng.random_range(0..5)).copied();
            plant.take(step, at, away.filter(|_| absent != at && !matches!(step, Step::Restart(_)))).await;
        }
        plant.traffic.assert_every_caller_was_served();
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
    let mut plant = Plant::start(&MEMBERS, &[]).await;
    let released = [Push, Canary, Abort, Push, Canary];
    let mixed =
        [Upgrade("weld"), Abort, Promote, Push, Restart("paint"), Remove(5), Rollback, Name(2), Canary];
    for step in
        released.into_iter().chain(mixed).chain([Upgrade("paint"), Promote, Upgrade("press"), Rollback])
    {
        plant.take(step, "press", None).await;
    }
}
