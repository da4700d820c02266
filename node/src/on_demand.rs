//! On-demand loading: which calls wait for a load, and which versions are evicted.
//!
//! Pure state: no lock, no clock, no engine.

use std::collections::BTreeMap;

use lineside_node_repository::VersionId;
use tokio::time::Instant;

/// Maximum number of calls that wait for loads. Each holds its tensors, and a loaded model's queue is no longer.
pub(crate) const WAITING_MAX: usize = 256;

/// The calls that wait for versions to be loaded.
#[derive(Debug)]
pub(crate) struct ParkedCalls<C> {
    /// A key means that the version's load was requested. It outlives its calls, so the load is requested only once.
    waiting: BTreeMap<VersionId, Vec<(Instant, C)>>,
    count: usize,
    max: usize,
}

impl<C> ParkedCalls<C> {
    pub(crate) const fn new(max: usize) -> Self {
        Self { waiting: BTreeMap::new(), count: 0, max }
    }

    /// Parks a call until its deadline, and returns whether the version's load must be requested.
    ///
    /// # Errors
    /// Returns the call if the limit is reached.
    pub(crate) fn park(&mut self, id: &VersionId, deadline: Instant, call: C) -> Result<bool, C> {
        if self.max <= self.count {
            return Err(call);
        }
        let is_new = !self.waiting.contains_key(id);
        self.waiting.entry(id.clone()).or_default().push((deadline, call));
        self.count += 1;
        Ok(is_new)
    }

    /// Returns the calls that wait for a version that is about to load. If none does, forgets the load request.
    pub(crate) fn awaiting(&mut self, id: &VersionId) -> Option<impl Iterator<Item = &C>> {
        if self.waiting.get(id)?.is_empty() {
            self.waiting.remove(id);
        }
        Some(self.waiting.get(id)?.iter().map(|(_, call)| call))
    }

    /// Removes the calls for a version, in arrival order.
    pub(crate) fn take(&mut self, id: &VersionId) -> Vec<C> {
        let calls = self.waiting.remove(id).unwrap_or_default();
        self.count -= calls.len();
        calls.into_iter().map(|(_, call)| call).collect()
    }

    /// Removes the calls that have expired or match `is_unwanted`.
    pub(crate) fn take_unwanted(&mut self, now: Instant, is_unwanted: impl Fn(&C) -> bool) -> Vec<C> {
        let is_over = |(deadline, call): &mut (Instant, C)| *deadline <= now || is_unwanted(call);
        let calls = self.waiting.values_mut();
        let gone: Vec<C> =
            calls.flat_map(|calls| calls.extract_if(.., is_over)).map(|(_, call)| call).collect();
        self.count -= gone.len();
        gone
    }

    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    /// Returns the earliest deadline of the parked calls.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.waiting.values().flatten().map(|(deadline, _)| *deadline).min()
    }

    pub(crate) fn versions(&self) -> impl Iterator<Item = &VersionId> {
        self.waiting.keys()
    }
}

/// A loaded version, as a candidate for eviction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResidentVersion {
    pub(crate) id: VersionId,
    pub(crate) bytes: u64,
    /// The time of the last response or of the load, in milliseconds since 1970.
    pub(crate) used_ms: u64,
    /// Whether the version is exempt from eviction, for example because it has calls or sequence state.
    pub(crate) busy: bool,
}

