//! Tests that run the `lineside` binary.

mod build;
mod documents;
mod whole_clusters;
