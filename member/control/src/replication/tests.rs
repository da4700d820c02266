//! Programs on one member reach the server on another one, over real connections on loopback.

use std::{net::Ipv4Addr, path::Path, sync::Arc};

use lineside_certs::{Authority, Identity, Subject};
use lineside_jobs::ServerPorts;
use lineside_mesh::{Destination, Incoming, Mesh, MeshConfig, Served, Service, testing::TestPresence};
use lineside_testing::{PATIENCE, eventually};
use lineside_wire::{Fault, FaultCode, ReplicationConnectParams, ReplicationPort, Role, method, wall_clock};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::{Instant, timeout},
};

use super::{
    forwarder::{Connector, Forwarder},
    local_server::{LocalServer, ServerInfo, UNREACHABLE_GRACE},
    plan::{Location, Plan},
    supervisor::has_storage,
};

/// A service with only `jobs.engine.connect`. Without a server, it lacks that method.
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

    /// Registers a local server without peers.
    fn serve(&self, number: u8, ports: ServerPorts) {
        self.here.set(Some(ServerInfo { number, ports: Some(ports), others: Vec::new() }));
    }

    /// Returns the problem that would be reported after the grace period.
    fn problem(&self) -> Option<String> {
        assert_eq!(self.here.problem(Instant::now()), None, "it may be over in a moment");
        self.here.problem(Instant::now() + UNREACHABLE_GRACE)
    }

    /// Opens a forwarder to server 1 at `location`.
    async fn forwarder(
        &self,
        location: Location,
        port: ReplicationPort,
    ) -> (Forwarder, watch::Sender<Arc<Plan>>) {
        let (plans, plan) = watch::channel(Arc::new(plan(location)));
        let connector = Connector { mesh: self.mesh.clone(), plan, here: Arc::clone(&self.here) };
        (Forwarder::open(&connector, ReplicationConnectParams { server: 1, port }).await.unwrap(), plans)
    }
}

fn plan(location: Location) -> Plan {
    Plan { names: vec!["press".to_owned()], locations: vec![location], is_named: true, problem: None }
}

/// Starts an echo server that first sends "INFO", as NATS does.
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
    for (greeting, expected) in [
        ("INFO {\"version\":\"2.15.1\",\"jetstream\":true}\r\n", Some(true)),
        ("INFO {\"version\":\"2.15.1\"} \r\n", Some(false)),
        ("HTTP/1.1 400 Bad Request\r\n", None),
        ("", None),
    ] {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let greet =
            async { listener.accept().await.unwrap().0.write_all(greeting.as_bytes()).await.unwrap() };
        let (has_storage, ()) = tokio::join!(has_storage(port), greet);
        assert_eq!(has_storage.ok(), expected, "{greeting}");
    }
}

/// Sends `message`, and returns the whole response.
async fn round_trip(port: u16, message: &str) -> std::io::Result<String> {
    let mut socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    socket.write_all(message.as_bytes()).await?;
    socket.shutdown().await?;
    let mut response = String::new();
    timeout(PATIENCE, socket.read_to_string(&mut response)).await.expect("the end comes")?;
    Ok(response)
}

#[tokio::test]
async fn a_port_leads_to_the_server_wherever_it_is() {
    let home = tempfile::tempdir().unwrap();
    let authority = Authority::create(&home.path().join("ca"), "floor", wall_clock()).unwrap();
    let [press, weld] = ["press", "weld"].map(|name| Member::start(&authority, home.path(), name, true));
    let mut tasks = JoinSet::new();
    let (forwarder, plans) = weld.forwarder(Location::Remote(press.at), ReplicationPort::Clients).await;
    assert!(round_trip(forwarder.port, "too early").await.is_err(), "a reset, not an end");
    press.serve(2, server(&mut tasks).await);
    assert!(round_trip(forwarder.port, "another number").await.is_err());
    assert!(weld.problem().is_some_and(|problem| problem.contains("in another order")));
    press.serve(1, server(&mut tasks).await);
    assert_eq!(round_trip(forwarder.port, "a job").await.unwrap(), "INFO a job");
    // The settings move the server from press to weld.
    plans.send_replace(Arc::new(plan(Location::Local)));
    assert!(round_trip(forwarder.port, "not yet").await.is_err());
    weld.serve(1, server(&mut tasks).await);
    press.mesh.shutdown().await;
    assert_eq!(round_trip(forwarder.port, "a job").await.unwrap(), "INFO a job");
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
    let (forwarder, _plans) = weld.forwarder(Location::Remote(press.at), ReplicationPort::Routes).await;
    assert!(round_trip(forwarder.port, "a vote").await.is_err());
    assert!(weld.problem().is_some_and(|problem| problem.contains("lineside jobs engine add")));
    press.here.set(Some(ServerInfo { number: 1, ports: Some(ports), others: vec![weld.at.node] }));
    assert_eq!(round_trip(forwarder.port, "a vote").await.unwrap(), "INFO a vote");
}

#[tokio::test]
async fn a_member_without_the_method_is_a_problem_until_it_is_upgraded() {
    let home = tempfile::tempdir().unwrap();
    let authority = Authority::create(&home.path().join("ca"), "floor", wall_clock()).unwrap();
    let old = Member::start(&authority, home.path(), "press", false);
    let weld = Member::start(&authority, home.path(), "weld", true);
    let (forwarder, plans) = weld.forwarder(Location::Remote(old.at), ReplicationPort::Clients).await;
    assert!(round_trip(forwarder.port, "a job").await.is_err());
    let problem = weld.problem().expect("a person has to know");
    assert!(problem.starts_with("press, ") && problem.contains("upgrade it"), "{problem}");
    let new = Member::start(&authority, home.path(), "upgraded", true);
    let mut tasks = JoinSet::new();
    new.serve(1, server(&mut tasks).await);
    plans.send_replace(Arc::new(plan(Location::Remote(new.at))));
    assert_eq!(round_trip(forwarder.port, "a job").await.unwrap(), "INFO a job");
    eventually("the problem ends", async || weld.problem().is_none()).await;
}
