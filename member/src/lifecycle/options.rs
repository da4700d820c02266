//! Run options, which the caller passes in addition to the settings.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use lineside_certs::Token;
use lineside_gateway::LogControl;
use lineside_member_control::{cordon::DrainSignal, reload_signal::ReloadSignal};

use super::{started::Started, systemd_notify::SystemdNotifier};
use crate::config::ConfigSource;

/// A callback for when the member is up, such as to print a banner. The returned future runs in the background.
pub type OnStarted = Arc<dyn Fn(Started) -> BoxFuture<'static, ()> + Send + Sync>;

/// How a member runs, beyond its configuration.
#[derive(Clone, Default)]
pub struct RunOptions {
    /// Shuts down when stdin closes, which means that the parent process has exited.
    pub exit_with_parent: bool,
    /// Fails if there is no identity, instead of creating a cluster.
    pub no_init: bool,
    /// A token to join with, unless this machine is already a member.
    pub join: Option<Token>,
    /// Creates a join token for a second machine, if this start creates the cluster.
    pub first_token: bool,
    /// The source of the settings, for reloads.
    pub config_source: ConfigSource,
    /// Signals a shutdown that was requested by RPC.
    pub drain: DrainSignal,
    /// Signals a reload that was requested by RPC.
    pub reload: ReloadSignal,
    /// Notifies the supervisor of state changes.
    pub systemd: Arc<SystemdNotifier>,
    /// Controls the log level, which admins and settings can change.
    pub log: Option<Arc<dyn LogControl>>,
    /// Takes the lines of the log, for `lineside logs`.
    pub log_buffer: lineside_member_control::log_buffer::LogBuffer,
    /// Called once the member is up.
    pub on_started: Option<OnStarted>,
}
