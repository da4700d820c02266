//! The page for people: its files, and what it is told.
//!
//! ```text
//! browser ─► / and /page/… ─► files (of the binary)
//!         ─► /rpc/ws: gateway.watch ◄── feed: members, diagnostics, models, activity, requests, once for all pages
//! ```
//!
//! What the page does beyond that goes by the routes and methods that every client has.

mod activity;
pub(crate) mod feed;
mod files;

mod scope;

pub(crate) use files::file;
