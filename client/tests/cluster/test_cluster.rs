//! Members that the tests make up: real certificates, real QUIC, port 0, and a service that adds.

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::{Duration, SystemTime},
};

use futures_util::future::BoxFuture;
use lineside_certs::{
    Authority, CertificateRequest, Credentials, Identity, JoinCertificates, Lifetimes, RenewRefusal, Revoke,
    Subject, TOKEN_LIFETIME, Token, TokenOrder, Trust,
};
use lineside_client::{Client, Element as _};
use lineside_mesh::{
    Enrolment, Incoming, Mesh, MeshConfig, Responder, Served, Service,
    testing::{Seen, TestPresence, set_patient},
};
use lineside_testing::{eventually, step_clock};
use lineside_wire::{
    ClusterId, Empty, Enrolled, Fault, FaultCode, Health, InferParams, InferResult, JoinParams, LoadReport,
    MemberRow, MemberState, MembersResult, ModelInfo, ModelState, ModelVersion, ModelsResult, NodeId,
    PayloadBuilder, RenewExpiredParams, RenewParams, Role, RunReport, SignedTrust, Tensor, TensorSpec,
    TrustStamp, decode_part, join_tensors, method, split_tensors, testing, wall_clock,
};
use tempfile::TempDir;
use tokio::{sync::watch, task::JoinSet, time::sleep};

/// A cluster's authority, its members and who knows whom.
pub(crate) struct TestCluster {
    pub(crate) home: TempDir,
    authority: Arc<Authority>,
    /// What every member answers to `cluster.members`.
    list: watch::Sender<Vec<MemberRow>>,
    _clock: JoinSet<()>,
}

impl TestCluster {
    pub(crate) fn new() -> Self {
        Self::with_lifetimes(Lifetimes::default())
    }

    /// A cluster with the production timeouts, for a test whose clock is paused.
    pub(crate) fn on_paused_clock() -> Self {
        let cluster = Self { _clock: step_clock(), ..Self::new() };
        set_patient(false);
        cluster
    }

    /// A floor whose certificates live so long.
    pub(crate) fn with_lifetimes(lifetimes: Lifetimes) -> Self {
        set_patient(true);
        let home = tempfile::tempdir().unwrap();
        let authority = Authority::create(&home.path().join("ca"), "floor", wall_clock()).unwrap();
        let authority = Arc::new(authority.with_lifetimes(lifetimes));
        Self { home, authority, list: watch::Sender::default(), _clock: JoinSet::new() }
    }

    /// The same floor, whose further certificates live as long as usual. It has no members yet.
    pub(crate) fn with_usual_lifetimes(self) -> Self {
        let authority = Arc::into_inner(self.authority).expect("there is no member yet");
        Self { authority: Arc::new(authority.with_lifetimes(Lifetimes::default())), ..self }
    }

    /// A node with the authority's key, which lets others join.
    pub(crate) fn holder(&self, name: &str) -> Member {
        self.holder_after(name, None)
    }

    /// The same, which tells the first that it has to wait so long, because others of its address came before it.
    pub(crate) fn holder_after(&self, name: &str, wait: Option<Duration>) -> Member {
        let holder = self.node(name);
        self.list.send_modify(|list| {
            let row = list.iter_mut().find(|row| row.node == holder.identity.node()).unwrap();
            row.member.as_mut().unwrap().authority = true;
        });
        let authority = Arc::clone(&self.authority);
        let node = holder.identity.node();
        let enrolment = Enrols { authority, node, wait: Mutex::new(wait) };
        holder.mesh.set_enrolment(Some(Arc::new(enrolment)));
        holder
    }

    /// A token for one program, which names where these members are.
    pub(crate) fn token(&self, role: Role, at: &[&Member]) -> Token {
        let order = TokenOrder { role, name: None, lifetime: TOKEN_LIFETIME, policy: None };
        let addresses = at.iter().map(|member| member.address.to_string()).collect();
        self.authority.create_token(&order, wall_clock()).unwrap().at(addresses)
    }

