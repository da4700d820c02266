//! The members of a local cluster: started together, killed, stopped, started again, ended in order.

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
const MODELS_WITHIN: Duration = Duration::from_secs(60);
/// How long a question to one member may take.
const ASK_WITHIN: Duration = Duration::from_secs(3);
/// How long members may take to end in order before they are killed. Saying goodbye takes about 2 s.
const END_WITHIN: Duration = Duration::from_secs(6);

/// How a member is started.
#[derive(Clone, Debug)]
pub struct Start {
    /// Its name in the plan.
    pub name: &'static str,
    /// Where it listens for members; port 0 takes a free one.
    pub listen: SocketAddr,
    /// What it tells the others, if that is not where it listens.
    pub advertise: Option<SocketAddr>,
    /// Whom it asks first.
    pub seeds: Vec<SocketAddr>,
    /// Whether it looks for others by mDNS.
    pub mdns: bool,
    /// Where a gateway serves HTTP.
    pub http: SocketAddr,
}

impl Start {
    /// A member that finds the others by mDNS, at ports of loopback that it keeps over a restart.
    pub fn new(name: &'static str) -> Self {
        let (listen, http) = (reserved_address(), reserved_address());
        Self { name, listen, advertise: None, seeds: Vec::new(), mdns: true, http }
    }
}

/// The members and what they need.
pub struct LocalCluster {
    // Above their home: dropped, and so killed, before it is removed.
    members: Vec<(Start, Process)>,
    home: Home,
    programs: Programs,
}

impl LocalCluster {
    /// A cluster of which nothing runs yet.
    #[must_use]
    pub const fn new(home: Home, programs: Programs) -> Self {
        Self { members: Vec::new(), home, programs }
    }

    /// What is on disk.
    pub const fn home(&self) -> &Home {
        &self.home
    }

    /// Leaves what is on disk there.
    pub fn keep(&mut self) {
        self.home.keep();
    }

    /// The executable of all members.
    #[must_use]
    pub fn program(&self) -> &Path {
        &self.programs.lineside
    }

