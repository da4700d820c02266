//! Why a member should get no requests.

/// Why a readiness check fails.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReady {
    /// The member itself is starting, draining or impaired.
    #[error("{0}")]
    Member(String),
    /// The cluster has no node or no model for it.
    #[error("{0}")]
    Cluster(String),
    /// A station's other member should have the virtual IP.
    #[error("{0}")]
    Station(String),
}
