//! A running member: mesh, discovery, node and gateway put together.
//!
//! ```text
//!   main thread, one runtime ── Mesh (UDP): calls in ─► MemberService ─► node | gateway | the member itself
//!     "lineside-gossip" ◄─ packets, greetings ─┘            ▲
//!         └─ views ─► ClusterState ─► balancer ─────────────┤
//!     "lineside-http-0…" ── HTTP ─► gateway ─► Pool ─► Mesh of the shard ─► nodes
//!     one thread per session ◄─ jobs ─ node
//!     "lineside-authority" ◄─ joins, renewals ─ mesh, service     (CaWorker, asleep without the CA's key)
//!         └─ trust lists ─► trust agent ─► disk, Credentials ─► every mesh
//!                                                 └──────► HttpsCertificateManager ─► certificate, keys ─► gateway
//!     SIGHUP ─► Reloader ─► settings ─► gateway, HttpsCertificateManager, log
//! ```
//!
//! `systemd` ◄─ ready, keep-alives ─ `lifecycle::watchdog`; `member.drain`, `member.cordon` ─► `cordon`.
//!
//! This crate starts, reloads and stops a member (`lifecycle`), and watches its health (`health`, `problems`).
//! `lineside-member-serving` has what serves requests, and `lineside-member-control` the cluster's state, the CA, model
//! distribution and pushed settings.
//!
//! # What a defect ends
//!
//! A panic is told in the log with its place, and never more than this is lost:
//!
//! | where | what ends | what others see |
//! |---|---|---|
//! | a call's handler, a task of a connection between members | that connection | its calls are lost, and repeated elsewhere; the next dials anew |
//! | a handshake with somebody who is no peer yet | that handshake | nothing |
//! | an HTTP connection's task | that connection | it breaks |
//! | a model's session | the run, whose callers are told; the session is opened anew, or the model is unavailable | another node serves |
//! | a shard of the gateway, what keeps roster, gossip, certificates or orders up to date, the loader of the gateway | the member, in order | it leaves |
//! | the gossip thread; it also counts as ended when it takes no turn for five seconds | the member, in order | it leaves, or is declared down |
//! | the network's thread | the process | it is declared down |
//! | the network's thread hangs | nothing by itself: systemd's watchdog ends the process | it is declared down |
//!
//! A member that ends by a defect exits with 1, and the unit in `deploy/config/` starts it anew.
//!
//! `lifecycle::bootstrap` finds out who a member is, `lifecycle::start` lists its parts in the order in which they start,
//! `lifecycle::background` what runs beside the calls. `lifecycle::stop` ends them in the reverse order: no new work, what
//! runs is finished, the cluster hears a goodbye, sockets close.

pub(crate) mod health;
pub(crate) mod problems;

mod backup;
mod compat;
mod guest;
mod lifecycle;

use lineside_certs::Token;
use lineside_wire::{ClusterId, NodeId};
use serde::Serialize;
use tokio::runtime::Runtime;

use self::{
    config::{Config, Settings},
    lifecycle::{bootstrap, panic_hook, signals, start, stop},
};

pub use lineside_member_config as config;
pub use lineside_member_control::{
    authority::{
        hosts::HostAdded,
        restore::{OldIdentity, ReplaceOptions, Replaced},
    },
    cluster::{
        address::{AddressFile, cards_for, reachable},
        clock_skew::{agreed, is_apart},
    },
    cordon::DrainSignal,
    data_dir::{is_in_use, state_directory},
    error::{FailureKind, MemberError, reasons},
    models::{
        Inheritance, Push, PushError, check_rollback, inherited_signature_path, is_by_removal, lacks_version,
        on_thread, push_targets, signature_path, signed_contents,
    },
    pushed_settings::push::{ApplyError, SettingsPush},
    reload_signal::ReloadSignal,
    roles::Roles,
};
use lineside_member_control::{data_dir, error::OrFail as _};
pub use lineside_member_serving::{
    gateway::operators::join_line,
    stations::standby::{
        confirmation::{PairChange, address_warnings},
        local::ask_locally,
    },
};

pub use self::lifecycle::{
    bootstrap::IdentityOrigin, node_setup::trial, started::Started, stop::Shutdown, stop_signals::Stop,
    systemd_notify::SystemdNotifier,
};
pub use backup::{Restore, Restored, backup_sources};
pub use compat::run;
pub use lifecycle::options::{OnStarted, RunOptions};

/// What this machine is after [`join`].
#[derive(Debug, Serialize)]
pub struct Membership {
    /// Its name for people.
    pub name: String,
    /// Its id in the cluster.
    pub node: NodeId,
    /// Of which cluster it is a member.
    pub cluster: ClusterId,
    /// Whether the token made it one: a machine that is a member already does not use it.
    pub is_new: bool,
}

/// Makes this machine a member, and starts nothing.
///
/// # Errors
/// Nobody let it in, or the data directory cannot be used.
pub fn join(config: &Config, roles: Roles, token: Token) -> Result<Membership, MemberError> {
    let _lock = data_dir::lock(&config.data_dir())?;
    let options = RunOptions { join: Some(token), ..RunOptions::default() };
    let bootstrap = runtime()?.block_on(bootstrap::bootstrap(config, roles, &options))?;
    let identity = bootstrap.identity;
    let name = identity.name().to_owned();
    let node = identity.node();
    let cluster = identity.cluster();
    Ok(Membership { name, node, cluster, is_new: bootstrap.origin == IdentityOrigin::Joined })
}

/// Runs a member until it is told to end. It takes the signals and the panics of this process.
///
/// # Errors
/// It cannot start, or a part of it ended by a defect.
pub fn run_with_settings(
    settings: &Settings,
    roles: Roles,
    options: &RunOptions,
) -> Result<Shutdown, MemberError> {
    panic_hook::install();
    let runtime = runtime()?;
    let ended = runtime.block_on(async {
        let mut signals = signals::Signals::listen(options.exit_with_parent, options.drain.clone(), options.reload.clone())?;
        let reloads = signals.reloads();
        let mut running = tokio::select! {
            running = start::start(settings, roles, options, reloads) => running?,
            who = signals.first() => return Err(MemberError::new(
                FailureKind::Failed,
                "this machine did not join the cluster",
                format!("it was stopped ({who}) before a response arrived"),
                "try again with the same token; it may have been used, then make a new one: lineside token create",
            )),
        };
        let why = running.run_until(signals.first()).await;
        stop::stop(running, why, signals, &options.drain).await
    });
    // Whatever still waits somewhere must not hold up the end.
    runtime.shutdown_background();
    ended
}

/// One thread for the whole network: all ready calls share packets, which is worth more than a second core.
fn runtime() -> Result<Runtime, MemberError> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().or_fail(
        FailureKind::Failed,
        "cannot start",
        "cannot create a thread or open a file: raise the system's limits",
    )
}
