//! Stories of whole clusters: real processes of the `lineside` binary, real certificates, real models.
//!
//! One binary for all of them, so that at most two clusters run at a time (see `lineside_tests`).

#![expect(clippy::unwrap_used, reason = "in a test a panic is the report")]

mod budgets;
mod clocks;
mod cluster_limits;
mod commands;
mod copying;
mod draining;
mod engine;
mod failing;
mod faults;
mod first_start;
mod forming;
mod gateways;
mod health;
mod holidays;
mod isolation;
mod jobs;
mod leaving;
mod malformed;
mod network;
mod one_process;
mod operator;
mod overload;
mod pipeline_pushes;
mod pipelines;
mod repository;
mod restarting;
mod rollouts;
mod safety;
mod sequences;
mod serving;
mod settings;
mod sharing;
mod signatures;
mod starting;
mod strangers;
mod text_growth;
mod text_memory;
mod texts;
mod trust;
mod updates;
mod upgrading;
