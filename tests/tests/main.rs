//! Tests of whole clusters: simulated, and of real processes.

mod simulation;
mod stories;
