//! Why a version of a model does not load.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

/// Why a version does not load. Each message says what to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum LoadError {
    /// Its files are missing, unreadable, or not where they belong.
    #[error("{0}")]
    Files(String),
    /// Its files have changed during the load.
    #[error("its files were changed while they were loaded: they are loaded again once they stop changing")]
    Changed,
    /// Its files lack a signature, or break a safety rule.
    #[error("{0}")]
    Rejected(String),
    /// Its settings are invalid, or do not fit its graph or the node.
    #[error("{0}")]
    Settings(String),
    /// The node has no room for it.
    #[error("{0}")]
    Memory(String),
    /// The runtime cannot open or run it.
    #[error("{0}")]
    Runtime(String),
    /// Its validation run or one of its golden cases has failed.
    #[error("{0}")]
    Validation(String),
    /// It is a pipeline, and a step is missing or does not fit.
    #[error("{0}")]
    Step(String),
}

/// Constructors for `map_err`.
impl LoadError {
    /// Creates a [`Self::Files`].
    pub fn files(cause: impl Display) -> Self {
        Self::Files(cause.to_string())
    }

    /// Creates a [`Self::Settings`].
    pub fn settings(cause: impl Display) -> Self {
        Self::Settings(cause.to_string())
    }

    /// Creates a [`Self::Runtime`].
    pub fn runtime(cause: impl Display) -> Self {
        Self::Runtime(cause.to_string())
    }

    /// Creates a [`Self::Validation`].
    pub fn validation(cause: impl Display) -> Self {
        Self::Validation(cause.to_string())
    }
}

/// Why a model's rows may depend on each other, so that its requests are neither batched nor split.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RowDependence {
    /// Its graph does not prove that they are independent.
    #[error("{0}")]
    Graph(String),
    /// A row's result has differed when it ran with another.
    #[error("{0}")]
    Sample(String),
}
