//! One gateway's accounts of one budget, and what of them is on the disk. Pure.
//!
//! **Invariant:** a request is admitted only while `used + lent <= share + borrowed`, and leaves only when the disk
//! has a record that counts it.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter, mem,
    time::{Duration, Instant, SystemTime},
};

use lineside_wire::{NodeId, Period};
use serde::{Deserialize, Serialize};

use super::{
    BorrowParams, BorrowResult, Host, Limits, Usage,
    limits::{Holders, Terms},
    share::Share,
};

pub(super) const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The disk counts one such block of the limit ahead of use. A crash loses under 1 %, and a day takes some 250 writes.
pub(super) const BLOCKS: u64 = 128;

/// Accounts kept beside today's, so that a clock that returns to a day finds what was used on it.
const OTHER_DAYS_MAX: usize = 7;

/// Lenders, borrowers or holders in one record: several times the gateways of a large cluster.
const PEERS_MAX: usize = 256;

/// Days since 1970, in UTC. A month goes by its first day.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Day(pub(super) u64);

/// Random, and new when the file is lost: totals with a ledger that has forgotten them are not counted again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct LedgerId(pub(super) u64);

/// Counts the changes that must reach the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Revision(u64);

/// One moment on the wall clock and on the monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Now {
    pub(super) day: Day,
    /// The time until the period ends.
    pub(super) until_midnight: Duration,
    pub(super) instant: Instant,
}

/// What is kept on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    id: LedgerId,
    claim: Option<Claim>,
    /// Other gateways that were seen with a share. The member list forgets them in a restart.
    holders: BTreeSet<NodeId>,
    today: Account,
    /// In the order in which they were left.
    other_days: Vec<Account>,
}

/// The share that the settings give this gateway.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) share: Share,
    pub(super) since: Day,
    /// From this day on the share is taken without asking.
    confirmed: Option<Day>,
    /// Gateways whose settings gave them an overlapping share when they last responded.
    pub(super) rivals: BTreeSet<NodeId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Account {
    day: Day,
    /// Kept for the whole day, whatever the settings become: the new holders do not take theirs meanwhile.
    share: Option<Share>,
    /// Includes open reservations, and on disk what is written ahead.
    used: Usage,
    lent: BTreeMap<LedgerId, Usage>,
    borrowed: BTreeMap<LedgerId, Usage>,
}

/// A record on its way to the disk.
pub(super) struct Snapshot {
    pub(super) record: Record,
    revision: Revision,
}

pub(super) struct Ledger {
    record: Record,
    terms: Terms,
    /// `None` until the file has been read.
    host: Option<Host>,
    /// The day on which the file was found damaged.
    lost: Option<Day>,
    /// When today ends, whatever the wall clock does meanwhile.
    midnight: Instant,
    /// Whether this process has used or lent any of today's budget.
    is_day_in_use: bool,
    /// Today's open reservations.
    reserved: Usage,
    /// Today's use that the disk counts.
    written_ahead: Usage,
    /// Whether it has or had a limit, and so belongs in the file.
    is_stored: bool,
    is_closed: bool,
    revision: Revision,
    saved: Revision,
    /// Changes with the day and the settings, which outdates what other gateways have responded.
    generation: u64,
}

impl Now {
    pub(super) fn new(period: Period, wall: SystemTime, instant: Instant) -> Self {
        let since = lineside_wire::time::since_epoch(wall);
        let today = since.as_secs() / DAY.as_secs();
        let days = match period {
            Period::Day => today..today + 1,
            Period::Month => lineside_wire::time::month_of(today),
        };
        Self {
            day: Day(days.start),
            until_midnight: Duration::from_secs(days.end * DAY.as_secs()) - since,
            instant,
        }
    }
}

impl Record {
    pub(super) fn new(id: LedgerId, now: Now) -> Self {
        let today = Account { day: now.day, ..Account::default() };
        Self { id, claim: None, holders: BTreeSet::new(), today, other_days: Vec::new() }
    }

    fn accounts(&self) -> impl Iterator<Item = &Account> {
        iter::once(&self.today).chain(&self.other_days)
    }

