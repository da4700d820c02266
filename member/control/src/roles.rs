//! The roles of a member.

/// What a member does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Roles {
    /// Runs models.
    pub node: bool,
    /// Serves HTTP and forwards calls.
    pub gateway: bool,
}