    /// How many certificates a member or program has had.
    pub(crate) fn certificates_of(&self, node: NodeId) -> usize {
        self.authority.issued().unwrap().iter().filter(|row| row.node == node).count()
    }

    /// Revokes a member or a program; only these hear of it, and tell it.
    pub(crate) fn revoke(&self, node: NodeId, told: &[&Member]) {
        self.authority.revoke(&Revoke::Node(node), wall_clock()).unwrap();
        self.tell_trust(told);
    }

    /// These members take over the newest trust list, and tell that they go by it.
    pub(crate) fn tell_trust(&self, told: &[&Member]) {
        let trust = Trust::own(&self.authority.trust().unwrap()).unwrap();
        for member in told {
            let present = member.credentials.identity();
            member.credentials.replace(Arc::new(present.with_trust(trust.clone())));
            self.claim(member, trust.stamp());
        }
    }

    /// The authority is replaced by its next generation, and these members go by both.
    pub(crate) fn begin_rotation(&self, members: &[&Member]) {
        self.authority.rotation_start(wall_clock()).unwrap();
        self.tell_trust(members);
        for member in members {
            let request = CertificateRequest::new();
            let params = RenewParams { csr: request.csr().to_vec().into() };
            let present = member.credentials.identity();
            let answer = self.authority.renew(present.holder(), &params, wall_clock()).unwrap();
            let renewed = Identity::of(&request.renew(&present, &answer).unwrap()).unwrap();
            member.credentials.replace(Arc::new(renewed));
        }
    }

    /// The old generation is trusted no more.
    pub(crate) fn finish_rotation(&self, members: &[&Member]) {
        self.authority.rotation_finish(wall_clock()).unwrap();
        self.tell_trust(members);
    }

    /// The member list says that this member goes by such a trust list.
    pub(crate) fn claim(&self, member: &Member, stamp: TrustStamp) {
        self.list.send_modify(|list| {
            let row = list.iter_mut().find(|row| row.node == member.identity.node()).unwrap();
            row.member.as_mut().unwrap().trust = stamp;
        });
    }

    pub(crate) fn identity(&self, role: Role, name: &str) -> Arc<Identity> {
        self.identity_issued_at(role, name, wall_clock())
    }

    /// A client's identity that is due for renewal, and far from its end.
    pub(crate) fn due_identity(&self, name: &str) -> Arc<Identity> {
        self.identity_issued_at(Role::Client, name, wall_clock() - Lifetimes::default().client * 3 / 5)
    }

    fn identity_issued_at(&self, role: Role, name: &str, now: SystemTime) -> Arc<Identity> {
        let directory = self.home.path().join(name);
        let issued = self.authority.issue(&Subject::new(role, name), now).unwrap();
        Identity::store(&directory, &issued).unwrap();
        Arc::new(Identity::load(&directory).unwrap())
    }

    pub(crate) fn node(&self, name: &str) -> Member {
        self.member(Role::Node, name)
    }

    pub(crate) fn gateway(&self, name: &str) -> Member {
        self.member(Role::Gateway, name)
    }

    /// The gateway of this name, started again where it was.
    pub(crate) async fn gateway_at(&self, name: &str, address: SocketAddr) -> Member {
        let identity = Arc::new(Identity::load(&self.home.path().join(name)).unwrap());
        self.list.send_modify(|list| list.retain(|row| row.node != identity.node()));
        // The last tasks of the old one may still hold its socket.
        eventually("the address becomes free", async || std::net::UdpSocket::bind(address).is_ok()).await;
        self.start(identity, address)
    }

    fn member(&self, role: Role, name: &str) -> Member {
        self.start(self.identity(role, name), ([127, 0, 0, 1], 0).into())
    }