    fn account_mut(&mut self, day: Day) -> Option<&mut Account> {
        iter::once(&mut self.today).chain(&mut self.other_days).find(|account| account.day == day)
    }
}

/// The day and the settings.
impl Ledger {
    pub(super) fn new(mut record: Record, host: Option<Host>, lost: Option<Day>, now: Now) -> Self {
        if let Some(claim) = record.claim.as_mut().filter(|_| record.today.day != now.day) {
            // It was off at midnight, and may have been replaced as a holder.
            claim.confirmed = None;
        }
        let mut ledger = Self {
            is_stored: record != Record::new(record.id, now),
            record,
            terms: Terms::default(),
            host,
            lost,
            midnight: now.instant + now.until_midnight,
            is_day_in_use: false,
            reserved: Usage::ZERO,
            written_ahead: Usage::ZERO,
            is_closed: false,
            revision: Revision::default(),
            saved: Revision::default(),
            generation: 0,
        };
        ledger.advance(now);
        ledger
    }

    /// Changes to the wall clock's day. A day in use lasts until its midnight on the monotonic clock, so that a jump
    /// brings no new budget. Before that a jump is followed: boards without a battery learn the date after they start.
    pub(super) fn advance(&mut self, now: Now) {
        if now.day == self.day() || (self.is_day_in_use && now.instant < self.midnight) {
            return;
        }
        let Record { claim, today, other_days, .. } = &mut self.record;
        let known = other_days.iter().position(|account| account.day == now.day);
        let known = known.map(|index| other_days.remove(index));
        other_days.push(mem::replace(today, known.unwrap_or(Account { day: now.day, ..Account::default() })));
        other_days.drain(..other_days.len().saturating_sub(OTHER_DAYS_MAX));
        if let Some(claim) = claim {
            claim.since = claim.since.min(now.day);
            if claim.confirmed.is_some_and(|from| from <= now.day) && self.lost != Some(now.day) {
                today.share.get_or_insert_with(|| claim.share.clone());
            }
        }
        self.midnight = now.instant + now.until_midnight;
        (self.is_day_in_use, self.reserved, self.written_ahead) = (false, Usage::ZERO, Usage::ZERO);
        self.generation += 1;
        self.change();
    }

    pub(super) fn configure(&mut self, terms: Terms) {
        let claimed = self.claim().map(|claim| claim.share.clone());
        let share = match &terms.holders {
            _ if !terms.limits.is_any() => None,
            Holders::All(ids) if ids.is_empty() => claimed.clone(),
            holders => self.host.as_ref().and_then(|host| Share::of(host, holders.names())),
        };
        if share != claimed {
            let since = self.day();
            self.record.claim = share.map(|share| Claim { share, since, confirmed: None, rivals: [].into() });
        } else if terms == self.terms {
            return;
        }
        self.is_stored |= terms.limits.is_any();
        self.terms = terms;
        self.generation += 1;
        self.change();
    }

    pub(super) const fn terms(&self) -> &Terms {
        &self.terms
    }

    /// Whether this period has nothing to remember.
    pub(super) fn is_unused(&self) -> bool {
        self.record.today == Account { day: self.day(), ..Account::default() }
    }

    pub(super) const fn limits(&self) -> &Limits {
        &self.terms.limits
    }

    pub(super) const fn host(&self) -> Option<&Host> {
        self.host.as_ref()
    }

    pub(super) const fn day(&self) -> Day {
        self.record.today.day
    }

    pub(super) const fn midnight(&self) -> Instant {
        self.midnight
    }

    pub(super) const fn generation(&self) -> u64 {
        self.generation
    }
}

/// Use.
impl Ledger {
    pub(super) const fn used(&self) -> Usage {
        self.record.today.used
    }

    pub(super) const fn reserved(&self) -> Usage {
        self.reserved
    }

    /// What is neither used nor lent.
    pub(super) fn balance(&self) -> Usage {
        (self.income() - self.expenses()).limited(&self.terms.limits)
    }

