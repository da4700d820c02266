//! Job replication servers on members: their placement, and the tunnels to them.
//!
//! ```text
//!  jobs.engine, member list ─► plan (pure) ─► driver ─┬► the local server, if the settings name this member
//!                                                     ├► a forwarder for each other server, for the local one
//!                                                     └► a forwarder for each server, for the local gateway
//!  program ─► 127.0.0.1:port (forwarder) ═ tunnel, jobs.engine.connect ═► local_server ─► 127.0.0.1:port (nats-server)
//! ```
//!
//! The tunnelled traffic is opaque to this module. Only loopback ports are opened.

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
