//! Amounts of budget, with arithmetic that saturates.

use std::{
    iter::Sum,
    ops::{Add, Sub},
};

use serde::{Deserialize, Serialize};

use crate::config::BudgetConfig;

/// Requests, bytes and tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub requests: u64,
    pub bytes: u64,
    pub tokens: u64,
}

impl Usage {
    pub(super) const ZERO: Self = Self { requests: 0, bytes: 0, tokens: 0 };

    /// The settings that limit each of [`Self::parts`].
    pub(super) const SETTINGS: [&str; 3] = ["requests_per_day", "bytes_per_day", "tokens_per_day"];

    pub(super) const fn parts(self) -> [u64; 3] {
        [self.requests, self.bytes, self.tokens]
    }

    /// The limits, with `unlimited` where there is none.
    pub(super) fn limits(config: &BudgetConfig, unlimited: u64) -> Self {
        Self {
            requests: config.requests_per_day.unwrap_or(unlimited),
            bytes: config.bytes_per_day.unwrap_or(unlimited),
            tokens: config.tokens_per_day.unwrap_or(unlimited),
        }
    }

    pub(super) fn is_limited(config: &BudgetConfig) -> bool {
        config.requests_per_day.or(config.bytes_per_day).or(config.tokens_per_day).is_some()
    }

    /// The parts that have a limit; the others are 0.
    pub(super) fn limited(self, config: &BudgetConfig) -> Self {
        Self {
            requests: config.requests_per_day.map_or(0, |_| self.requests),
            bytes: config.bytes_per_day.map_or(0, |_| self.bytes),
            tokens: config.tokens_per_day.map_or(0, |_| self.tokens),
        }
    }

    pub(super) fn map(self, each: impl Fn(u64) -> u64) -> Self {
        self.zip(self, |part, _| each(part))
    }

    pub(super) fn zip(self, other: Self, each: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            requests: each(self.requests, other.requests),
            bytes: each(self.bytes, other.bytes),
            tokens: each(self.tokens, other.tokens),
        }
    }

    pub(super) fn min(self, other: Self) -> Self {
        self.zip(other, u64::min)
    }

    pub(super) fn is_zero(self) -> bool {
        self == Self::ZERO
    }

    /// Whether no part is larger than that of `room`.
    pub(super) fn fits(self, room: Self) -> bool {
        (self - room).is_zero()
    }
}

impl Add for Usage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.zip(other, u64::saturating_add)
    }
}

impl Sub for Usage {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        self.zip(other, u64::saturating_sub)
    }
}

impl Sum for Usage {
    fn sum<I: Iterator<Item = Self>>(amounts: I) -> Self {
        amounts.fold(Self::ZERO, Add::add)
    }
}
