//! Explains a budget's state, in rejections and in its status. Pure.

use std::time::Duration;

use lineside_wire::NodeId;

use super::{
    BudgetStatus, OverBudget, Shortage, Usage,
    exchange::{Exchange, Obstacle},
    ledger::{DAY, Now},
    share,
};

/// `Retry-After` where budget may turn up before midnight.
pub(super) const RETRY_SOON: Duration = Duration::from_secs(5);

/// How long one rejected request marks the budget as spent. Smaller requests, such as jobs, get their turn after it.
const REJECTION_TTL: Duration = Duration::from_secs(60);

/// Clocks that are right still pass midnight this far apart.
const MIDNIGHT_SLACK: Duration = Duration::from_secs(300);

impl Exchange {
    pub(super) fn reject(&mut self, amount: Usage, now: Now) -> OverBudget {
        let until_midnight = self.ledger.midnight().saturating_duration_since(now.instant);
        let limits = Usage::limits(self.ledger.limits(), u64::MAX);
        if let Some(part) = first_part(amount - limits) {
            let (setting, limit, needed) =
                (Usage::SETTINGS[part], limits.parts()[part], amount.parts()[part]);
            let message =
                format!("{setting} is {limit}, and this request alone needs up to {needed}: raise the limit");
            return OverBudget {
                message,
                cause: Shortage::Spent(amount - limits),
                retry_after: until_midnight,
                is_too_large: true,
            };
        }
        self.rejected = Some((amount, now.instant));
        let fits_later = self.lacking(amount).fits(self.ledger.reserved());
        let has_heard_all = self.has_called_all() && self.unreachable_lender().is_none();
        let is_final = !fits_later && (has_heard_all || !amount.fits(self.ledger.headroom()));
        let retry_after = if is_final { until_midnight } else { RETRY_SOON.min(until_midnight) };
        let message = self.shortage(amount).unwrap_or_else(|| {
            "this gateway is starting, or another was too slow to lend it budget: try again".to_owned()
        });
        let fault = self.fault(now).map(|fault| format!("; {fault}")).unwrap_or_default();
        let is_disputed = !self.ledger.has_share() && matches!(self.obstacle(), Some(Obstacle::Rival(_)));
        let cause = match self.unreachable_lender() {
            _ if is_final && !is_disputed => Shortage::Spent(self.lacking(amount)),
            Some(node) => Shortage::Unreachable(self.name(node)),
            None => Shortage::Pending,
        };
        OverBudget { message: message + &fault, cause, retry_after, is_too_large: false }
    }

    pub(super) fn is_spent(&self, now: Now) -> bool {
        // Tokens are left out, because not every request uses them.
        let least = self.last_rejected(now).unwrap_or(Usage { requests: 1, bytes: 1, ..Usage::ZERO });
        !self.lacking(least).is_zero() && (self.has_called_all() || self.ledger.host().is_none())
    }

    pub(super) fn status(&self, now: Now) -> BudgetStatus {
        let least = self.last_rejected(now).unwrap_or(Usage::ZERO.map(|_| 1));
        let is_limited = self.ledger.limits().is_any();
        BudgetStatus {
            limits: self.ledger.limits().clone(),
            used: self.ledger.used(),
            left: self.ledger.balance().min(self.ledger.headroom()),
            problem: is_limited.then(|| self.fault(now).or_else(|| self.shortage(least))).flatten(),
        }
    }

    fn last_rejected(&self, now: Now) -> Option<Usage> {
        self.rejected.filter(|(_, at)| now.instant < *at + REJECTION_TTL).map(|(amount, _)| amount)
    }

