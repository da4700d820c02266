//! Members of one cluster on loopback, each with a certificate of its own and a service that echoes.

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use lineside_certs::{Authority, Identity, Subject};
use lineside_mesh::{
    BindError, Destination, Incoming, Mesh, MeshConfig, NotSent, Outbound, Served, Service,
    testing::{Seen, TestPresence, set_patient},
};
use lineside_testing::{PATIENCE, eventually};
use lineside_wire::{
    ClusterId, Datatype, Empty, LoadReport, MemberRow, MemberState, MembersResult, ModelInfo, ModelState,
    ModelVersion, NodeId, PayloadBuilder, Role, RunReport, TensorSpec, decode_part, method, testing,
    wall_clock,
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy, split},
    sync::mpsc,
    time::timeout,
};

pub(crate) struct TestCluster {
    pub(crate) home: TempDir,
    pub(crate) authority: Authority,
}

impl TestCluster {
    pub(crate) fn new() -> Self {
        set_patient(true);
        let home = tempfile::tempdir().unwrap();
        let authority = Authority::create(&home.path().join("ca"), "floor", wall_clock()).unwrap();
        Self { home, authority }
    }

    pub(crate) fn identity(&self, role: Role, name: &str) -> Arc<Identity> {
        let directory = self.home.path().join(name);
        if !directory.exists() {
            let issued = self.authority.issue(&Subject::new(role, name), wall_clock()).unwrap();
            Identity::store(&directory, &issued).unwrap();
        }
        Arc::new(Identity::load(&directory).unwrap())
    }

    pub(crate) fn member(&self, name: &str) -> Member {
        self.member_at(Role::Node, name, ([127, 0, 0, 1], 0).into()).unwrap()
    }

    pub(crate) fn member_at(&self, role: Role, name: &str, address: SocketAddr) -> Result<Member, BindError> {
        Member::start(self.identity(role, name), MeshConfig::listening(address))
    }

    pub(crate) fn caller(&self, role: Role, name: &str) -> Member {
        Member::start(self.identity(role, name), MeshConfig::dialling()).unwrap()
    }
}

/// A packet that makes whoever gets it panic.
pub(crate) const POISON: &[u8] = b"poison";

pub(crate) struct Member {
    pub(crate) mesh: Mesh,
    pub(crate) identity: Arc<Identity>,
    pub(crate) seen: mpsc::Receiver<Seen>,
    pub(crate) held: Arc<OpenCalls>,
}

impl Member {
    pub(crate) fn start(identity: Arc<Identity>, config: MeshConfig) -> Result<Self, BindError> {
        let as_member = identity.role().is_member();
        Self::start_as(as_member, identity, config)
    }

    pub(crate) fn start_as(
        as_member: bool,
        identity: Arc<Identity>,
        config: MeshConfig,
    ) -> Result<Self, BindError> {
        let cluster = identity.cluster();
        let presence = if as_member { TestPresence::of(&identity) } else { TestPresence::guest(cluster) };
        Self::start_with(presence, identity, config)
    }

    pub(crate) fn start_with(
        presence: TestPresence,
        identity: Arc<Identity>,
        config: MeshConfig,
    ) -> Result<Self, BindError> {
        let (tell, seen) = mpsc::channel(256);
        let held = Arc::new(OpenCalls::default());
        let presence = Arc::new(presence.on_seen(move |seen| {
            assert!(
                !matches!(&seen, Seen::Gossip(_, packet) if packet == POISON),
                "a defect in what takes gossip"
            );
            drop(tell.try_send(seen));
        }));
        let service = Arc::new(Echo { held: Arc::clone(&held) });
        let mesh = Mesh::bind(config, Arc::clone(&identity), presence, service)?;
        Ok(Self { mesh, identity, seen, held })
    }

    pub(crate) fn destination(&self) -> Destination {
        Destination { node: self.identity.node(), address: self.mesh.local_addr() }
    }

