//! Tests with real `nats-server` processes.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Stdio,
};

use async_nats::{ConnectErrorKind, ConnectOptions, jetstream};
use lineside_testing::{PATIENCE, eventually};
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    net::{TcpListener, TcpStream},
    process::Command,
    sync::watch,
    task::JoinSet,
    time::timeout,
};

use super::{ServerConfig, ServerPorts, find_server_program, run_server, settings::USER};
use crate::server::ServerError;

/// Set for the process that [`a_server_ends_with_its_member`] kills: the directory of its server.
const MEMBER: &str = "LINESIDE_TEST_SERVER_DIRECTORY";

/// Contains special characters, to test escaping in the configuration file and in URLs.
const SECRET: &str = "a \"b\" }\n#é$x";

/// A member that can run a server.
struct Member {
    program: PathBuf,
    home: tempfile::TempDir,
    tasks: JoinSet<()>,
}

impl Member {
    fn new() -> Self {
        let program = find_server_program(None)
            .unwrap_or_else(|error| panic!("{error}\n  why: {}\n  fix: {}", error.why(), error.remedy()));
        Self { program, home: tempfile::tempdir().unwrap(), tasks: JoinSet::new() }
    }

    fn directory(&self) -> PathBuf {
        self.home.path().join("engine")
    }

    fn run(&mut self) -> watch::Receiver<Result<ServerPorts, ServerError>> {
        let (state, watched) = watch::channel(Err(ServerError::Starting));
        self.tasks.spawn(run_server(config(self.program.clone(), self.directory()), state));
        watched
    }

    /// Reads the server's pid from the name of its ports file.
    fn pid(&self) -> Pid {
        let names = fs::read_dir(self.directory()).unwrap().map(|entry| entry.unwrap().file_name());
        let name = names.filter_map(|name| name.into_string().ok()).find(|name| name.ends_with(".ports"));
        let name = name.unwrap();
        let (_, pid) = name.trim_end_matches(".ports").rsplit_once('_').unwrap();
        Pid::from_raw(pid.parse().unwrap()).unwrap()
    }
}

fn config(program: PathBuf, directory: PathBuf) -> ServerConfig {
    ServerConfig { program, directory, number: 1, routes: Vec::new(), secret: SECRET.to_owned() }
}

async fn ports(state: &mut watch::Receiver<Result<ServerPorts, ServerError>>) -> ServerPorts {
    let serves = timeout(PATIENCE, state.wait_for(Result::is_ok)).await;
    serves.expect("it serves in time").unwrap().clone().unwrap()
}

async fn connect(ports: ServerPorts, secret: &str) -> Result<async_nats::Client, async_nats::ConnectError> {
    let options = ConnectOptions::with_user_and_password(USER.to_owned(), secret.to_owned());
    options.connection_timeout(PATIENCE).connect(format!("127.0.0.1:{}", ports.clients)).await
}

/// Waits until no server uses the directory.
async fn wait_until_free(directory: &Path) {
    let lock = File::open(directory.join("server.lock")).unwrap();
    eventually("the server ends", async || lock.try_lock().is_ok()).await;
}

#[tokio::test]
#[ignore = "needs the network"]
async fn a_server_takes_who_knows_the_secret_and_nobody_else() {
    let mut member = Member::new();
    let mut state = member.run();
    let ports = ports(&mut state).await;
    let client = connect(ports, SECRET).await.unwrap();
    jetstream::new(client).query_account().await.expect("it stores");
    let refused = connect(ports, "guessed").await.unwrap_err();
    assert_eq!(refused.kind(), ConnectErrorKind::AuthorizationViolation);
    let settings = member.directory().join("server.conf");
    lineside_disk::check_secret(&settings).expect("only its owner can read the secret");
}

/// Returns a port that forwards to a server's route port, once that is known.
async fn forward(tasks: &mut JoinSet<()>, mut to: watch::Receiver<Result<ServerPorts, ServerError>>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((mut near, _)) = listener.accept().await {
            let Ok(ports) = to.borrow_and_update().clone() else { continue };
            connections.spawn(async move {
                let mut far = TcpStream::connect(("127.0.0.1", ports.routes)).await?;
                tokio::io::copy_bidirectional(&mut near, &mut far).await
            });
        }
    });
    port
}

