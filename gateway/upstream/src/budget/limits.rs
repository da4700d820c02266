//! The kinds of budgets, and the limits of one.

use lineside_wire::Period;
use serde::{Deserialize, Serialize};

use crate::config::BudgetConfig;

/// Whose budgets they are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// The daily budgets of upstreams. They cost money, so a gateway in doubt spends nothing.
    #[default]
    Upstreams,
    /// The quotas of clients. A gateway that is absent or has lost its file must not lock them out for a month.
    Quotas(Period),
}

/// What the whole cluster may use in a period. `None` sets no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    pub requests: Option<u64>,
    pub bytes: Option<u64>,
    pub tokens: Option<u64>,
    pub compute_us: Option<u64>,
}

/// The gateways among which a period's budget is divided at first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Holders {
    /// Those that the settings name; without any, the founder.
    Named(Vec<String>),
    /// All gateways, by their ids; empty until they are known. They agree on this list, also while one is absent.
    All(Vec<String>),
}

/// The settings of one budget.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Terms {
    pub(super) limits: Limits,
    pub(super) holders: Holders,
}

impl Kind {
    pub(super) const fn period(self) -> Period {
        match self {
            Self::Upstreams => Period::Day,
            Self::Quotas(period) => period,
        }
    }

    /// The name of the file in the state directory.
    pub(super) const fn file(self) -> &'static str {
        match self {
            Self::Upstreams => "budgets",
            Self::Quotas(Period::Day) => "quotas-day",
            Self::Quotas(Period::Month) => "quotas-month",
        }
    }
}

impl Limits {
    pub(super) fn is_any(&self) -> bool {
        *self != Self::default()
    }
}

impl Holders {
    pub(super) fn names(&self) -> &[String] {
        let (Self::Named(names) | Self::All(names)) = self;
        names
    }
}

impl Default for Terms {
    fn default() -> Self {
        Self::from(&BudgetConfig::default())
    }
}

impl From<&BudgetConfig> for Terms {
    fn from(config: &BudgetConfig) -> Self {
        let BudgetConfig { requests_per_day: requests, bytes_per_day: bytes, tokens_per_day: tokens, .. } =
            *config;
        let holders = Holders::Named(config.budget_holders.clone());
        Self { limits: Limits { requests, bytes, tokens, compute_us: None }, holders }
    }
}
