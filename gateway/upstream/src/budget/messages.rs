//! The params and result of `budget.borrow`.
//!
//! Amounts are a day's totals between two ledgers, so a repeated call lends nothing twice, and the next response makes
//! up for a lost one.

use lineside_wire::NodeId;
use serde::{Deserialize, Serialize};

use super::{
    Kind, Usage,
    ledger::{Day, LedgerId},
    share::Share,
};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BorrowParams {
    /// The name of the budget.
    pub(super) upstream: String,
    #[serde(default)]
    pub kind: Kind,
    pub(super) day: Day,
    pub(super) borrower: LedgerId,
    /// The ledger that `total` refers to. Any other lends nothing.
    pub(super) lender: Option<LedgerId>,
    /// What the borrower has received from it, and wants on top.
    pub(super) total: Usage,
    /// Whether a request waits for the response.
    pub(super) urgent: bool,
}

/// The default is the response of a member that has no such budget.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BorrowResult {
    pub(super) lender: Option<LedgerId>,
    /// The lender's own day, the only one for which it lends.
    pub(super) day: Option<Day>,
    pub(super) total: Usage,
    /// What it could lend beyond that.
    pub(super) spare: Usage,
    /// What it has used itself.
    pub(super) used: Usage,
    /// Whether `spare` may be about to grow, because the lender is borrowing too.
    pub(super) borrowing: bool,
    /// The share that its settings give it.
    pub(super) claim: Option<Share>,
    /// The shares that it has taken for the borrower's day and later ones.
    pub(super) shares: Vec<Share>,
    /// Whether its record of that day is lost, so that it may have taken any share.
    pub(super) lost: bool,
    /// The other gateways that it has seen with a share.
    pub(super) holders: Vec<NodeId>,
}
