//! Integration tests of discovery, with its real threads and mDNS.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the report")]

mod cluster;
mod mdns;
mod test_cluster;
mod watchdog;