    /// What must be borrowed to afford `amount`. That includes a debt, which a lowered limit or use above a
    /// reservation leaves.
    pub(super) fn shortfall(&self, amount: Usage) -> Usage {
        (self.expenses() + amount - self.income()).limited(&self.terms.limits)
    }

    /// What the limits allow this gateway, whatever it can borrow.
    pub(super) fn headroom(&self) -> Usage {
        Usage::limits(&self.terms.limits, u64::MAX) - self.used().limited(&self.terms.limits)
    }

    /// Reserves `amount` if it fits. The request must wait for the revision, if one is returned.
    pub(super) fn reserve(&mut self, amount: Usage) -> Option<(Day, Option<Revision>)> {
        let is_limited = self.terms.limits.is_any();
        let fits = amount.limited(&self.terms.limits).fits(self.balance().min(self.headroom()));
        if !fits || (is_limited && self.host.is_none()) {
            return None;
        }
        self.is_day_in_use = true;
        self.record.today.used = self.used() + amount;
        self.reserved = self.reserved + amount;
        let is_written = self.used().limited(&self.terms.limits).fits(self.written_ahead);
        Some((self.day(), (!is_written).then(|| self.change())))
    }

    pub(super) fn settle(&mut self, day: Day, reserved: Usage, used: Usage) {
        if day == self.day() {
            self.reserved = self.reserved - reserved;
        }
        if let Some(account) = self.record.account_mut(day) {
            account.used = account.used - reserved + used;
        }
    }

    fn income(&self) -> Usage {
        let Account { share, borrowed, .. } = &self.record.today;
        let share = share.as_ref().map(|share| share.amount(Usage::limits(&self.terms.limits, 0)));
        borrowed.values().copied().chain(share).sum()
    }

    fn expenses(&self) -> Usage {
        self.used() + self.record.today.lent.values().copied().sum()
    }
}

/// Shares and transfers.
impl Ledger {
    pub(super) const fn claim(&self) -> Option<&Claim> {
        self.record.claim.as_ref()
    }

    /// The claim, while the other gateways have yet to confirm it.
    pub(super) fn open_claim(&self) -> Option<&Claim> {
        self.claim().filter(|claim| claim.confirmed.is_none() || !self.has_share())
    }

    pub(super) const fn has_share(&self) -> bool {
        self.record.today.share.is_some()
    }

    pub(super) fn is_lost(&self) -> bool {
        self.lost == Some(self.day())
    }

    pub(super) const fn holders(&self) -> &BTreeSet<NodeId> {
        &self.record.holders
    }

    /// Takes the claimed share. Holders that have not responded are taken to be gone.
    pub(super) fn confirm(&mut self, has_responded: impl Fn(&NodeId) -> bool) {
        let Record { claim: Some(claim), today, holders, .. } = &mut self.record else { return };
        claim.confirmed = Some(today.day);
        today.share.get_or_insert_with(|| claim.share.clone());
        holders.retain(has_responded);
        self.change();
    }

    /// The call that asks `lender` for `more`.
    pub(super) fn request(&self, lender: Option<LedgerId>, more: Usage, urgent: bool) -> BorrowParams {
        let received = lender.and_then(|lender| self.record.today.borrowed.get(&lender));
        let total = received.copied().unwrap_or_default() + more;
        let (upstream, kind) = Default::default();
        BorrowParams { upstream, kind, day: self.day(), borrower: self.record.id, lender, total, urgent }
    }

    /// Lends what is asked for, but for `keep`. The response must wait for the revision.
    pub(super) fn lend(&mut self, params: &BorrowParams, keep: Usage) -> (BorrowResult, Revision) {
        let lent = &self.record.today.lent;
        let can_lend = params.day == self.day() && has_room(lent, params.borrower);
        let spare = if can_lend { self.balance() - keep } else { Usage::ZERO };
        let before = lent.get(&params.borrower).copied().filter(|_| can_lend).unwrap_or_default();
        let is_addressed = params.lender == Some(self.record.id);
        let more = if is_addressed { (params.total - before).min(spare) } else { Usage::ZERO };
        if !more.is_zero() {
            self.record.today.lent.insert(params.borrower, before + more);
            self.is_day_in_use = true;
            self.change();
        }
        let accounts = self.record.accounts().filter(|account| account.day >= params.day);
        let result = BorrowResult {
            lender: Some(self.record.id),
            day: Some(self.day()),
            total: before + more,
            spare: spare - more,
            used: if can_lend { self.used() } else { Usage::ZERO },
            borrowing: false,
            claim: self.claim().map(|claim| claim.share.clone()),
            shares: accounts.filter_map(|account| account.share.clone()).collect(),
            lost: self.lost == Some(params.day),
            holders: self.record.holders.iter().copied().collect(),
        };
        (result, self.revision)
    }

