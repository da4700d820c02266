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
//! `lineside-member-serving` serves requests. `lineside-member-control` holds the cluster state, the CA, model
//! distribution and pushed settings.
//!
//! # Fault isolation
//!
//! A panic is logged with its location, and is contained as follows:
//!
//! | Fault location | What stops | Visible effect |
//! |---|---|---|
//! | A call handler, or a task of a mesh connection | That connection | Its calls fail over; the next call redials |
//! | A handshake with an unauthenticated peer | That handshake | None |
//! | The task of an HTTP connection | That connection | The connection breaks |
//! | A model session | The run fails; the session reopens, or the model is unavailable | Another node serves |
//! | A gateway shard, or the gateway's loader | The member, gracefully | It leaves |
//! | A background task (roster, gossip, certificates, commands) | The member, gracefully | It leaves |
//! | The gossip thread, also if stalled for five seconds | The member, gracefully | It leaves, or is declared down |
//! | The network thread | The process | It is declared down |
//! | A hung network thread | Nothing, until the systemd watchdog kills the process | It is declared down |
//!
//! A member that stops on an internal error exits with status 1, and the unit in `deploy/config/` restarts it.
//!
//! `lifecycle::bootstrap` establishes the member's identity, `lifecycle::start` lists the components in startup order,
//! and `lifecycle::background` lists the background tasks. `lifecycle::stop` reverses that order: it rejects new work,
//! drains running calls, leaves the cluster, and closes the sockets.
//!
//! # Files
//!
//! - Start and shutdown: `lifecycle/start.rs`, `lifecycle/stop.rs`.

pub(crate) mod health;
pub(crate) mod problems;

mod backup;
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
        clients::{ApplyClients, ClientsApplied},
        hosts::HostAdded,
        https_certificate::GatewayUrl,
        restore::{OldIdentity, ReplaceOptions, Replaced},
    },
    cluster::{
        address::{AddressFile, cards_for, reachable},
        clock_skew::{agreed, is_apart},
    },
    cordon::DrainSignal,
    data_dir::{is_in_use, state_directory},
    error::{FailureKind, MemberError, reasons},
    last_applied::AppliedCounter,
    log_buffer,
    models::{
        Inheritance, KnownBadOrder, Push, PushError, await_withdrawal, check_rollback,
        inherited_signature_path, lacks_version, on_thread, push_targets, signature_path, signed_contents,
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
pub use lifecycle::options::{OnStarted, RunOptions};

/// This machine's membership, as returned by [`join`].
#[derive(Debug, Serialize)]
pub struct Membership {
    /// The member's display name.
    pub name: String,
    /// The member's id.
    pub node: NodeId,
    /// The cluster's id.
    pub cluster: ClusterId,
    /// Whether the token was used. An existing member does not use it.
    pub is_new: bool,
}

/// Enrols this machine in the token's cluster, without starting a member.
///
/// # Errors
/// No CA host admits the machine, or the data directory cannot be used.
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

/// Runs a member until shutdown. Installs process-wide signal handlers and a panic hook.
///
/// # Errors
/// The member cannot start, or one of its components stops with an internal error.
pub fn run(settings: &Settings, roles: Roles, options: &RunOptions) -> Result<Shutdown, MemberError> {
    panic_hook::install();
    let runtime = runtime()?;
    let result = runtime.block_on(async {
        let mut signals = signals::Signals::listen(options.exit_with_parent, options.drain.clone(), options.reload.clone())?;
        let reloads = signals.reloads();
        let mut running = tokio::select! {
            running = start::start(settings, roles, options, reloads) => running?,
            trigger = signals.first() => return Err(MemberError::new(
                FailureKind::Failed,
                "this machine did not join the cluster",
                format!("it was stopped ({trigger}) before a response arrived"),
                "try again with the same token; it may have been used, then make a new one: lineside token create",
            )),
        };
        let reason = running.run_until(signals.first()).await;
        stop::stop(running, reason, signals, &options.drain).await
    });
    // Pending tasks must not delay the exit.
    runtime.shutdown_background();
    result
}

/// Builds the network runtime. With a single thread, all ready calls share packets, which gains more than a second
/// core.
fn runtime() -> Result<Runtime, MemberError> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().or_fail(
        FailureKind::Failed,
        "cannot start",
        "cannot create a thread or open a file: raise the system's limits",
    )
}
