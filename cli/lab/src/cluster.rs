//! Starts, kills, restarts and gracefully stops the members of a local cluster.

use std::{
    collections::BTreeSet, ffi::OsString, net::SocketAddr, path::Path, process::ExitStatus, time::Duration,
};

use lineside_jobs::SERVER_VARIABLE;
use lineside_member::AddressFile;
use lineside_wire::{MemberRow, MembersResult, ModelState, Role};
use rustix::process::Signal;
use serde::Deserialize;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    Home, Http, LOOK_EVERY, LabError, Member, Model, Process, Programs, Stop, command, error::OrFail as _,
    reserved_address,
};

/// How long the models may take to load on all nodes.
const MODELS_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of one request to a member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How long members may take to shut down gracefully before they are killed. Leaving the cluster takes about 2 s.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(6);

/// The options with which a member is started.
#[derive(Clone, Debug)]
pub struct Start {
    /// The member's name in the plan.
    pub name: &'static str,
    /// The address on which it listens for members. Port 0 picks a free one.
    pub listen: SocketAddr,
    /// The address that it advertises, if that differs from `listen`.
    pub advertise: Option<SocketAddr>,
    /// The seed addresses through which it joins.
    pub seeds: Vec<SocketAddr>,
    /// Whether the member discovers other members by mDNS.
    pub mdns: bool,
    /// The HTTP address, for a gateway.
    pub http: SocketAddr,
}

impl Start {
    /// Returns the options for a member that uses mDNS, on loopback ports that stay reserved across a restart.
    pub fn new(name: &'static str) -> Self {
        let (listen, http) = (reserved_address(), reserved_address());
        Self { name, listen, advertise: None, seeds: Vec::new(), mdns: true, http }
    }
}

/// The member processes of a plan, with their directory and executables.
pub struct LocalCluster {
    // Declared before `home`, so that the processes are killed before their directory is removed.
    members: Vec<(Start, Process)>,
    home: Home,
    programs: Programs,
}

impl LocalCluster {
    /// Creates a cluster without starting any member.
    #[must_use]
    pub const fn new(home: Home, programs: Programs) -> Self {
        Self { members: Vec::new(), home, programs }
    }

    /// Returns the cluster's directory.
    pub const fn home(&self) -> &Home {
        &self.home
    }

    /// Keeps the cluster's directory on disk after it is dropped.
    pub fn keep(&mut self) {
        self.home.keep();
    }

    /// The executable of all members.
    #[must_use]
    pub fn program(&self) -> &Path {
        &self.programs.lineside
    }