    fn start(&self, identity: Arc<Identity>, address: SocketAddr) -> Member {
        let credentials = Credentials::from(Arc::clone(&identity));
        let work = Arc::new(Work {
            own: identity.node(),
            cluster: identity.cluster(),
            list: self.list.clone(),
            log: Mutex::default(),
            held: Mutex::default(),
            lost: Mutex::default(),
            watchers: AtomicU32::new(0),
            list_delay: Mutex::default(),
            credentials: credentials.clone(),
            authority: Arc::clone(&self.authority),
            false_trust: Mutex::default(),
            trust_asked: AtomicU32::new(0),
        });
        let greeting = state(&identity, ([127, 0, 0, 1], 1).into());
        let presence = TestPresence::with(identity.cluster(), Some(greeting)).on_seen({
            let work = Arc::clone(&work);
            move |seen| work.seen(&seen)
        });
        let config = MeshConfig::listening(address);
        let mesh =
            Mesh::bind(config, credentials.clone(), Arc::new(presence), Arc::new(Serves(Arc::clone(&work))))
                .unwrap();
        let address = mesh.local_addr();
        self.list.send_modify(|list| list.push(testing::row_of(state(&identity, address))));
        Member { mesh, identity, credentials, address, work }
    }

    /// One more program, with an identity of its own that is kept nowhere.
    pub(crate) async fn client_again(&self, at: &[&Member]) -> Client {
        let issued = self.authority.issue(&Subject::new(Role::Client, "again"), wall_clock()).unwrap();
        let identity = Identity::of(&issued).unwrap();
        Client::connect(identity, at.iter().map(|member| member.address)).await.unwrap()
    }

    pub(crate) async fn client(&self, at: &[&Member]) -> Client {
        let identity = self.identity(Role::Client, "program");
        Client::connect(identity, at.iter().map(|member| member.mesh.local_addr())).await.unwrap()
    }
}

/// What a member says of itself. A node serves `add`.
fn state(identity: &Identity, address: SocketAddr) -> MemberState {
    let is_node = identity.role() == Role::Node;
    let floats = |name: &str| TensorSpec { name: name.to_owned(), datatype: f32::DATATYPE, shape: vec![-1] };
    let add = ModelInfo {
        inputs: ["a", "b"].map(floats).into(),
        outputs: vec![floats("sum")],
        slots: 4,
        ..testing::model("add", ModelState::Ready)
    };
    MemberState {
        node: identity.node(),
        role: identity.role(),
        address,
        gateway: !is_node,
        load: LoadReport { running: 0, queued: 0, slots: if is_node { 4 } else { 0 }, limit: 0, call_us: 0 },
        trust: identity.trust().stamp(),
        ..testing::member(identity.name(), if is_node { vec![add] } else { Vec::new() })
    }
}

/// Lets strangers join as the authority says.
struct Enrols {
    authority: Arc<Authority>,
    node: NodeId,
    wait: Mutex<Option<Duration>>,
}

impl Enrolment for Enrols {
    fn certificates(&self) -> JoinCertificates {
        self.authority.join_certificates(self.node, wall_clock()).unwrap()
    }

    fn join(
        &self,
        params: JoinParams,
        exporter: [u8; 32],
        remote: SocketAddr,
    ) -> BoxFuture<'static, Result<Enrolled, Fault>> {
        if let Some(wait) = self.wait.lock().unwrap().take() {
            let fault = Fault::new(FaultCode::RateLimited, "too many join attempts from this address");
            let wait = u64::try_from(wait.as_millis()).unwrap();
            return Box::pin(std::future::ready(Err(fault.retry_after_ms(wait))));
        }
        let joined = self.authority.join(&params, &exporter, &remote.to_string(), wall_clock());
        let denied = |_| Fault::new(FaultCode::PermissionDenied, "this token cannot be used");
        Box::pin(std::future::ready(joined.map_err(denied)))
    }

    fn renew_expired(
        &self,
        params: RenewExpiredParams,
        exporter: [u8; 32],
        remote: SocketAddr,
    ) -> BoxFuture<'static, Result<Enrolled, Fault>> {
        let now = wall_clock();
        let renewed = self.authority.renew_expired(&params, &exporter, &remote.to_string(), now);
        let denied = |error: RenewRefusal| Fault::new(FaultCode::PermissionDenied, error.to_string());
        Box::pin(std::future::ready(renewed.map_err(denied)))
    }
}

