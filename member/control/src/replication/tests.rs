//! Programs on one member reach the server on another one, over real connections on loopback.

use std::{net::Ipv4Addr, path::Path, sync::Arc};

use lineside_certs::{Authority, Identity, Subject};
use lineside_jobs::ServerPorts;
use lineside_mesh::{Destination, Incoming, Mesh, MeshConfig, Served, Service, testing::TestPresence};
use lineside_testing::{PATIENCE, eventually};
use lineside_wire::{EngineConnectParams, EnginePort, Fault, FaultCode, Role, method, wall_clock};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::{Instant, timeout},
};

use super::{
    forwarder::{Forwarder, Ways},
    local_server::{LocalServer, Serving, UNREACHABLE_FOR},
    plan::{Place, Plan},
    supervisor::stores,
};

/// A member that answers nothing else; of an earlier release where it has no server to speak of.
struct OneMethod(Option<Arc<LocalServer>>);

impl Service for OneMethod {
    fn serve(&self, call: Incoming) -> Served {
        match &self.0 {
            Some(here) if call.method == method::JOBS_ENGINE_CONNECT => here.serve(call),
            _ => {
                call.reply.fail(&Fault::new(FaultCode::MethodNotFound, "there is no such method"), None);
                Served::Done
            }
        }
    }
}

struct Member {
    mesh: Mesh,
    at: Destination,
    here: Arc<LocalServer>,
}

impl Member {
    fn start(authority: &Authority, home: &Path, name: &str, is_new: bool) -> Self {
        lineside_mesh::testing::set_patient(true);
        let issued = authority.issue(&Subject::new(Role::Node, name), wall_clock()).unwrap();
        Identity::store(&home.join(name), &issued).unwrap();
        let identity = Arc::new(Identity::load(&home.join(name)).unwrap());
        let here = Arc::new(LocalServer::default());
        let service = Arc::new(OneMethod(is_new.then(|| Arc::clone(&here))));
        let config = MeshConfig::listening((Ipv4Addr::LOCALHOST, 0).into());
        let presence = Arc::new(TestPresence::of(&identity));
        let mesh = Mesh::bind(config, Arc::clone(&identity), presence, service).unwrap();
        let at = Destination { node: identity.node(), address: mesh.local_addr() };
        Self { mesh, at, here }
    }

    /// Has a server here, which knows no others.
    fn serve(&self, number: u8, ports: ServerPorts) {
        self.here.set(Some(Serving { number, ports: Some(ports), others: Vec::new() }));
    }

    /// What people are told if it stays as it is.
    fn problem(&self) -> Option<String> {
        assert_eq!(self.here.problem(Instant::now()), None, "it may be over in a moment");
        self.here.problem(Instant::now() + UNREACHABLE_FOR)
    }

    /// A port here that leads to the first server, wherever that is.
    async fn forwarder(&self, place: Place, port: EnginePort) -> (Forwarder, watch::Sender<Arc<Plan>>) {
        let (plans, plan) = watch::channel(Arc::new(plan(place)));
        let ways = Ways { mesh: self.mesh.clone(), plan, here: Arc::clone(&self.here) };
        (Forwarder::open(&ways, EngineConnectParams { server: 1, port }).await.unwrap(), plans)
    }
}

fn plan(place: Place) -> Plan {
    Plan { names: vec!["press".to_owned()], places: vec![place], is_named: true, problem: None }
}

/// A server that says "INFO" first, as NATS does, and sends back what it gets.
async fn server(tasks: &mut JoinSet<()>) -> ServerPorts {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let clients = listener.local_addr().unwrap().port();
    tasks.spawn(async move {
        loop {
            let (mut socket, _) = listener.accept().await.unwrap();
            socket.write_all(b"INFO ").await.unwrap();
            let (mut read, mut write) = socket.split();
            drop(tokio::io::copy(&mut read, &mut write).await);
        }
    });
    ServerPorts { clients, routes: clients }
}