    /// Returns the names of the members with this role, in the plan's order.
    pub fn names(&self, role: Role) -> impl Iterator<Item = &'static str> {
        let members: &'static [Member] = self.home.plan().members;
        members.iter().filter(move |member| member.role == role).map(|member| member.name)
    }

    /// The members that were started.
    pub fn members(&self) -> impl Iterator<Item = &Process> {
        self.members.iter().map(|(_, process)| process)
    }

    /// Returns the process of the member with this name.
    pub fn member(&self, name: &str) -> Option<&Process> {
        self.members().find(|process| process.name() == name)
    }

    /// Returns a member's addresses, once it has been up.
    pub fn addresses(&self, name: &str) -> Option<AddressFile> {
        self.member(name)?.addresses().cloned()
    }

    /// Returns a gateway's QUIC address, for members and clients, and its HTTP address.
    ///
    /// # Errors
    /// The gateway has not been up.
    pub fn gateway_addresses(&self, gateway: &str) -> Result<(SocketAddr, SocketAddr), LabError> {
        let addresses = self.addresses(gateway).and_then(|at| Some((at.members, at.http?)));
        addresses
            .ok_or_else(|| LabError::new(format!("{gateway} serves no HTTP"), "it reported no address", ""))
    }

    /// Starts a member, without waiting for it. It replaces the exited member with the same name, if any.
    ///
    /// # Errors
    /// The process cannot be spawned.
    pub fn launch(&mut self, start: Start) -> Result<(), LabError> {
        let Start { name, .. } = start;
        let mut command = command(self.program());
        command.args(self.arguments(&start));
        if let Some(server) = &self.programs.nats_server {
            command.env(SERVER_VARIABLE, server);
        }
        let log = self.home.logs().join(format!("{name}.log"));
        let process = Process::start(name, command, &self.home.data(name), &log).or_fail(
            "cannot start a member",
            "check that this binary is executable, and that the temporary directory has free space",
        )?;
        match self.members.iter_mut().find(|(existing, _)| existing.name == start.name) {
            Some(slot) => *slot = (start, process),
            None => self.members.push((start, process)),
        }
        Ok(())
    }

    /// Returns the command-line arguments of a member.
    #[must_use]
    pub fn arguments(&self, start: &Start) -> Vec<OsString> {
        let member = self.home.plan().members.iter().find(|member| member.name == start.name);
        let (command, has_gateway, has_node) = match member {
            Some(Member { role: Role::Gateway, .. }) => ("gateway", true, false),
            Some(Member { has_gateway: true, .. }) => ("up", true, true),
            Some(_) | None => ("node", false, true),
        };
        let mut arguments: Vec<OsString> = vec![command.into()];
        let mut flag = |flag: &str, value: OsString| arguments.extend([flag.into(), value]);
        flag("--config", self.home.settings().into());
        flag("--data-dir", self.home.data(start.name).into());
        flag("--name", start.name.into());
        flag("--listen", start.listen.to_string().into());
        if let Some(advertise) = start.advertise {
            flag("--advertise", advertise.to_string().into());
        }
        for seed in &start.seeds {
            flag("--seed", seed.to_string().into());
        }
        if has_gateway {
            flag("--http", start.http.to_string().into());
        }
        if has_node {
            flag("--models", self.home.models().into());
            flag("--onnxruntime", self.programs.onnxruntime.clone().into());
        }
        if !start.mdns {
            arguments.push("--no-mdns".into());
        }
        arguments.push("--no-init".into());
        arguments
    }

    /// Waits until a member is up.
    ///
    /// # Errors
    /// The member exits, or is not up in time.
    pub async fn up(&mut self, name: &str) -> Result<Option<AddressFile>, LabError> {
        match self.members.iter_mut().find(|(start, _)| start.name == name) {
            Some((_, process)) => process.up().await.map(Some),
            None => Ok(None),
        }
    }

    /// Waits until all members are up.
    ///
    /// # Errors
    /// A member exits, or is not up in time.
    pub async fn all_up(&mut self) -> Result<(), LabError> {
        for (_, process) in &mut self.members {
            process.up().await?;
        }
        Ok(())
    }

    /// Restarts an exited member with its previous options and addresses, without waiting for it.
    ///
    /// # Errors
    /// The process cannot be spawned.
    pub fn relaunch(&mut self, name: &str) -> Result<(), LabError> {
        let Some((start, process)) = self.members.iter().find(|(start, _)| start.name == name) else {
            return Ok(());
        };
        let mut start = start.clone();
        let addresses = process.addresses().cloned();
        if let Some(addresses) = &addresses {
            start.listen = addresses.members;
            start.http = addresses.http.unwrap_or(start.http);
        }
        self.launch(start)?;
        if let Some((_, process)) = self.members.iter_mut().find(|(start, _)| start.name == name) {
            process.preset_addresses(addresses);
        }
        Ok(())
    }

    /// Kills a member, as a power cut would.
    pub async fn kill(&mut self, name: &str) {
        if let Some((_, process)) = self.members.iter_mut().find(|(start, _)| start.name == name) {
            // Not `Process::kill`, which blocks: the load runs on this thread too.
            process.signal(Signal::KILL);
            process.wait_for_exit(Instant::now() + SHUTDOWN_TIMEOUT).await;
        }
    }

    /// Returns a member's exit status, if it has exited.
    pub fn ended(&mut self, name: &str) -> Option<ExitStatus> {
        self.members.iter_mut().find(|(start, _)| start.name == name)?.1.ended()
    }

    /// Checks that all members are running, except those in `broken`.
    ///
    /// # Errors
    /// A member has exited. The error has the last lines of its log.
    pub(crate) fn check_all_but(&mut self, broken: &BTreeSet<&str>) -> Result<(), LabError> {
        let mut healthy = self.members.iter_mut().filter(|(start, _)| !broken.contains(start.name));
        healthy.try_for_each(|(_, process)| process.check())
    }

    /// Waits for a member to exit. Returns `false` if it is still running at `until`.
    pub async fn gone(&mut self, name: &str, until: Instant) -> bool {
        match self.members.iter_mut().find(|(start, _)| start.name == name) {
            Some((_, process)) => process.wait_for_exit(until).await,
            None => true,
        }
    }

    /// Stops these members gracefully and concurrently, and kills those that do not exit in time.
    pub async fn stop(&mut self, names: &[&str]) {
        let mut stopping: Vec<_> = self
            .members
            .iter_mut()
            .filter(|(start, _)| names.contains(&start.name))
            .map(|(_, process)| process)
            .collect();
        stopping.iter_mut().for_each(|process| process.close_stdin());
        let until = Instant::now() + SHUTDOWN_TIMEOUT;
        for process in stopping {
            if !process.wait_for_exit(until).await {
                process.kill();
            }
        }
    }

    /// Returns the member list of the first gateway that responds.
    pub async fn members_list(&self) -> Option<MembersResult> {
        for gateway in self.names(Role::Gateway) {
            let Ok((_, http)) = self.gateway_addresses(gateway) else { continue };
            if let Some(list) = members_at(http).await {
                return Some(list);
            }
        }
        None
    }

    /// Counts the plan's nodes that are alive in a member list.
    pub fn alive(&self, list: &MembersResult) -> usize {
        alive(list, &self.names(Role::Node).collect::<Vec<_>>())
    }

    /// Returns whether the first gateway sees every node alive within this time.
    ///
    /// # Errors
    /// A member has exited.
    pub async fn forms_within(&mut self, within: Duration) -> Result<bool, LabError> {
        let until = Instant::now() + within;
        let nodes = self.names(Role::Node).count();
        while Instant::now() < until {
            if self.members_list().await.is_some_and(|list| self.alive(&list) == nodes) {
                return Ok(true);
            }
            self.check()?;
            sleep(LOOK_EVERY).await;
        }
        Ok(false)
    }

    /// Waits until every node serves every model, and every gateway is ready.
    ///
    /// # Errors
    /// A model fails to load, a member exits, or the wait times out.
    pub async fn wait_for_models(&mut self) -> Result<(), LabError> {
        let models = self.home.plan().models;
        let nodes = self.names(Role::Node).count();
        let until = Instant::now() + MODELS_TIMEOUT;
        while Instant::now() < until {
            if let Some(list) = self.members_list().await {
                if let Some(reason) = unavailable(&list) {
                    return Err(LabError::new("a sample model does not load", reason, ""));
                }
                if serving(&list, models) == nodes && self.are_ready().await {
                    return Ok(());
                }
            }
            self.check()?;
            sleep(LOOK_EVERY).await;
        }
        Err(self.not_formed(&format!("not every node serves every model after {MODELS_TIMEOUT:?}")).await)
    }

    async fn are_ready(&self) -> bool {
        for gateway in self.names(Role::Gateway) {
            if !self.is_ready(gateway).await {
                return false;
            }
        }
        true
    }

    /// Whether a gateway's `/readyz` succeeds.
    pub async fn is_ready(&self, gateway: &str) -> bool {
        let Ok((_, http)) = self.gateway_addresses(gateway) else { return false };
        let mut http = Http::new(http);
        let result = timeout(REQUEST_TIMEOUT, http.get("/readyz")).await;
        result.is_ok_and(|response| response.is_ok_and(|response| response.status == 200))
    }

    /// Checks that all members are running.
    fn check(&mut self) -> Result<(), LabError> {
        self.members.iter_mut().try_for_each(|(_, process)| process.check())
    }

    /// Returns an error that shows the members' states, as the first gateway sees them.
    pub async fn not_formed(&self, what: &str) -> LabError {
        let rows = self.members_list().await.map(|list| list.members).unwrap_or_default();
        let seen: Vec<_> = rows.iter().map(|row| format!("{} is {}", row.name, row.state)).collect();
        let why = if seen.is_empty() {
            "the gateway sees no members".to_owned()
        } else {
            format!("as the gateway sees it, {}", seen.join(", "))
        };
        let remedy = "check that the firewall lets programs on 127.0.0.1 reach each other by UDP";
        LabError::new(what, why, remedy)
    }

    /// Returns a message for each exited member that is not in `known`, and adds it to `known`.
    pub fn newly_ended(&mut self, known: &mut Vec<&'static str>) -> Vec<String> {
        let mut messages = Vec::new();
        for (Start { name, .. }, process) in &mut self.members {
            if let Some(status) = process.ended().filter(|_| !known.contains(name)) {
                known.push(name);
                messages.push(format!("{name} has exited ({status})"));
            }
        }
        messages
    }

    /// Shuts all members down, gateways first, so that their requests in flight still find nodes. A further signal or a
    /// timeout kills them.
    pub async fn end(mut self, stop: &mut Stop) {
        for role in [Role::Gateway, Role::Node] {
            let names: Vec<_> = self.names(role).collect();
            let is_interrupted = tokio::select! {
                () = self.stop(&names) => false,
                () = stop.asked() => true,
            };
            if is_interrupted {
                break;
            }
        }
        for (_, process) in &mut self.members {
            process.kill();
        }
    }
}