    pub(crate) async fn sees(&mut self, wanted: &Seen) {
        let search = async { while self.seen.recv().await.expect("the witness lives").ne(wanted) {} };
        timeout(PATIENCE, search).await.unwrap_or_else(|_| panic!("{wanted:?} was never seen"));
    }
}

/// Calls that the service keeps open.
#[derive(Default)]
pub(crate) struct OpenCalls {
    pub(crate) calls: Mutex<Vec<Incoming>>,
    /// Items of streamed results that were made, and streamed results that have ended.
    pub(crate) made: AtomicU64,
    pub(crate) pings: AtomicU64,
    pub(crate) ended: AtomicU64,
}

impl OpenCalls {
    pub(crate) async fn until_one(&self) {
        eventually("a call arrives", async || !self.calls.lock().unwrap().is_empty()).await;
    }

    /// Waits until this many streamed results have ended, however they did.
    pub(crate) async fn until_ended(&self, count: u64) {
        eventually("the streamed results end", async || count <= self.ended.load(SeqCst)).await;
    }

    /// Sends this many numbers, each with tensors of so many bytes, then the end.
    pub(crate) async fn count(self: Arc<Self>, mut call: Incoming) {
        let _end = EndCounter(Arc::clone(&self));
        let (count, bytes): (u64, usize) = decode_part(&call.params).unwrap();
        for number in 0..count {
            let mut payload = PayloadBuilder::new();
            payload.push(vec![7; bytes].into());
            match call.reply.item(&number, payload).await {
                Ok(()) => self.made.fetch_add(1, SeqCst),
                Err(NotSent::Gone) => return,
                Err(NotSent::TooLong(fault)) => return call.reply.fail(&fault, None),
            };
        }
        call.reply.answer(&Empty {}, None, PayloadBuilder::new());
    }
}

impl OpenCalls {
    /// Work that is not done when it is looked at first. Only its end counts.
    pub(crate) async fn take_a_while(self: Arc<Self>) {
        for _ in 0..200 {
            tokio::task::yield_now().await;
        }
        drop(EndCounter(self));
    }
}

/// What the far end of a tunnel does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Far {
    /// Says "hello", sends back what it gets, and "ended" behind that. Counts what broke in `made`.
    Echoes,
    /// Reads nothing.
    Waits,
    /// Goes away after the first byte.
    GoesAway,
}

impl OpenCalls {
    async fn tunnel(self: Arc<Self>, call: Incoming) {
        let _end = EndCounter(Arc::clone(&self));
        let far: Far = decode_part(&call.params).unwrap();
        let Ok(mut tunnel) = call.reply.tunnel().await else { return };
        match far {
            Far::Echoes => {
                tunnel.write_all(b"hello").await.unwrap();
                let (mut read, mut write) = split(tunnel);
                if copy(&mut read, &mut write).await.is_err() {
                    self.made.fetch_add(1, SeqCst);
                    return;
                }
                write.write_all(b"ended").await.unwrap();
                write.shutdown().await.unwrap();
            }
            Far::Waits => std::future::pending().await,
            Far::GoesAway => drop(tunnel.read_u8().await.unwrap()),
        }
    }
}

/// Tells when the work of a streamed result is over: done, or dropped.
pub(crate) struct EndCounter(Arc<OpenCalls>);

impl Drop for EndCounter {
    fn drop(&mut self) {
        self.0.ended.fetch_add(1, SeqCst);
    }
}

/// `infer` comes back as it went, `health` is held open, `models.list` panics, `cluster.watch` counts,
/// `models.get` answers with a text as long as asked for, `cluster.members` tells of a full cluster, once as an item
/// and once as its result, `cluster.status` works on for a while, `jobs.engine.connect` opens a
/// tunnel, `ping` answers later.
pub(crate) struct Echo {
    pub(crate) held: Arc<OpenCalls>,
}

