//! A member's startup, reload and shutdown: identity, settings, signals and systemd.

mod background;
pub(crate) mod bootstrap;
mod discovery_setup;
mod free_memory;
mod free_ports;
mod mesh_setup;
pub(crate) mod node_setup;
pub(crate) mod options;
pub(crate) mod panic_hook;
pub(crate) mod port_check;
pub(crate) mod reload;
mod running_member;
pub(crate) mod settings_prefetch;
pub(crate) mod signals;
pub(crate) mod start;
pub(crate) mod started;
pub(crate) mod stop;
pub(crate) mod stop_signals;
pub(crate) mod systemd_notify;
pub(crate) mod watchdog;