/// Returns the member list of the gateway at this HTTP address, if it responds.
pub(crate) async fn members_at(http: SocketAddr) -> Option<MembersResult> {
    #[derive(Deserialize)]
    struct Reply {
        result: MembersResult,
    }
    let mut http = Http::new(http);
    let request = http.post("/rpc", &[], br#"{"jsonrpc":"2.0","id":1,"method":"cluster.members"}"#);
    let response = timeout(REQUEST_TIMEOUT, request).await.ok()?.ok()?;
    serde_json::from_slice::<Reply>(&response.body).ok().map(|reply| reply.result)
}

/// Counts how many of these nodes are alive.
fn alive(list: &MembersResult, nodes: &[&str]) -> usize {
    let is_ours = |name: &str| nodes.contains(&name);
    list.members.iter().filter(|row| row.state == "alive" && is_ours(&row.name)).count()
}

/// Counts the live nodes that serve all of these models.
pub fn serving(list: &MembersResult, models: &[Model]) -> usize {
    serving_of(list, models).len()
}

/// Returns the live nodes that serve all of these models, in any version.
pub(crate) fn serving_of<'a>(list: &'a MembersResult, models: &[Model]) -> Vec<&'a str> {
    let serves_all = |row: &&MemberRow| {
        let listed = || row.member.iter().flat_map(|member| &member.models);
        let serves = |model: &Model| {
            listed().any(|found| found.name.as_str() == model.name && found.state == ModelState::Ready)
        };
        row.state == "alive" && models.iter().all(serves)
    };
    list.members.iter().filter(serves_all).map(|row| row.name.as_str()).collect()
}

/// Returns the reason why a model is unavailable, if one is.
fn unavailable(list: &MembersResult) -> Option<String> {
    list.members.iter().find_map(|row| {
        let models = &row.member.as_ref()?.models;
        let model = models.iter().find(|model| model.state == ModelState::Unavailable)?;
        let reason = model.reason.as_deref().unwrap_or("no reason given");
        Some(format!("{} on {}: {reason}", model.name, row.name))
    })
}

#[cfg(test)]
mod tests;
