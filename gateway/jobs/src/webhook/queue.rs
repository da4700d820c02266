//! Chooses the next webhook to send, so that hanging receivers do not delay others. Pure.
//!
//! Servers are served round-robin, and so are the paths of one server. The more requests are open, the fewer each may
//! have, which reserves the remaining capacity for those that have none. A pending webhook takes only a few words of
//! memory here; the store has the rest.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    hash::{DefaultHasher, Hash, Hasher as _},
    time::Duration,
};

use tokio::time::Instant;

/// The maximum number of open requests, well below the usual limit of 1,024 open files.
const REQUESTS_MAX: usize = 384;

/// From this many open requests on, each server gets only one.
const ONE_PER_SERVER_FROM: usize = 256;

/// From this many open requests on, each path gets only one.
const ONE_PER_PATH_FROM: usize = 128;

/// The maximum number of open requests to one path, and of recent requests to one server, so that a small server is not
/// flooded after an outage.
const CONCURRENCY_MAX: usize = 8;

/// How long a request counts as recent. After that its path may be hanging, which says nothing about the others.
const RECENT_WINDOW: Duration = Duration::from_millis(250);

/// The hashes of a webhook's server and path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Address {
    server: u64,
    path: u64,
}

impl Address {
    pub(super) fn of(url: &str) -> Self {
        let hash = |text: &str| {
            let mut hasher = DefaultHasher::new();
            text.hash(&mut hasher);
            hasher.finish()
        };
        Self { server: hash(server_of(url)), path: hash(url.split(['?', '#']).next().unwrap_or_default()) }
    }
}

/// Returns the scheme, host and port of a URL.
pub(super) fn server_of(url: &str) -> &str {
    let host_at = url.find("://").map_or(0, |at| at + 3);
    let end = url[host_at..].find(['/', '?', '#']).map_or(url.len(), |at| host_at + at);
    &url[..end]
}

/// The id of a stored webhook, and its destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    pub(super) id: i64,
    pub(super) to: Address,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    delayed: BTreeSet<(Instant, Entry)>,
    /// The ids of the webhooks that are due, by server and path.
    due: RoundRobin<RoundRobin<VecDeque<i64>>>,
    /// The open requests of each server, with their start times.
    open: BTreeMap<u64, Vec<(Entry, Instant)>>,
    open_count: usize,
}

impl Queue {
    pub(super) fn add(&mut self, entry: Entry, due_at: Instant) {
        self.delayed.insert((due_at, entry));
    }

    /// Returns a webhook that may be sent now. It counts as open until [`Self::finish`].
    pub(super) fn start(&mut self, now: Instant) -> Option<Entry> {
        while let Some(&(_, Entry { id, to })) = self.delayed.first().filter(|(at, _)| *at <= now) {
            self.delayed.pop_first();
            self.due.entry(to.server).entry(to.path).push_back(id);
        }
        if self.open_count >= REQUESTS_MAX {
            return None;
        }
        let per_path = if self.open_count < ONE_PER_PATH_FROM { CONCURRENCY_MAX } else { 1 };
        let entry = self.due.take(|server, paths| {
            let open = self.open.get(&server).map_or(&[][..], Vec::as_slice);
            let recent = open.iter().filter(|(_, since)| now < *since + RECENT_WINDOW).count();
            if recent >= CONCURRENCY_MAX || (self.open_count >= ONE_PER_SERVER_FROM && !open.is_empty()) {
                return None;
            }
            let entry = paths.take(|path, ids| {
                let to = Address { server, path };
                let has_capacity = open.iter().filter(|(entry, _)| entry.to == to).count() < per_path;
                let id = if has_capacity { ids.pop_front()? } else { return None };
                Some((Entry { id, to }, ids.is_empty()))
            })?;
            Some((entry, paths.order.is_empty()))
        })?;
        self.open.entry(entry.to.server).or_default().push((entry, now));
        self.open_count += 1;
        Some(entry)
    }

    pub(super) fn finish(&mut self, entry: Entry) {
        let Some(open) = self.open.get_mut(&entry.to.server) else { return };
        open.retain(|(other, _)| *other != entry);
        if open.is_empty() {
            self.open.remove(&entry.to.server);
        }
        self.open_count -= 1;
    }

    /// Returns when [`Self::start`] may have another webhook without any event.
    pub(super) fn next_wake(&self, now: Instant) -> Option<Instant> {
        let blocked = (!self.due.order.is_empty()).then(|| now + RECENT_WINDOW);
        self.delayed.first().map(|(at, _)| *at).into_iter().chain(blocked).min()
    }
}

/// Values that are visited round-robin.
#[derive(Debug, Default)]
struct RoundRobin<T> {
    order: VecDeque<u64>,
    values: BTreeMap<u64, T>,
}

impl<T: Default> RoundRobin<T> {
    fn entry(&mut self, key: u64) -> &mut T {
        self.values.entry(key).or_insert_with(|| {
            self.order.push_back(key);
            T::default()
        })
    }

    /// Calls `take` on each value in turn, until it returns `Some`. `take` also returns whether the value is empty
    /// afterwards.
    fn take<R>(&mut self, mut take: impl FnMut(u64, &mut T) -> Option<(R, bool)>) -> Option<R> {
        for _ in 0..self.order.len() {
            let key = self.order.pop_front()?;
            let taken = take(key, self.values.get_mut(&key)?);
            if matches!(taken, Some((_, true))) {
                self.values.remove(&key);
            } else {
                self.order.push_back(key);
            }
            if let Some((taken, _)) = taken {
                return Some(taken);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a queue of 2,000 webhooks in which every request that may start hangs, and the time at that point.
    fn hanging(url: fn(i64) -> String) -> (Queue, Instant) {
        let (mut queue, mut now) = (Queue::default(), Instant::now());
        for id in 0..2000 {
            queue.add(Entry { id, to: Address::of(&url(id)) }, now);
        }
        while std::iter::from_fn(|| queue.start(now)).count() > 0 {
            now += RECENT_WINDOW;
        }
        (queue, now)
    }

    #[test]
    fn hanging_servers_and_paths_delay_no_other_receiver() {
        let urls: [fn(i64) -> String; 5] = [
            |id| format!("http://host-{}/", id % 9),
            |id| format!("http://host-{}/?job={id}", id % 100),
            |id| format!("http://host-{}/{id}", id % 100),
            |id| format!("http://mes/{}", id % 100),
            |id| format!("http://erp/{id}"),
        ];
        for url in urls {
            let (mut queue, now) = hanging(url);
            for id in [-1, -2] {
                let good = Entry { id, to: Address::of("http://mes/good") };
                queue.add(good, now);
                assert_eq!(queue.start(now), Some(good), "{}", url(0));
                queue.finish(good);
            }
        }
    }

    #[test]
    fn open_requests_are_limited() {
        assert_eq!(hanging(|id| format!("http://mes/?job={id}")).0.open_count, CONCURRENCY_MAX);
        assert_eq!(hanging(|id| format!("http://host-{id}/")).0.open_count, REQUESTS_MAX);
    }

    #[test]
    fn a_server_is_its_scheme_host_and_port() {
        for (url, of) in [
            ("http://mes.lan:81/done?part=7", "http://mes.lan:81"),
            ("https://mes.lan", "https://mes.lan"),
            ("http://[::1]?x=/", "http://[::1]"),
        ] {
            assert_eq!(server_of(url), of);
        }
    }
}
