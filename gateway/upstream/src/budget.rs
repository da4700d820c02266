//! Daily budgets.

use std::{sync::Arc, time::Duration};

use crate::config::{BudgetConfig, UpstreamConfig};

/// Requests, bytes and tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub requests: u64,
    pub bytes: u64,
    pub tokens: u64,
}

/// The budgets of all upstreams of one gateway.
#[derive(Default)]
pub struct Budgets {}

impl Budgets {
    /// Returns the budget of this upstream, with these limits in force. A name keeps its counts across reloads.
    pub fn of(&self, _upstream: &UpstreamConfig) -> Arc<Budget> {
        Arc::default()
    }
}

/// This gateway's part of one upstream's budget. The default has no limits.
#[derive(Default)]
pub struct Budget {}

/// Why a request does not fit.
#[derive(Clone, Debug)]
pub struct OverBudget {
    /// Which setting, how much is left, and what to do.
    pub message: String,
    pub retry_after: Duration,
}

/// A budget as this gateway knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BudgetStatus {
    pub limits: BudgetConfig,
    /// By this gateway, today.
    pub used: Usage,
    /// What this gateway can still use today without asking another.
    pub left: Usage,
    /// What is wrong now, such as a spent budget, and what to do.
    pub problem: Option<String>,
}

impl Budget {
    /// Reserves the most that a request can use. Returns at once unless the disk or another gateway is needed.
    pub async fn reserve(self: &Arc<Self>, _worst_case: Usage) -> Result<BudgetReservation, OverBudget> {
        Ok(BudgetReservation {})
    }

    /// Whether tokens are limited, so that a generation needs an upper bound.
    pub fn limits_tokens(&self) -> bool {
        false
    }

    /// Whether requests are being rejected for lack of budget.
    pub fn is_spent(&self) -> bool {
        false
    }

    pub fn status(&self) -> BudgetStatus {
        BudgetStatus::default()
    }
}

/// Reserved use. Dropped unsettled, all of it counts as used.
pub struct BudgetReservation {}

impl BudgetReservation {
    /// Counts what was used, and releases the rest.
    pub fn settle(self, _used: Usage) {}
}
