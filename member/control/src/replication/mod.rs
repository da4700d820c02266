//! The servers that keep copies of jobs, where members run them: who runs one, and the ways that lead to them.
//!
//! ```text
//!  jobs.engine, member list ─► plan (pure) ─► driver ─┬► the server here, if the settings name this member
//!                                                     ├► a forwarder for each other server, for the one here
//!                                                     └► a forwarder for each server, for the gateway here
//!  program ─► 127.0.0.1:port (forwarder) ═ tunnel, jobs.engine.connect ═► local_server ─► 127.0.0.1:port (nats-server)
//! ```
//!
//! What goes through the tunnels is not known here. No port but those on loopback is opened.

mod driver;
mod forwarder;
mod local_server;
mod plan;
mod relay;
mod store;
mod supervisor;
#[cfg(test)]
mod tests;

pub use driver::ServerDriver;
pub use local_server::LocalServer;
