//! A test cluster: its CA, its model repository, and the members that a test starts.

mod bootstrap;
mod network;
mod restart;

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
};

use lineside_certs::{AUTHORITY_DIRECTORY, Authority, IDENTITY_DIRECTORY, Identity, Subject};
use lineside_client::Client;
use lineside_lab::relay::Relay;
use lineside_mesh::testing::set_patient;
use lineside_wire::{
    ClusterId, Empty, MemberRow, MembersResult, ModelState, NodeId, Role, method, wall_clock,
};
use tempfile::TempDir;
use tokio::time::timeout;

use crate::{
    CommandOutput, Http, Load, Member, Outsider, PATIENCE, Plan, Tally, eventually, lineside,
    member::{LaunchContext, command, in_shell},
    slot::Slot,
    timeouts::{patient_command, patient_tries},
};

/// A cluster in its own temporary directory. Dropping it kills its members.
pub struct TestCluster {
    // Fields are dropped in this order: the members before their directory, and the slot last.
    members: BTreeMap<String, Member>,
    names: BTreeMap<NodeId, String>,
    relays: BTreeMap<String, Relay>,
    observer: Outsider,
    authority: Authority,
    models: PathBuf,
    home: TempDir,
    identities_issued: u32,
    slot: Slot,
}

impl TestCluster {
    /// Creates a cluster without members. Its nodes will have these models from `models/repository` or `models/test`.
    pub async fn empty(models: &[&str]) -> Self {
        Self::create(models, Slot::shared())
    }

    /// Like [`Self::empty`], but waits until no other cluster runs. For tests with `#[ignore = "needs the machine
    /// alone"]`.
    pub async fn alone(models: &[&str]) -> Self {
        Self::create(models, Slot::exclusive())
    }

    /// Creates another empty cluster in this one's slot. Waiting for a second slot could deadlock with other tests.
    #[must_use]
    pub fn second_site(&self, models: &[&str]) -> Self {
        Self::create(models, Slot::none())
    }

    /// Starts these nodes, which serve `add`, and a gateway called `gateway`, and waits until the cluster has formed.
    pub async fn with_nodes<const N: usize>(names: [&str; N]) -> Self {
        let mut cluster = Self::empty(&["add"]).await;
        let nodes = names.into_iter().map(Plan::node);
        cluster.start_all(nodes.chain([Plan::gateway("gateway")])).await;
        cluster
    }

    /// Like [`Self::with_nodes`], with [short timeouts](Plan::detecting).
    pub async fn detecting<const N: usize>(names: [&str; N]) -> Self {
        let mut cluster = Self::empty(&["add"]).await;
        let nodes = names.into_iter().map(Plan::node);
        cluster.start_all(nodes.chain([Plan::gateway("gateway")]).map(Plan::detecting)).await;
        cluster
    }

    fn create(models: &[&str], slot: Slot) -> Self {
        set_patient(true);
        let home = tempfile::Builder::new().prefix("lineside-story-").tempdir().expect("a directory");
        let authority = Authority::create(&home.path().join(AUTHORITY_DIRECTORY), "floor", wall_clock());
        let authority = authority.expect("a fresh directory takes an authority");
        let repository = home.path().join("models");
        fs::create_dir(&repository).expect("writable");
        models.iter().for_each(|name| copy_model(name, &repository.join(name)));
        let observer = issue_identity(&authority, Role::Node, "observer", home.path());
        Self {
            members: BTreeMap::new(),
            names: BTreeMap::new(),
            relays: BTreeMap::new(),
            observer: Outsider::new(observer),
            authority,
            models: repository,
            home,
            identities_issued: 0,
            slot,
        }
    }