    /// The names of all with this role, in the order of the plan.
    pub fn names(&self, role: Role) -> impl Iterator<Item = &'static str> {
        let members: &'static [Member] = self.home.plan().members;
        members.iter().filter(move |member| member.role == role).map(|member| member.name)
    }

    /// The members that were started.
    pub fn members(&self) -> impl Iterator<Item = &Process> {
        self.members.iter().map(|(_, process)| process)
    }

    /// One of them.
    pub fn member(&self, name: &str) -> Option<&Process> {
        self.members().find(|process| process.name() == name)
    }

    /// Where one of them is reached, once it was up.
    pub fn addresses(&self, name: &str) -> Option<AddressFile> {
        self.member(name)?.addresses().cloned()
    }

    /// A gateway's addresses: for members and clients, and for HTTP.
    ///
    /// # Errors
    /// It is not up.
    pub fn gateway_addresses(&self, gateway: &str) -> Result<(SocketAddr, SocketAddr), LabError> {
        let addresses = self.addresses(gateway).and_then(|at| Some((at.members, at.http?)));
        addresses
            .ok_or_else(|| LabError::new(format!("{gateway} serves no HTTP"), "it reported no address", ""))
    }

    /// Starts a member, in the place of the one of its name, which has ended.
    ///
    /// # Errors
    /// The system starts no process.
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
        match self.members.iter_mut().find(|(there, _)| there.name == start.name) {
            Some(place) => *place = (start, process),
            None => self.members.push((start, process)),
        }
        Ok(())
    }

    /// The command line of a member.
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
    /// It does not come up.
    pub async fn up(&mut self, name: &str) -> Result<Option<AddressFile>, LabError> {
        match self.members.iter_mut().find(|(start, _)| start.name == name) {
            Some((_, process)) => process.up().await.map(Some),
            None => Ok(None),
        }
    }

    /// Waits until all members are up.
    ///
    /// # Errors
    /// One does not come up.
    pub async fn all_up(&mut self) -> Result<(), LabError> {
        for (_, process) in &mut self.members {
            process.up().await?;
        }
        Ok(())
    }

    /// Starts a member that has ended again, where and as it was, and does not wait for it.
    ///
    /// # Errors
    /// The system starts no process.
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
            process.will_be_at(addresses);
        }
        Ok(())
    }

    /// Kills a member, as a power cut would.
    pub async fn kill(&mut self, name: &str) {
        if let Some((_, process)) = self.members.iter_mut().find(|(start, _)| start.name == name) {
            // Not waited for as the process does it: the load has this thread, too.
            process.signal(Signal::KILL);
            process.gone(Instant::now() + END_WITHIN).await;
        }
    }

    /// How a member ended, if it did.
    pub fn ended(&mut self, name: &str) -> Option<ExitStatus> {
        self.members.iter_mut().find(|(start, _)| start.name == name)?.1.ended()
    }

    /// That all members run but these.
    ///
    /// # Errors
    /// One ended: with the last lines of its log.
    pub fn check_all_but(&mut self, broken: &BTreeSet<&str>) -> Result<(), LabError> {
        let mut whole = self.members.iter_mut().filter(|(start, _)| !broken.contains(start.name));
        whole.try_for_each(|(_, process)| process.check())
    }

    /// Waits until a member that was told to end has ended; `false` when it still runs then.
    pub async fn gone(&mut self, name: &str, until: Instant) -> bool {
        match self.members.iter_mut().find(|(start, _)| start.name == name) {
            Some((_, process)) => process.gone(until).await,
            None => true,
        }
    }

    /// Ends members in order, all at once; those that do not are killed. Another signal kills them, too.
    pub async fn stop(&mut self, names: &[&str]) {
        let mut told: Vec<_> = self
            .members
            .iter_mut()
            .filter(|(start, _)| names.contains(&start.name))
            .map(|(_, process)| process)
            .collect();
        told.iter_mut().for_each(|process| process.close_stdin());
        let until = Instant::now() + END_WITHIN;
        for process in told {
            if !process.gone(until).await {
                process.kill();
            }
        }
    }

    /// The members as the first gateway that answers sees them.
    pub async fn members_list(&self) -> Option<MembersResult> {
        for gateway in self.names(Role::Gateway) {
            let Ok((_, http)) = self.gateway_addresses(gateway) else { continue };
            if let Some(list) = members_at(http).await {
                return Some(list);
            }
        }
        None
    }

    /// How many of the plan's nodes are alive by a list.
    pub fn alive(&self, list: &MembersResult) -> usize {
        alive(list, &self.names(Role::Node).collect::<Vec<_>>())
    }

    /// Whether the first gateway sees every node alive before this time is over.
    ///
    /// # Errors
    /// A member ended.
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
    /// A model does not load, a member ended, or time ran out.
    pub async fn wait_for_models(&mut self) -> Result<(), LabError> {
        let models = self.home.plan().models;
        let nodes = self.names(Role::Node).count();
        let until = Instant::now() + MODELS_WITHIN;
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
        Err(self.not_formed(&format!("not every node serves every model after {MODELS_WITHIN:?}")).await)
    }

    async fn are_ready(&self) -> bool {
        for gateway in self.names(Role::Gateway) {
            if !self.is_ready(gateway).await {
                return false;
            }
        }
        true
    }

    /// Whether a gateway says that it takes work.
    pub async fn is_ready(&self, gateway: &str) -> bool {
        let Ok((_, http)) = self.gateway_addresses(gateway) else { return false };
        let mut http = Http::new(http);
        let asked = timeout(ASK_WITHIN, http.get("/readyz")).await;
        asked.is_ok_and(|answer| answer.is_ok_and(|answer| answer.status == 200))
    }

    /// That all members run.
    fn check(&mut self) -> Result<(), LabError> {
        self.members.iter_mut().try_for_each(|(_, process)| process.check())
    }

    /// A failure that tells how the first gateway sees the members.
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

    /// Members that ended since this was asked last, with how.
    pub fn newly_ended(&mut self, known: &mut Vec<&'static str>) -> Vec<String> {
        let mut said = Vec::new();
        for (Start { name, .. }, process) in &mut self.members {
            if let Some(status) = process.ended().filter(|_| !known.contains(name)) {
                known.push(name);
                said.push(format!("{name} has exited ({status})"));
            }
        }
        said
    }

    /// Ends all members: the gateways first, so that what they hold still finds nodes. Another signal, or too long a
    /// time, kills them.
    pub async fn end(mut self, stop: &mut Stop) {
        for role in [Role::Gateway, Role::Node] {
            let names: Vec<_> = self.names(role).collect();
            let is_over = tokio::select! {
                () = self.stop(&names) => false,
                () = stop.asked() => true,
            };
            if is_over {
                break;
            }
        }
        for (_, process) in &mut self.members {
            process.kill();
        }
    }
}

/// The members as the gateway with this HTTP address sees them, if it says so.
pub(crate) async fn members_at(http: SocketAddr) -> Option<MembersResult> {
    #[derive(Deserialize)]
    struct Reply {
        result: MembersResult,
    }
    let mut http = Http::new(http);
    let question = http.post("/rpc", &[], br#"{"jsonrpc":"2.0","id":1,"method":"cluster.members"}"#);
    let answer = timeout(ASK_WITHIN, question).await.ok()?.ok()?;
    serde_json::from_slice::<Reply>(&answer.body).ok().map(|reply| reply.result)
}

/// How many of these nodes are alive.
fn alive(list: &MembersResult, nodes: &[&str]) -> usize {
    let is_ours = |name: &str| nodes.contains(&name);
    list.members.iter().filter(|row| row.state == "alive" && is_ours(&row.name)).count()
}

/// How many living nodes serve all of these models.
pub fn serving(list: &MembersResult, models: &[Model]) -> usize {
    serving_of(list, models).len()
}

/// The living nodes that serve all of these models, in whichever version.
pub(crate) fn serving_of<'a>(list: &'a MembersResult, models: &[Model]) -> Vec<&'a str> {
    let serves_all = |row: &&MemberRow| {
        let there = || row.member.iter().flat_map(|member| &member.models);
        let serves = |model: &Model| {
            there().any(|found| found.name.as_str() == model.name && found.state == ModelState::Ready)
        };
        row.state == "alive" && models.iter().all(serves)
    };
    list.members.iter().filter(serves_all).map(|row| row.name.as_str()).collect()
}

/// Why a model does not serve, if one was given up.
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
