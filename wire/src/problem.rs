//! What the problems of a member are about: the keys of [`MemberState::problems`](crate::MemberState::problems).

/// A member cannot read the authority that lies on its disk.
pub const AUTHORITY: &str = "authority";
/// A node cannot read its model repository.
pub const MODELS: &str = "models";
/// A node cannot copy a model that it shall have.
pub const COPIES: &str = "copies";
/// A gateway does not reach a watched folder or broker of its settings.
pub const BROKERS: &str = "brokers";
/// A gateway cannot copy its jobs to the servers of its settings.
pub const JOBS: &str = "jobs";
/// All that this release knows.
pub const ALL: [&str; 5] = [AUTHORITY, MODELS, COPIES, BROKERS, JOBS];
