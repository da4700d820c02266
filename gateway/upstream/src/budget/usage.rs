//! Amounts of budget, with arithmetic that saturates.

use std::{
    iter::Sum,
    ops::{Add, Sub},
};

use serde::{Deserialize, Serialize};

use super::Limits;

/// Requests, bytes, tokens and compute time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub requests: u64,
    pub bytes: u64,
    pub tokens: u64,
    #[serde(default, skip_serializing_if = "is_none")]
    pub compute_us: u64,
}

impl Usage {
    pub const ZERO: Self = Self { requests: 0, bytes: 0, tokens: 0, compute_us: 0 };

    /// What limits each of [`Self::parts`].
    pub(super) const SETTINGS: [&str; 4] = ["requests_per_day", "bytes_per_day", "tokens_per_day", "compute"];

    pub(super) const fn parts(self) -> [u64; 4] {
        [self.requests, self.bytes, self.tokens, self.compute_us]
    }

    /// The limits, with `unlimited` where there is none.
    pub(super) fn limits(limits: &Limits, unlimited: u64) -> Self {
        Self {
            requests: limits.requests.unwrap_or(unlimited),
            bytes: limits.bytes.unwrap_or(unlimited),
            tokens: limits.tokens.unwrap_or(unlimited),
            compute_us: limits.compute_us.unwrap_or(unlimited),
        }
    }

    /// The parts that have a limit; the others are 0.
    pub(super) fn limited(self, limits: &Limits) -> Self {
        Self {
            requests: limits.requests.map_or(0, |_| self.requests),
            bytes: limits.bytes.map_or(0, |_| self.bytes),
            tokens: limits.tokens.map_or(0, |_| self.tokens),
            compute_us: limits.compute_us.map_or(0, |_| self.compute_us),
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
            compute_us: each(self.compute_us, other.compute_us),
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

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_none(amount: &u64) -> bool {
    *amount == 0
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
