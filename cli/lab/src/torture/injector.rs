//! Injects and repairs the scheduled faults, and waits until enough members are healthy before each injection.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use lineside_client::Client;
use lineside_wire::{Empty, MemberState, Role, method};
use rustix::process::Signal;
use serde::de::IgnoredAny;
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    load::{CRASHING_MODEL, Shared},
    schedule::{Fault, Kind, NODES, Schedule, Step},
};
use crate::{
    LOOK_EVERY, LabError, LocalCluster, Progress,
    cluster::{members_at, serving_of},
    error::OrFail as _,
    inference::ModelReply,
    relay::{LinkFaults, Relay},
};

/// How long members may take to recover: a restarted node loads its models on a machine whose cores are busy.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a member may take to exit after SIGTERM. Its requests in flight take at most its `drain_within`.
const EXIT_TIMEOUT: Duration = Duration::from_secs(40);
/// How often the progress line is updated.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// The shortest wait for recovery that is reported.
const REPORTED_WAIT_MIN: Duration = Duration::from_secs(2);

/// How often the crashing input is resent: more often than there are sessions that it could crash.
const CRASH_INPUT_REPEATS: u32 = 10;

/// The fault injector.
pub(super) struct Injector<'a> {
    pub(super) cluster: &'a mut LocalCluster,
    /// The relay in front of each member.
    pub(super) relays: &'a BTreeMap<&'static str, Relay>,
    /// The client for admin commands.
    pub(super) admin: &'a Client,
    /// The load that the faults affect.
    pub(super) load: Arc<Shared>,
    /// The members with an active fault.
    pub(super) broken: BTreeSet<&'static str>,
}