#[tokio::test]
async fn a_server_says_whether_it_still_stores() {
    for (greeting, told) in [
        ("INFO {\"version\":\"2.15.1\",\"jetstream\":true}\r\n", Some(true)),
        ("INFO {\"version\":\"2.15.1\"} \r\n", Some(false)),
        ("HTTP/1.1 400 Bad Request\r\n", None),
        ("", None),
    ] {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let greet =
            async { listener.accept().await.unwrap().0.write_all(greeting.as_bytes()).await.unwrap() };
        let (stores, ()) = tokio::join!(stores(port), greet);
        assert_eq!(stores.ok(), told, "{greeting}");
    }
}

/// What comes back of a word.
async fn say(port: u16, word: &str) -> std::io::Result<String> {
    let mut socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    socket.write_all(word.as_bytes()).await?;
    socket.shutdown().await?;
    let mut answer = String::new();
    timeout(PATIENCE, socket.read_to_string(&mut answer)).await.expect("the end comes")?;
    Ok(answer)
}

#[tokio::test]
async fn a_port_leads_to_the_server_wherever_it_is() {
    let home = tempfile::tempdir().unwrap();
    let authority = Authority::create(&home.path().join("ca"), "floor", wall_clock()).unwrap();
    let [press, weld] = ["press", "weld"].map(|name| Member::start(&authority, home.path(), name, true));
    let mut tasks = JoinSet::new();
    let (forwarder, plans) = weld.forwarder(Place::There(press.at), EnginePort::Clients).await;
    assert!(say(forwarder.port, "too early").await.is_err(), "a reset, not an end");
    press.serve(2, server(&mut tasks).await);
    assert!(say(forwarder.port, "another number").await.is_err());
    assert!(weld.problem().is_some_and(|problem| problem.contains("in another order")));
    press.serve(1, server(&mut tasks).await);
    assert_eq!(say(forwarder.port, "a job").await.unwrap(), "INFO a job");
    // The settings name this member in the place of that one.
    plans.send_replace(Arc::new(plan(Place::Here)));
    assert!(say(forwarder.port, "not yet").await.is_err());
    weld.serve(1, server(&mut tasks).await);
    press.mesh.shutdown().await;
    assert_eq!(say(forwarder.port, "a job").await.unwrap(), "INFO a job");
    assert_eq!(weld.problem(), None);
}

#[tokio::test]
async fn the_server_of_a_member_that_was_replaced_does_not_reach_the_others() {
    let home = tempfile::tempdir().unwrap();
    let authority = Authority::create(&home.path().join("ca"), "floor", wall_clock()).unwrap();
    let [press, weld] = ["press", "weld"].map(|name| Member::start(&authority, home.path(), name, true));
    let mut tasks = JoinSet::new();
    let ports = server(&mut tasks).await;
    press.serve(1, ports);
    let (forwarder, _plans) = weld.forwarder(Place::There(press.at), EnginePort::Routes).await;
    assert!(say(forwarder.port, "a vote").await.is_err());
    assert!(weld.problem().is_some_and(|problem| problem.contains("lineside jobs engine add")));
    press.here.set(Some(Serving { number: 1, ports: Some(ports), others: vec![weld.at.node] }));
    assert_eq!(say(forwarder.port, "a vote").await.unwrap(), "INFO a vote");
}

#[tokio::test]
async fn a_member_of_an_earlier_release_is_a_problem_until_it_is_upgraded() {
    let home = tempfile::tempdir().unwrap();
    let authority = Authority::create(&home.path().join("ca"), "floor", wall_clock()).unwrap();
    let old = Member::start(&authority, home.path(), "press", false);
    let weld = Member::start(&authority, home.path(), "weld", true);
    let (forwarder, plans) = weld.forwarder(Place::There(old.at), EnginePort::Clients).await;
    assert!(say(forwarder.port, "a job").await.is_err());
    let problem = weld.problem().expect("a person has to know");
    assert!(problem.starts_with("press, ") && problem.contains("upgrade it"), "{problem}");
    let new = Member::start(&authority, home.path(), "upgraded", true);
    let mut tasks = JoinSet::new();
    new.serve(1, server(&mut tasks).await);
    plans.send_replace(Arc::new(plan(Place::There(new.at))));
    assert_eq!(say(forwarder.port, "a job").await.unwrap(), "INFO a job");
    eventually("the problem ends", async || weld.problem().is_none()).await;
}