impl Service for Echo {
    fn serve(&self, call: Incoming) -> Served {
        self.held.pings.fetch_add((call.method == method::PING).into(), SeqCst);
        match call.method.as_str() {
            method::INFER => {
                let mut payload = PayloadBuilder::new();
                payload.push(call.payload.clone());
                let report = RunReport {
                    node: call.peer.node,
                    load: LoadReport::default(),
                    queue_us: 0,
                    model_load_us: 0,
                    run_us: call.context.timeout_us.unwrap_or(0),
                    attempts: 1,
                    batch: 1,
                };
                call.reply.answer(&Empty {}, Some(&report), payload);
                Served::Done
            }
            method::HEALTH => {
                self.held.calls.lock().unwrap().push(call);
                Served::Done
            }
            method::MODELS_LIST => panic!("a defect in the service"),
            method::CLUSTER_STATUS => Served::Later(Box::pin(Arc::clone(&self.held).take_a_while())),
            method::CLUSTER_MEMBERS => Served::Later(Box::pin(full_floor(call))),
            method::CLUSTER_WATCH => Served::Later(Box::pin(Arc::clone(&self.held).count(call))),
            method::JOBS_ENGINE_CONNECT => Served::Later(Box::pin(Arc::clone(&self.held).tunnel(call))),
            method::MODELS_GET => {
                let length: usize = decode_part(&call.params).unwrap();
                call.reply.answer(&"x".repeat(length), None, PayloadBuilder::new());
                Served::Done
            }
            _ => Served::Later(Box::pin(
                async move { call.reply.answer(&Empty {}, None, PayloadBuilder::new()) },
            )),
        }
    }
}

/// 256 members with ten models each.
pub(crate) fn full_cluster() -> MembersResult {
    let tensor = |name: &str, i: u32| TensorSpec {
        name: format!("{name}_feature_map_{i}"),
        datatype: Datatype::Fp32,
        shape: vec![-1, 3, 1080, 1920],
    };
    let model = |i: u32| ModelInfo {
        version: ModelVersion(u64::from(i) + 1),
        inputs: (0..2).map(|i| tensor("input", i)).collect(),
        outputs: (0..2).map(|i| tensor("output", i)).collect(),
        slots: 4,
        ..testing::model(&format!("surface-inspection-line-{i}"), ModelState::Ready)
    };
    let row = |n: u8| {
        let node = NodeId::from_bytes([n; 16]);
        let address = ([10, 0, 0, n], 7443).into();
        let state = MemberState {
            name: format!("inspection-cell-{n}"),
            software: "0.7.0".to_owned(),
            http: Some(address),
            gateway: true,
            epoch: 1 << 40,
            revision: 1 << 40,
            load: LoadReport { running: 4, queued: 60, slots: 4, limit: 0, call_us: 0 },
            models: (0..10).map(model).collect(),
            certificate_expires: 1 << 32,
            certificate_generation: 1,
            ..MemberState::new(node, Role::Node, address)
        };
        MemberRow {
            seen_ms_ago: 1000,
            in_flight: 9,
            p95_us: Some(10_000),
            calls: 1 << 40,
            failures: 1 << 20,
            ..testing::row_of(state)
        }
    };
    let members: Vec<_> = (0..=255).map(row).collect();
    MembersResult { cluster: ClusterId::from_bytes([0xc1; 16]), answered_by: members[0].node, members }
}

pub(crate) async fn full_floor(mut call: Incoming) {
    let list = full_cluster();
    call.reply.item(&list, PayloadBuilder::new()).await.unwrap();
    call.reply.answer(&list, None, PayloadBuilder::new());
}

pub(crate) fn infer(bytes: usize) -> Outbound<Empty> {
    let mut payload = PayloadBuilder::new();
    let body: Vec<u8> = (0..bytes).map(|i| u8::try_from(i % 251).unwrap()).collect();
    payload.push(body.into());
    Outbound { payload, ..Outbound::new(method::INFER, Empty {}) }
}

pub(crate) fn hold() -> Outbound<Empty> {
    Outbound::new(method::HEALTH, Empty {})
}

pub(crate) fn ping() -> Outbound<Empty> {
    Outbound::new(method::PING, Empty {})
}

pub(crate) fn count_to(count: u64, bytes: usize) -> Outbound<(u64, usize)> {
    Outbound::new(method::CLUSTER_WATCH, (count, bytes))
}