pub(crate) struct Member {
    pub(crate) mesh: Mesh,
    pub(crate) identity: Arc<Identity>,
    pub(crate) credentials: Credentials,
    pub(crate) address: SocketAddr,
    pub(crate) work: Arc<Work>,
}

/// A member's service: adds, or holds calls of the model `slow` until the test lets them go.
pub(crate) struct Work {
    own: NodeId,
    cluster: ClusterId,
    list: watch::Sender<Vec<MemberRow>>,
    pub(crate) log: Mutex<Vec<String>>,
    pub(crate) held: Mutex<Vec<Incoming>>,
    lost: Mutex<Vec<NodeId>>,
    watchers: AtomicU32,
    /// How long each member list takes.
    pub(crate) list_delay: Mutex<Duration>,
    credentials: Credentials,
    authority: Arc<Authority>,
    /// What it says when it is asked for its trust list, in the place of the true one.
    pub(crate) false_trust: Mutex<Option<SignedTrust>>,
    trust_asked: AtomicU32,
}

/// Counts as a watcher of its member until it is dropped.
struct Watcher(Arc<Work>);

impl Watcher {
    fn begin(work: &Arc<Work>) -> Self {
        work.watchers.fetch_add(1, SeqCst);
        Self(Arc::clone(work))
    }

    /// Sends the list at once and at each change.
    async fn run(self, mut reply: Responder) {
        let mut list = self.0.list.subscribe();
        loop {
            self.0.delay_list().await;
            list.mark_unchanged();
            let members = self.0.members();
            reply.item(&members, PayloadBuilder::new()).await.unwrap();
            list.changed().await.unwrap();
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.0.watchers.fetch_sub(1, SeqCst);
    }
}

impl Work {
    /// Waits until this many calls are held, and gives them.
    pub(crate) async fn held(&self, count: usize) -> Vec<Incoming> {
        eventually("the calls arrive", async || count <= self.held.lock().unwrap().len()).await;
        std::mem::take(&mut *self.held.lock().unwrap())
    }

    fn seen(&self, seen: &Seen) {
        if let Seen::Lost(node) = seen {
            self.lost.lock().unwrap().push(*node);
        }
    }

    /// Waits until the last connection with this peer is gone.
    pub(crate) async fn loses(&self, node: NodeId) {
        eventually("the peer goes", async || self.lost.lock().unwrap().contains(&node)).await;
    }

    /// Waits until this many callers watch the members here.
    pub(crate) async fn watched_by(&self, count: u32) {
        eventually("the watchers come and go", async || self.watchers() == count).await;
    }

    /// Waits until it was asked for its trust list this often.
    pub(crate) async fn trust_asked(&self, count: u32) {
        eventually("its trust list is asked for", async || count <= self.trust_asked.load(SeqCst)).await;
    }

    fn trust(&self) -> Option<SignedTrust> {
        self.trust_asked.fetch_add(1, SeqCst);
        let lie = self.false_trust.lock().unwrap().clone();
        lie.or_else(|| self.credentials.identity().trust().signed().cloned())
    }

    fn renew(&self, call: Incoming) {
        let params: RenewParams = decode_part(&call.params).unwrap();
        match self.authority.renew(&call.peer, &params, wall_clock()) {
            Ok(answer) => call.reply.answer(&answer, None, PayloadBuilder::new()),
            Err(error) => {
                call.reply.fail(&Fault::new(FaultCode::PermissionDenied, error.to_string()), None);
            }
        }
    }

