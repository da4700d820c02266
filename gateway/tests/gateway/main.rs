//! The whole gateway over real sockets, with a made-up cluster behind it.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the report")]

mod affinity;
mod caller;
mod codec;
mod datatypes;
mod discover;
mod documents;
mod gate;
mod generate;
mod generation;
mod h2;
mod hardening;
mod jobs;
mod jsonrpc;
mod keys;
mod language;
mod lifecycle;
mod limits;
mod line;
mod manage;
mod mesh;
mod oip;
mod oip_wrong;
mod openai;
mod openapi;
mod operations;
mod page;
mod pages;
mod permissions;
mod predict;
mod proxies;
mod push;
mod quic;
mod repository;
mod rerank;
mod schema;
mod scope;
mod socket;
mod spec;
mod stations;
mod statistics;
mod tasks;
mod texts;
mod tls;
mod webhooks;