    /// Why `amount` cannot be had; `None` if it can, or while that is unknown.
    fn shortage(&self, amount: Usage) -> Option<String> {
        let is_known = self.has_called_all() || !amount.fits(self.ledger.headroom());
        let lacking = self.lacking(amount);
        let part = first_part(lacking).filter(|_| is_known)?;
        let (setting, limit) = (Usage::SETTINGS[part], Usage::limits(self.ledger.limits(), 0).parts()[part]);
        let (needed, left) = (amount.parts()[part], (amount - lacking).parts()[part]);
        let counts = format!("{setting} is {limit}, {left} left, {needed} needed");
        Some(match self.unreachable_lender().filter(|_| amount.fits(self.ledger.headroom())) {
            Some(node) => format!(
                "this gateway's part of the daily budget is spent ({counts}), and {} cannot be reached for \
                 more: bring it back, or list this gateway in budget_holders",
                self.name(node)
            ),
            None => format!("the daily budget is spent ({counts}): wait until 00:00 UTC, or raise the limit"),
        })
    }

    /// What is wrong beside a spent budget.
    fn fault(&self, now: Now) -> Option<String> {
        let holders = || self.ledger.terms().holders.names().iter().find_map(|one| self.holder_fault(one));
        holders().or_else(|| self.share_fault()).or_else(|| self.clock_fault(now))
    }

    fn holder_fault(&self, holder: &str) -> Option<String> {
        let mut named = self.members.iter().filter(|member| share::names(holder, member.node, &member.name));
        let fault = match (named.next(), named.next()) {
            (None, _) if self.is_complete => "not a known member: start it, or correct the name",
            (Some(_), Some(_)) => "the name of several members: list one by its id",
            (Some(member), None) if !member.is_gateway => "not a gateway: list gateways only",
            _ => return None,
        };
        Some(format!("budget_holders has {holder:?}, which is {fault}"))
    }

    fn share_fault(&self) -> Option<String> {
        let rival = self.ledger.claim().and_then(|claim| claim.rivals.first());
        match rival.map(|node| Obstacle::Rival(*node)).or_else(|| self.obstacle()) {
            Some(Obstacle::Starting) => None,
            Some(Obstacle::Lost) => Some(
                "the file state/budgets was damaged, or the gateway was restored, so its share counts as used \
                 until 00:00 UTC: check the disk, unless it was restored"
                    .to_owned(),
            ),
            Some(Obstacle::Rival(node)) => Some(format!(
                "{} claims the same part of the budget: set the same budget_holders on all gateways, by id \
                 where names repeat",
                self.name(node)
            )),
            Some(Obstacle::Taken(node)) => Some(format!(
                "today's budget was divided with {} before this gateway became a holder: its share begins at \
                 00:00 UTC",
                self.name(node)
            )),
            Some(Obstacle::Unreachable(node)) => Some(format!(
                "{} cannot be reached and may hold today's budget: bring it back, or this gateway's share \
                 begins at 00:00 UTC",
                self.name(node)
            )),
            None => self.has_no_holder().then(|| {
                "no gateway holds this budget: set the same limits and budget_holders on all gateways (the \
                 default holder is the member that created the cluster)"
                    .to_owned()
            }),
        }
    }

    fn has_no_holder(&self) -> bool {
        self.has_called_all()
            && self.unreachable_lender().is_none()
            && self.ledger.claim().is_none()
            && self.responses().all(|(_, response)| response.claim.is_none())
    }

    fn clock_fault(&self, now: Now) -> Option<String> {
        if self.ledger.midnight() > now.instant + MIDNIGHT_SLACK && now.day != self.ledger.day() {
            let text = "the clock jumped to another date, but the budget's day has not changed: set the clock, or \
                restart this gateway if it is right";
            return Some(text.to_owned());
        }
        let is_near_midnight = !(MIDNIGHT_SLACK..DAY - MIDNIGHT_SLACK).contains(&now.until_midnight);
        let mut days = self.responses().filter_map(|(node, response)| Some((node, response.day?)));
        let (node, _) = days.find(|(_, day)| *day != self.ledger.day() && !is_near_midnight)?;
        Some(format!("{} has another date, so no budget is shared with it: set the clocks", self.name(node)))
    }

    fn name(&self, node: NodeId) -> String {
        let member = self.members.iter().find(|member| member.node == node && !member.name.is_empty());
        member.map_or_else(|| node.short(), |member| member.name.clone())
    }
}

/// The index of the first part that is not 0.
fn first_part(amount: Usage) -> Option<usize> {
    amount.parts().iter().position(|part| *part != 0)
}