    /// Enters a response to a call for today. False if there is no room for its lender.
    pub(super) fn receive(&mut self, from: NodeId, result: &BorrowResult) -> bool {
        let Record { claim, holders, today, .. } = &mut self.record;
        let mut changed = false;
        if let Some(lender) = result.lender.filter(|_| !result.total.is_zero()) {
            if !has_room(&today.borrowed, lender) {
                return false;
            }
            let total = today.borrowed.entry(lender).or_default();
            changed |= !result.total.fits(*total);
            *total = total.zip(result.total, u64::max);
        }
        // A period's quota is divided once. A gateway that has come or returned since takes its place in that division.
        if let (Holders::All(_), Some(host), None) = (&self.terms.holders, &self.host, &today.share)
            && result.day == Some(today.day)
        {
            today.share = result.shares.first().map(|share| share.beside(host));
            changed |= today.share.is_some();
        }
        changed |= set_membership(holders, from, !result.shares.is_empty());
        if let Some(claim) = claim {
            let overlaps = |other: &Share| other.overlaps(&claim.share);
            let is_rival = result.claim.as_ref().is_some_and(overlaps);
            changed |= set_membership(&mut claim.rivals, from, is_rival);
            // Both took a share while they could not reach each other. That must not repeat every day.
            if is_rival && result.shares.iter().any(overlaps) {
                changed |= claim.confirmed.take().is_some();
            }
        }
        if changed {
            self.change();
        }
        true
    }
}

/// The disk.
impl Ledger {
    /// True as soon as half of the block is used, so that requests seldom wait for the next.
    pub(super) fn needs_save(&self) -> bool {
        let runs_low = || !self.ahead(2 * BLOCKS).limited(&self.terms.limits).fits(self.written_ahead);
        self.is_stored && (self.saved < self.revision || runs_low())
    }

    pub(super) fn is_saved(&self, revision: Revision) -> bool {
        !self.is_stored || revision <= self.saved
    }

    /// What to write, if this ledger belongs in the file. Snapshots must be written one at a time, in order.
    pub(super) fn snapshot(&mut self) -> Option<Snapshot> {
        let mut record = self.is_stored.then(|| self.record.clone())?;
        record.today.used = self.ahead(BLOCKS);
        // Until the write has ended, a crash can leave either record.
        self.written_ahead = self.written_ahead.min(record.today.used);
        Some(Snapshot { record, revision: self.revision })
    }

    pub(super) fn mark_saved(&mut self, snapshot: &Snapshot) {
        self.saved = snapshot.revision;
        if snapshot.record.today.day == self.day() {
            self.written_ahead = snapshot.record.today.used;
        }
    }

    /// Ends writing ahead, so that the next snapshot is exact.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
        self.change();
    }

    fn ahead(&self, blocks: u64) -> Usage {
        let block = Usage::limits(&self.terms.limits, 0).map(|limit| limit / blocks);
        if self.is_closed { self.used() } else { self.used() + block.min(self.balance()) }
    }

    fn change(&mut self) -> Revision {
        self.revision.0 += 1;
        self.revision
    }
}

fn has_room(totals: &BTreeMap<LedgerId, Usage>, peer: LedgerId) -> bool {
    totals.len() < PEERS_MAX || totals.contains_key(&peer)
}

/// Returns whether the set changed.
fn set_membership(set: &mut BTreeSet<NodeId>, node: NodeId, is_member: bool) -> bool {
    if is_member { set.len() < PEERS_MAX && set.insert(node) } else { set.remove(&node) }
}