/// Selects the versions to evict so that `need` bytes fit: least recently used first, and no more than necessary.
///
/// # Errors
/// Returns the bytes of the busy versions if `need` does not fit beside them.
pub(crate) fn to_evict(residents: &[ResidentVersion], need: u64, max: u64) -> Result<Vec<VersionId>, u64> {
    let sum = |residents: &mut dyn Iterator<Item = &ResidentVersion>| {
        residents.map(|resident| resident.bytes).fold(0, u64::saturating_add)
    };
    let busy_bytes = sum(&mut residents.iter().filter(|resident| resident.busy));
    if max < need.saturating_add(busy_bytes) {
        return Err(busy_bytes);
    }
    let mut left = sum(&mut residents.iter()).saturating_add(need);
    let mut idle: Vec<&ResidentVersion> = residents.iter().filter(|resident| !resident.busy).collect();
    idle.sort_by_key(|resident| (resident.used_ms, resident.id.clone()));
    let mut gone = Vec::new();
    for resident in idle {
        if left <= max {
            break;
        }
        left = left.saturating_sub(resident.bytes);
        gone.push(resident);
    }
    // Evicting a large version can make an earlier, smaller eviction unnecessary.
    let mut evicted = Vec::new();
    while let Some(resident) = gone.pop() {
        match left.saturating_add(resident.bytes) {
            with if with <= max => left = with,
            _ => evicted.push(resident.id.clone()),
        }
    }
    evicted.reverse();
    Ok(evicted)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use lineside_wire::ModelVersion;
    use proptest::prelude::*;

    use super::*;

    fn id(name: &str) -> VersionId {
        VersionId { name: name.parse().unwrap(), version: ModelVersion(1) }
    }

    fn resident(name: &str, bytes: u64, used_ms: u64) -> ResidentVersion {
        ResidentVersion { id: id(name), bytes, used_ms, busy: false }
    }

    #[test]
    fn calls_wait_for_their_version_until_their_deadline() {
        let now = Instant::now();
        let after = |seconds| now + Duration::from_secs(seconds);
        let mut parked = ParkedCalls::new(3);
        assert_eq!(parked.park(&id("weld"), after(9), 'a'), Ok(true));
        assert_eq!(parked.park(&id("weld"), after(2), 'b'), Ok(false));
        assert_eq!(parked.park(&id("press"), after(5), 'c'), Ok(true));
        assert_eq!(parked.park(&id("saw"), after(5), 'd'), Err('d'));
        assert_eq!(parked.next_deadline(), Some(after(2)));
        assert_eq!(parked.take_unwanted(after(2), |_| false), ['b']);
        assert_eq!(parked.next_deadline(), Some(after(5)));
        assert_eq!(parked.park(&id("saw"), after(5), 'd'), Ok(true));
        assert_eq!(parked.take(&id("weld")), ['a']);
        assert!(parked.take(&id("weld")).is_empty());
        assert_eq!(parked.take_unwanted(after(2), |call| *call == 'd'), ['d']);
        assert_eq!(parked.take_unwanted(after(60), |_| false), ['c']);
        assert_eq!((parked.next_deadline(), parked.count()), (None, 0));
    }

    #[test]
    fn a_version_is_ordered_once_however_many_come_and_go() {
        let late = Instant::now() + Duration::from_secs(9);
        let weld = id("weld");
        let mut parked = ParkedCalls::new(3);
        for first in [true, false, false] {
            assert_eq!(parked.park(&weld, late, 'a'), Ok(first));
            assert_eq!(parked.take_unwanted(Instant::now(), |_| true), ['a']);
        }
        assert!(parked.awaiting(&weld).is_none(), "the order is not carried out for nobody");
        assert_eq!(parked.park(&weld, late, 'b'), Ok(true), "and the next caller orders anew");
        assert!(parked.awaiting(&weld).is_some());
        assert_eq!(parked.park(&weld, late, 'c'), Ok(false));
        assert_eq!(parked.take(&weld), ['b', 'c']);
    }

    #[test]
    fn who_was_not_asked_for_the_longest_makes_room() {
        let residents = [resident("weld", 40, 3), resident("press", 40, 1), resident("saw", 10, 2)];
        assert_eq!(to_evict(&residents, 10, 100), Ok(vec![]));
        assert_eq!(to_evict(&residents, 20, 100), Ok(vec![id("press")]));
        assert_eq!(to_evict(&residents, 60, 100), Ok(vec![id("press"), id("saw")]));
        assert_eq!(to_evict(&residents, 101, 100), Err(0));
    }

    #[test]
    fn none_goes_that_need_not_and_none_that_is_at_work() {
        let small_first = [resident("saw", 10, 1), resident("press", 80, 2)];
        assert_eq!(to_evict(&small_first, 60, 100), Ok(vec![id("press")]));
        let mut busy = [resident("saw", 10, 1), resident("press", 80, 2)];
        busy[1].busy = true;
        assert_eq!(to_evict(&busy, 20, 100), Ok(vec![id("saw")]));
        assert_eq!(to_evict(&busy, 21, 100), Err(80));
    }

    proptest! {
        #[test]
        fn what_is_evicted_is_enough_and_not_more(
            residents in prop::collection::vec((0_u64..50, 0_u64..9, any::<bool>()), 0..8), need in 0_u64..80, max in 1_u64..120,
        ) {
            let residents: Vec<_> = residents.into_iter().enumerate()
                .map(|(at, (bytes, used_ms, busy))| ResidentVersion { busy, ..resident(&format!("m{at}"), bytes, used_ms) })
                .collect();
            let left = |gone: &[VersionId]| -> u64 {
                residents.iter().filter(|resident| !gone.contains(&resident.id)).map(|resident| resident.bytes).sum()
            };
            match to_evict(&residents, need, max) {
                Ok(gone) => {
                    prop_assert!(left(&gone) + need <= max);
                    for at in 0..gone.len() {
                        let mut fewer = gone.clone();
                        fewer.remove(at);
                        prop_assert!(max < left(&fewer) + need, "{} need not go", gone[at].name);
                    }
                    prop_assert!(residents.iter().all(|resident| !resident.busy || !gone.contains(&resident.id)));
                }
                Err(busy_bytes) => prop_assert!(max < busy_bytes + need),
            }
        }
    }
}
