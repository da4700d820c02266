//! What the caller of a member decides beside its settings.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use lineside_certs::Token;
use lineside_gateway::LogControl;
use lineside_member_control::{cordon::DrainSignal, reload_signal::ReloadSignal};

use super::{started::Started, systemd_notify::SystemdNotifier};
use crate::config::ConfigSource;

/// Greets the person who started a member, once it takes part. What it gives back runs beside the member.
pub type OnStarted = Arc<dyn Fn(Started) -> BoxFuture<'static, ()> + Send + Sync>;

/// How a member runs, beyond its configuration.
#[derive(Clone, Default)]
pub struct RunOptions {
    /// Ends when stdin does: whoever started it has gone.
    pub exit_with_parent: bool,
    /// Fails without an identity instead of making a cluster.
    pub no_init: bool,
    /// Makes this machine a member, where it is none yet.
    pub join: Option<Token>,
    /// Where its settings came from, for reading them again.
    pub config_source: ConfigSource,
    /// The order to leave, when it comes by a call.
    pub drain: DrainSignal,
    /// The order to read the settings again, when it comes by a call.
    pub reload: ReloadSignal,
    /// Who started it and wants to hear of it.
    pub systemd: Arc<SystemdNotifier>,
    /// The log of this process, whose level admins and settings change.
    pub log: Option<Arc<dyn LogControl>>,
    /// Who greets the person at the terminal.
    pub on_started: Option<OnStarted>,
}
