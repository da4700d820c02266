//! What a gateway keeps of its models and stations across a restart.

use serde::{Deserialize, Serialize};

use crate::quality::{rise::Rise, share::Share};

/// The usual NOK share of one model or station, and whether it has jumped. Without it, a restart in the middle of a bad run
/// would make that run the usual share.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Baseline {
    pub(crate) model: String,
    pub(crate) station: Option<String>,
    pub(crate) rise: Rise,
    pub(crate) fall: Share,
    /// Seconds since its last verdict.
    pub(crate) idle_s: u64,
}