impl Injector<'_> {
    /// Runs a schedule. A wait for recovery postpones all later steps by the same time.
    ///
    /// # Errors
    /// A member exited unexpectedly, or did not recover.
    pub(super) async fn run(
        &mut self,
        schedule: &Schedule,
        progress: &mut impl Progress,
    ) -> Result<(), LabError> {
        let mut start = Instant::now();
        for (at, step) in schedule.steps() {
            self.report_until(start + at, progress).await;
            match step {
                Step::Inject(index) => {
                    let wait_start = Instant::now();
                    self.wait_for_recovery(progress).await?;
                    let waited = wait_start.elapsed();
                    start += waited;
                    if waited >= REPORTED_WAIT_MIN {
                        progress.stage(format_args!(
                            "waited {:.1} s for enough members to recover",
                            waited.as_secs_f64()
                        ));
                    }
                    let fault = &schedule.faults[index];
                    progress.stage(format_args!(
                        "{fault} for {:.1} s; {} responses, {} in flight",
                        fault.lasts.as_secs_f64(),
                        self.load.answers(),
                        self.load.ledger().open()
                    ));
                    self.inject(fault).await?;
                }
                Step::Repair(index) => self.repair(&schedule.faults[index], progress).await?,
            }
        }
        self.report_until(start + schedule.length, progress).await;
        self.wait_for_recovery(progress).await
    }

    /// Sleeps until `until`, and reports the load's progress meanwhile.
    async fn report_until(&self, until: Instant, progress: &mut impl Progress) {
        while Instant::now() < until {
            let ledger = self.load.ledger();
            progress.step(format_args!("{} responses, {} in flight", self.load.answers(), ledger.open()));
            sleep_until(until.min(Instant::now() + PROGRESS_INTERVAL)).await;
        }
    }

    async fn inject(&mut self, fault: &Fault) -> Result<(), LabError> {
        if fault.member.is_some() {
            self.load.begin_texts().await;
        }
        // Recorded before the injection, so that requests sent meanwhile count as affected.
        let now = Instant::now();
        self.load.tally().record_injection(fault.kind, now);
        self.load.ledger().fault(fault.to_string(), now);
        self.broken.extend(fault.member);
        let member = fault.member.unwrap_or_default();
        match fault.kind {
            Kind::Kill => {
                self.cluster.kill(member).await;
                self.load.record_kill(member);
            }
            Kind::Pause => self.signal(member, Signal::STOP),
            Kind::Restart => self.signal(member, Signal::TERM),
            Kind::Cordon => self.send_command(member, method::MEMBER_CORDON).await?,
            Kind::Lossy | Kind::Slow | Kind::Deaf | Kind::Mute | Kind::Cut => {
                let (towards, back) = link_faults(fault);
                self.relays[member].link_faults(towards, back);
            }
            Kind::Burst => self.load.burst(true),
            Kind::HangUps => self.load.hang_up(true),
            Kind::DeadlyInput => {
                self.broken.extend(NODES);
                // The first time, the input crashes its node, so there is no response to check.
                drop(self.load.send_crash_input().await);
            }
        }
        Ok(())
    }

    async fn repair(&mut self, fault: &Fault, progress: &mut impl Progress) -> Result<(), LabError> {
        let member = fault.member.unwrap_or_default();
        match fault.kind {
            Kind::Kill => self.cluster.relaunch(member)?,
            Kind::Pause => self.signal(member, Signal::CONT),
            Kind::Restart => {
                self.wait_for_exit(member, progress).await;
                self.cluster.relaunch(member)?;
            }
            Kind::Cordon => self.send_command(member, method::MEMBER_UNDRAIN).await?,
            Kind::Lossy | Kind::Slow | Kind::Deaf | Kind::Mute | Kind::Cut => {
                self.relays[member].link_faults(LinkFaults::FAIR, LinkFaults::FAIR);
            }
            Kind::Burst => self.load.burst(false),
            Kind::HangUps => self.load.hang_up(false),
            Kind::DeadlyInput => self.resend_crash_input(progress).await?,
        }
        if let Some(member) = fault.member {
            self.broken.remove(member);
        }
        // A slow or lossy link makes no node unavailable.
        let node = fault.member.filter(|name| NODES.contains(name));
        let unavailable_node = node.filter(|_| !matches!(fault.kind, Kind::Lossy | Kind::Slow));
        self.load.tally().record_repair(unavailable_node, Instant::now());
        Ok(())
    }

    /// Restarts the node that the input crashed, and then resends the input, as a client that ignores errors would. No
    /// node may crash again, and each attempt must fail as not retryable.
    async fn resend_crash_input(&mut self, progress: &mut impl Progress) -> Result<(), LabError> {
        for node in NODES {
            if self.cluster.ended(node).is_some() {
                self.cluster.relaunch(node)?;
            }
            self.broken.remove(node);
        }
        let until = Instant::now() + RECOVERY_TIMEOUT;
        while !self.is_isolated().await {
            if until <= Instant::now() {
                return Err(self
                    .cluster
                    .not_formed("the nodes did not isolate the model that crashed one of them")
                    .await);
            }
            sleep(LOOK_EVERY).await;
        }
        self.wait_for_recovery(progress).await?;
        for _ in 0..CRASH_INPUT_REPEATS {
            let reply = self.load.send_crash_input().await;
            if !matches!(&reply, Ok(ModelReply::Fault { code, retryable: false, .. }) if code == "INFERENCE_FAILED")
            {
                self.load
                    .tally()
                    .forbid("DEADLY_INPUT", format!("an input that crashes the model returned {reply:?}"));
            }
        }
        Ok(())
    }

    /// Whether every node runs the crashing model in an isolated process.
    async fn is_isolated(&self) -> bool {
        let Some(list) = self.cluster.members_list().await else { return false };
        let isolates = |member: &MemberState| {
            let mut engines = member.models.iter().filter(|model| model.name.as_str() == CRASHING_MODEL);
            engines.any(|model| model.engine.as_ref().is_some_and(|engine| engine.isolation.is_some()))
        };
        let isolating =
            list.members.iter().filter_map(|row| row.member.as_ref()).filter(|member| isolates(member));
        isolating.count() == NODES.len()
    }

    fn signal(&self, member: &str, signal: Signal) {
        if let Some(process) = self.cluster.member(member) {
            process.signal(signal);
        }
    }

    async fn send_command(&self, member: &str, command: &'static str) -> Result<(), LabError> {
        let Some(addresses) = self.cluster.addresses(member) else { return Ok(()) };
        let reply = self.admin.ask_member::<_, IgnoredAny>(addresses.node, command, &Empty {}).await;
        reply.map(drop).or_fail(format!("{member} did not carry out {command}"), "")
    }

    /// Waits for a member to exit after SIGTERM. A timeout or an unclean exit counts as a failure.
    async fn wait_for_exit(&mut self, member: &'static str, progress: &mut impl Progress) {
        let is_gone = self.cluster.gone(member, Instant::now() + EXIT_TIMEOUT).await;
        let status = self.cluster.ended(member);
        if !is_gone {
            self.cluster.kill(member).await;
        }
        if !status.is_some_and(|status| status.success()) {
            let how = status.map_or_else(
                || format!("{member} has not exited {EXIT_TIMEOUT:?} after SIGTERM"),
                |status| format!("{member} exited after SIGTERM with {status}"),
            );
            progress.stage(&how);
            let mut tally = self.load.tally();
            tally.rough_ends += 1;
            tally.record_problem(how);
        }
    }

    /// Waits until every member without an active fault is healthy: gateways are ready, and nodes serve every model.
    async fn wait_for_recovery(&mut self, progress: &mut impl Progress) -> Result<(), LabError> {
        let until = Instant::now() + RECOVERY_TIMEOUT;
        loop {
            self.cluster.check_all_but(&self.broken)?;
            let Some(unhealthy) = self.unhealthy().await else { return Ok(()) };
            if until <= Instant::now() {
                let what = format!("{unhealthy} did not recover within {RECOVERY_TIMEOUT:?}");
                return Err(self.cluster.not_formed(&what).await);
            }
            progress.step(format_args!("waiting for {unhealthy}"));
            sleep(LOOK_EVERY).await;
        }
    }

    /// Returns a member that has no active fault but is not healthy, according to any gateway without a fault.
    async fn unhealthy(&self) -> Option<&'static str> {
        let is_fault_free = |name: &&'static str| !self.broken.contains(*name);
        let models = self.cluster.home().plan().models;
        for gateway in self.cluster.names(Role::Gateway).filter(is_fault_free) {
            if !self.cluster.is_ready(gateway).await {
                return Some(gateway);
            }
            let http = self.cluster.gateway_addresses(gateway).ok()?.1;
            let Some(list) = members_at(http).await else { return Some(gateway) };
            let serving_nodes = serving_of(&list, models);
            if let Some(node) = self
                .cluster
                .names(Role::Node)
                .filter(is_fault_free)
                .find(|node| !serving_nodes.contains(node))
            {
                return Some(node);
            }
        }
        None
    }
}

/// Returns a network fault's impairments towards the member, and back from it.
fn link_faults(fault: &Fault) -> (LinkFaults, LinkFaults) {
    let both = |link_faults| (link_faults, link_faults);
    match fault.kind {
        Kind::Lossy => both(LinkFaults {
            loss: f64::from(fault.strength) / 100.0,
            duplicates: 0.05,
            jitter: Duration::from_millis(5),
            ..LinkFaults::FAIR
        }),
        Kind::Slow => both(LinkFaults {
            delay: Duration::from_millis(fault.strength.into()),
            jitter: Duration::from_millis((fault.strength / 4).into()),
            ..LinkFaults::FAIR
        }),
        Kind::Deaf => (LinkFaults::CUT, LinkFaults::FAIR),
        Kind::Mute => (LinkFaults::FAIR, LinkFaults::CUT),
        Kind::Cut => both(LinkFaults::CUT),
        Kind::Kill
        | Kind::Pause
        | Kind::Restart
        | Kind::Cordon
        | Kind::Burst
        | Kind::HangUps
        | Kind::DeadlyInput => both(LinkFaults::FAIR),
    }
}