    pub(crate) fn watchers(&self) -> u32 {
        self.watchers.load(SeqCst)
    }

    async fn delay_list(&self) {
        let delay = *self.list_delay.lock().unwrap();
        sleep(delay).await;
    }

    fn members(&self) -> MembersResult {
        let members = self.list.borrow().clone();
        MembersResult { cluster: self.cluster, answered_by: self.own, members }
    }

    fn add(&self, call: Incoming) {
        match self.sum(&call) {
            Ok((result, payload)) => {
                let load = LoadReport { running: 0, queued: 0, slots: 4, limit: 0, call_us: 0 };
                let report = RunReport {
                    node: self.own,
                    load,
                    queue_us: 3,
                    model_load_us: 0,
                    run_us: 5,
                    attempts: 1,
                    batch: 1,
                };
                call.reply.answer(&result, Some(&report), payload);
            }
            Err(fault) => call.reply.fail(&fault, None),
        }
    }

    fn sum(&self, call: &Incoming) -> Result<(InferResult, PayloadBuilder), Fault> {
        let params: InferParams = decode_part(&call.params)?;
        let tensors = split_tensors(params.inputs, &call.payload)?;
        let [a, b] = &tensors[..] else {
            return Err(Fault::new(FaultCode::InvalidParams, "add takes two inputs"));
        };
        let number = |bytes: &[u8]| f32::from_le_bytes(bytes.try_into().unwrap());
        let pairs = a.bytes.chunks(4).zip(b.bytes.chunks(4));
        let sums: Vec<u8> = pairs.flat_map(|(a, b)| (number(a) + number(b)).to_le_bytes()).collect();
        let shape = a.shape.dims().to_vec();
        let sum = Tensor::new("sum", f32::DATATYPE, shape, sums.into()).unwrap();
        let (outputs, payload) = join_tensors(&[sum]);
        let version = params.version.unwrap_or(ModelVersion::ONLY);
        Ok((InferResult { model: params.model, version, outputs, parameters: params.parameters }, payload))
    }
}

/// The service of one member; watchers outlive the call that begins them.
struct Serves(Arc<Work>);

impl Service for Serves {
    fn serve(&self, call: Incoming) -> Served {
        self.0.serve(call)
    }
}

impl Work {
    fn serve(self: &Arc<Self>, call: Incoming) -> Served {
        match &*call.method {
            method::INFER => {
                let params: InferParams = decode_part(&call.params).unwrap();
                if params.model.as_str() == "slow" {
                    self.held.lock().unwrap().push(call);
                } else {
                    self.add(call);
                }
            }
            method::CLUSTER_MEMBERS => {
                let work = Arc::clone(self);
                return Served::Later(Box::pin(async move {
                    work.delay_list().await;
                    call.reply.answer(&work.members(), None, PayloadBuilder::new());
                }));
            }
            method::CLUSTER_WATCH => {
                return Served::Later(Box::pin(Watcher::begin(self).run(call.reply)));
            }
            method::MODELS_LIST => {
                call.reply.answer(&ModelsResult::default(), None, PayloadBuilder::new());
            }
            method::HEALTH => {
                let health = Health { live: true, ready: true, reason: None };
                call.reply.answer(&health, None, PayloadBuilder::new());
            }
            method::TRUST_GET => call.reply.answer(&self.trust().unwrap(), None, PayloadBuilder::new()),
            method::CERTS_RENEW => self.renew(call),
            method::PING => call.reply.answer(&Empty {}, None, PayloadBuilder::new()),
            lineside_certs::roles::LOG => {
                self.log.lock().unwrap().push(decode_part(&call.params).unwrap());
                call.reply.answer(&Empty {}, None, PayloadBuilder::new());
            }
            other => {
                let fault = Fault::new(FaultCode::MethodNotFound, format!("no method {other}"));
                call.reply.fail(&fault, None);
            }
        }
        Served::Done
    }
}