#[tokio::test]
#[ignore = "needs the network"]
async fn three_servers_that_reach_each_other_by_forwarded_ports_keep_three_copies() {
    let mut member = Member::new();
    let (states, mut watched): (Vec<_>, Vec<_>) =
        (0..3).map(|_| watch::channel(Err(ServerError::Starting))).unzip();
    for (number, state) in (1..).zip(states) {
        let mut routes = Vec::new();
        for other in (1..=3).filter(|other| *other != number) {
            routes.push(forward(&mut member.tasks, watched[other - 1].clone()).await);
        }
        let directory = member.home.path().join(number.to_string());
        let config = ServerConfig { number, routes, ..config(member.program.clone(), directory) };
        member.tasks.spawn(run_server(config, state));
    }
    let client = connect(ports(&mut watched[1]).await, SECRET).await.unwrap();
    let mut jetstream = jetstream::new(client);
    let stream = || jetstream::stream::Config { name: "jobs".into(), num_replicas: 3, ..Default::default() };
    eventually("the three have found each other", async || {
        jetstream.get_or_create_stream(stream()).await.map(drop).map_err(|error| error.to_string())
    })
    .await;
    jetstream.set_timeout(PATIENCE);
    jetstream.publish("jobs", "one".into()).await.unwrap().await.unwrap();
}

#[tokio::test]
#[ignore = "needs the network"]
async fn a_server_that_is_killed_is_started_again() {
    let mut member = Member::new();
    let mut state = member.run();
    ports(&mut state).await;
    let killed = member.pid();
    kill_process(killed, Signal::KILL).unwrap();
    let why = timeout(PATIENCE, state.wait_for(Result::is_err)).await.unwrap().unwrap().clone().unwrap_err();
    assert!(why.to_string().starts_with("nats-server ended (signal: 9"), "{why}");
    connect(ports(&mut state).await, SECRET).await.unwrap();
    assert_ne!(member.pid(), killed);
}

#[tokio::test]
#[ignore = "needs the network"]
async fn a_server_ends_when_nobody_watches_it_or_when_it_is_dropped() {
    let mut member = Member::new();
    let mut state = member.run();
    ports(&mut state).await;
    drop(state);
    timeout(PATIENCE, member.tasks.join_next()).await.expect("it returns in time");
    wait_until_free(&member.directory()).await;

    // A new server in the same directory waits for its predecessor.
    let mut state = member.run();
    ports(&mut state).await;
    member.tasks.abort_all();
    let mut next = member.run();
    ports(&mut next).await;
    member.tasks.shutdown().await;
    wait_until_free(&member.directory()).await;
}

#[tokio::test]
#[ignore = "needs the network"]
async fn a_server_that_cannot_start_says_why() {
    let mut member = Member::new();
    fs::create_dir(member.directory()).unwrap();
    fs::write(member.directory().join("jetstream"), "no directory").unwrap();
    let mut state = member.run();
    let ended = state.wait_for(|state| matches!(state, Err(why) if why.to_string().contains("ended")));
    let why = timeout(PATIENCE, ended).await.unwrap().unwrap().clone().unwrap_err();
    assert!(
        why.to_string().contains("exit status: 1") && why.to_string().to_lowercase().contains("jetstream"),
        "{why}"
    );
}

#[tokio::test]
#[ignore = "needs the network"]
async fn a_server_ends_with_its_member() {
    if let Some(directory) = std::env::var_os(MEMBER) {
        let (state, _watched) = watch::channel(Err(ServerError::Starting));
        run_server(config(find_server_program(None).unwrap(), directory.into()), state).await;
        unreachable!("the child runs until it is killed");
    }
    let member = Member::new();
    let mut process = Command::new(std::env::current_exe().unwrap())
        .args(["--ignored", "--exact", "server::tests::a_server_ends_with_its_member"])
        .env(MEMBER, member.directory())
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let has_ports = || {
        let files = fs::read_dir(member.directory()).into_iter().flatten();
        files.filter_map(Result::ok).any(|file| file.path().extension().is_some_and(|is| is == "ports"))
    };
    eventually("the server has ports", async || has_ports()).await;
    process.kill().await.unwrap();
    wait_until_free(&member.directory()).await;
}