    fn launch_context<'a>(&'a self, data: &'a Path, seeds: &'a [SocketAddr]) -> LaunchContext<'a> {
        LaunchContext { data, models: &self.models, seeds, is_alone: self.slot.is_exclusive() }
    }

    /// Starts a member and waits until it is up. The other members may not know it yet.
    pub async fn start(&mut self, plan: Plan) {
        self.start_and_wait(plan).await;
    }

    /// Starts members one after another and waits until all know each other.
    pub async fn start_all(&mut self, plans: impl IntoIterator<Item = Plan>) {
        for plan in plans {
            self.start_and_wait(plan).await;
        }
        self.formed().await;
    }

    async fn start_and_wait(&mut self, plan: Plan) {
        let name = plan.name.clone();
        let seeds = self.seeds();
        let plan = self.with_relay(plan).await;
        self.launch(plan, &seeds);
        self.wait_until_up(&name).await;
    }

    /// Starts a member without waiting for it.
    fn launch(&mut self, plan: Plan, seeds: &[SocketAddr]) {
        let plan = self.with_models(plan);
        let data = self.data(&plan);
        let log = self.home.path().join(format!("{}.log", plan.name));
        let context = self.launch_context(&data, seeds);
        let name = plan.name.clone();
        // The member is registered before it is up, so that its log is printed if it never comes up.
        let member = Member::start(plan, &log, &context);
        self.members.insert(name, member);
    }

    async fn wait_until_up(&mut self, name: &str) {
        let member = self.members.get_mut(name).expect("a member of that name");
        member.wait_until_up().await;
        if let Some(relay) = self.relays.get(name) {
            relay.leads_to(member.address());
        }
        self.names.insert(member.node(), name.to_owned());
    }

    /// Creates a separate repository for a plan that has its own models.
    fn with_models(&self, plan: Plan) -> Plan {
        if plan.models.is_empty() {
            return plan;
        }
        let repository = self.home.path().join(format!("{}-models", plan.name));
        for (model, name) in &plan.models {
            copy_model(model, &repository.join(name));
        }
        plan.set("node.models", repository.display())
    }

    /// Runs a member that is expected to fail at startup, and waits for it to exit.
    pub async fn fails(&self, plan: Plan) -> CommandOutput {
        let data = self.data(&plan);
        let seeds = self.seeds();
        run(command(&plan, &self.launch_context(&data, &seeds))).await
    }

    /// Like [`Self::fails`], with a file size limit of zero to simulate a full disk.
    pub async fn fails_on_a_full_disk(&self, plan: Plan) -> CommandOutput {
        let data = self.data(&plan);
        let member = command(&plan, &self.launch_context(&data, &self.seeds()));
        // Exceeding the limit raises SIGXFSZ. With the signal ignored, the write fails with an error instead.
        run(in_shell(&member, r#"trap '' XFSZ; ulimit -f 0; exec "$@""#)).await
    }

    /// Runs a `lineside` command with a member's data directory.
    pub async fn lineside(&self, name: &str, arguments: &[&str]) -> CommandOutput {
        self.lineside_in(self.member(name).data(), arguments).await
    }

    /// Runs a `lineside` command with this data directory.
    pub async fn lineside_in(&self, data: &Path, arguments: &[&str]) -> CommandOutput {
        let mut command = patient_command(lineside());
        command.args(arguments).arg("--data-dir").arg(data);
        run(command).await
    }

    /// Returns a member's data directory. Issues an identity into it, unless the plan joins or names another directory.
    fn data(&self, plan: &Plan) -> PathBuf {
        let default = self.home.path().join(&plan.name);
        let data = plan.data.clone().unwrap_or_else(|| default.clone());
        if data == default && !plan.joins && !data.join(IDENTITY_DIRECTORY).exists() {
            let issued = self.authority.issue(&Subject::new(plan.role, &plan.name), wall_clock());
            let issued = issued.expect("a name can be issued for");
            Identity::store(&data.join(IDENTITY_DIRECTORY), &issued).expect("a fresh directory");
        }
        data
    }

    /// Returns the addresses of up to two members. One seed that responds is enough.
    fn seeds(&self) -> Vec<SocketAddr> {
        self.members.values().filter_map(Member::seed).take(2).collect()
    }

    /// Returns a path in the cluster's directory for the test's own use, without creating it.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Returns the shared model repository.
    #[must_use]
    pub fn models(&self) -> &Path {
        &self.models
    }

    /// Returns the cluster id.
    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        self.authority.cluster()
    }

    /// Returns the cluster's CA.
    #[must_use]
    pub const fn authority(&self) -> &Authority {
        &self.authority
    }

    /// Issues a new identity with this role.
    pub fn identity(&mut self, role: Role) -> Arc<Identity> {
        self.identities_issued += 1;
        issue_identity(&self.authority, role, &format!("{role}-{}", self.identities_issued), self.home.path())
    }

    /// Returns the member with this name.
    ///
    /// # Panics
    /// No member has the name.
    #[must_use]
    pub fn member(&self, name: &str) -> &Member {
        self.members.get(name).expect("a member of that name")
    }

    /// Like [`Self::member`], but mutable.
    ///
    /// # Panics
    /// No member has the name.
    pub fn member_mut(&mut self, name: &str) -> &mut Member {
        self.members.get_mut(name).expect("a member of that name")
    }

    /// Returns the name of the member with this id, or `nobody`.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> &str {
        self.names.get(&node).map_or("nobody", String::as_str)
    }

    /// Asserts that all responses came from nodes of this cluster.
    ///
    /// # Panics
    /// Another node responded.
    pub fn assert_no_foreign_nodes(&self, tally: &Tally) {
        let foreign: Vec<_> = tally.by_node.keys().filter(|node| !self.names.contains_key(node)).collect();
        assert!(foreign.is_empty(), "answers of nobody's: {foreign:?}");
    }

    /// Returns an HTTP client for a member.
    #[must_use]
    pub fn http(&self, name: &str) -> Http {
        Http::new(self.member(name).http_address())
    }

    /// Connects a QUIC client, with these members as seeds.
    pub async fn client(&mut self, at: &[&str]) -> Client {
        let identity = self.identity(Role::Client);
        let addresses = at.iter().map(|name| self.member(name).address());
        Client::connect(identity, addresses)
            .await
            .expect("a member takes the client")
            .with_tries(patient_tries())
    }

    /// Starts callers of `add` at the member `gateway`: `http` over HTTP with binary tensors, and `quic` over QUIC.
    pub async fn load(&mut self, http: usize, quic: usize) -> Load {
        let client = self.client(&["gateway"]).await;
        Load::of_adds(self.member("gateway").http_address(), http, &client, quic)
    }

    /// Returns the member list as one member sees it.
    ///
    /// # Errors
    /// The member did not respond.
    pub async fn seen_by(&self, name: &str) -> Result<MembersResult, String> {
        let member = self.member(name);
        self.observer.call(member.address(), method::CLUSTER_MEMBERS, &Empty {}).await
    }

    /// Waits until the row of `whom` in the member list of `by` satisfies `wanted`, and returns that row.
    pub async fn sees(
        &self,
        by: &str,
        whom: &str,
        what: &str,
        wanted: impl Fn(&MemberRow) -> bool,
    ) -> MemberRow {
        let node = self.member(whom).node();
        eventually(&format!("{by} sees that {whom} {what}"), async || {
            let rows = self.seen_by(by).await?.members;
            let row = rows.into_iter().find(|row| row.node == node).ok_or("it is not listed")?;
            if wanted(&row) { Ok(row) } else { Err(format!("{row:?}")) }
        })
        .await
    }

    /// Waits until all running, unpaused members see each other as alive and with their models loaded.
    pub async fn formed(&mut self) {
        let running: Vec<_> = self
            .members
            .iter_mut()
            .filter_map(|(name, member)| member.is_active().then(|| name.clone()))
            .collect();
        eventually("the cluster is formed", async || {
            for name in &running {
                self.check_view(name, &running).await.map_err(|reason| format!("{name}: {reason}"))?;
            }
            Ok(())
        })
        .await;
    }

    async fn check_view(&self, name: &str, running: &[String]) -> Result<(), String> {
        let rows = self.seen_by(name).await?.members;
        for other in running {
            let member = self.member(other);
            let row =
                rows.iter().find(|row| row.node == member.node()).ok_or(format!("{other} is not listed"))?;
            let state = row
                .member
                .as_ref()
                .filter(|state| row.state == "alive" && state.address == member.advertised_address());
            let state = state.ok_or_else(|| format!("{other} is {}", row.state))?;
            let loaded = |model: &lineside_wire::ModelInfo| model.state != ModelState::Loading;
            let is_loaded =
                state.models.len() == self.models_expected(member) && state.models.iter().all(loaded);
            if !is_loaded {
                return Err(format!("{other} has loaded {:?}", state.models));
            }
        }
        Ok(())
    }

    fn models_expected(&self, member: &Member) -> usize {
        match member.plan().role {
            Role::Node if !member.plan().models.is_empty() => member.plan().models.len(),
            Role::Node if member.plan().setting("node.models").is_none() => {
                fs::read_dir(&self.models).map_or(0, Iterator::count)
            }
            Role::Node | Role::Gateway | Role::Client | Role::Admin => 0,
        }
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for (name, member) in &self.members {
            eprintln!("── {name} ──\n{}", member.log());
        }
    }
}

fn issue_identity(authority: &Authority, role: Role, name: &str, home: &Path) -> Arc<Identity> {
    let directory = home.join(format!("{name}-identity"));
    let issued = authority.issue(&Subject::new(role, name), wall_clock()).expect("a name can be issued for");
    Identity::store(&directory, &issued).expect("a fresh directory");
    Arc::new(Identity::load(&directory).expect("it was just stored"))
}

/// Copies a sample or test model with its settings, so that a test can damage or remove its own copy.
fn copy_model(name: &str, to: &Path) {
    let models = Path::new(env!("CARGO_MANIFEST_DIR")).join("../models");
    let places = ["repository", "test"].map(|place| models.join(place).join(name));
    copy(places.iter().find(|place| place.is_dir()).expect("a model of that name"), to);
}

/// Copies a directory recursively.
fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("writable");
    for entry in fs::read_dir(from).expect("readable").flatten() {
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).expect("writable");
        }
    }
}

async fn run(command: std::process::Command) -> CommandOutput {
    let mut command = tokio::process::Command::from(command);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = timeout(PATIENCE, output).await.expect("the command ends by itself");
    let output = output.expect("the binary can be run");
    CommandOutput {
        code: output.status.code(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}
