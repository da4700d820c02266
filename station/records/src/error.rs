//! Errors of the record store.

/// Why the store gives no result. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// No record has this id.
    #[error(
        "there is no such record: the oldest ones are deleted at `records.bytes_max` and `records.days_max`"
    )]
    NotFound,
    /// The record has no image.
    #[error("the record has no image")]
    NoImage,
    /// The request is wrong, and would be on every member.
    #[error("{0}")]
    Invalid(String),
    /// Too many requests wait. Another attempt can help.
    #[error("too many requests for records wait for the disk: try again")]
    Busy,
    /// The member is shutting down.
    #[error("the records are closed, because the member is shutting down")]
    Closed,
    /// The disk or the database failed.
    #[error("{0}")]
    Storage(String),
}
