//! How it stands with each way in: for lists, metrics, and whoever looks for what is wrong.

use std::sync::{
    Mutex, PoisonError,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use crate::{BrokerConfig, Kind};

/// How it stands with one of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerStatus {
    /// As the settings name it.
    pub name: String,
    /// What it is.
    pub kind: Kind,
    /// The model that its requests are for.
    pub model: String,
    /// Whether messages come and answers go.
    pub is_connected: bool,
    /// Why not, or what else needs a person.
    pub problem: Option<String>,
    /// Messages that became jobs.
    pub taken: u64,
    /// Messages that could not.
    pub refused: u64,
    /// Answers that it has.
    pub answered: u64,
    /// Answers that nobody waited for any more.
    pub unwanted: u64,
}

/// What is counted and known of one while it runs.
#[derive(Debug, Default)]
pub(crate) struct Standing {
    pub(crate) taken: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) answered: AtomicU64,
    pub(crate) unwanted: AtomicU64,
    /// `None` until the first connection, or why there is none.
    connection: Mutex<(bool, Option<String>)>,
    /// Why messages wait though there is a connection.
    hold_up: Mutex<Option<String>>,
    /// Why the last answer could not go though there is a connection.
    undelivered: Mutex<Option<String>>,
    /// Why results are shown nowhere though they were to be.
    unseen: Mutex<Option<String>>,
}

impl Standing {
    pub(crate) fn connected(&self) {
        *self.connection.lock().unwrap_or_else(PoisonError::into_inner) = (true, None);
        // What waited is with the connection before; it is said again where it is still so.
        self.hold_up(None);
        self.undelivered(None);
    }

    pub(crate) fn lost(&self, why: String) {
        *self.connection.lock().unwrap_or_else(PoisonError::into_inner) = (false, Some(why));
    }

    /// Says why messages wait, or that they no longer do. `true`: that is news.
    pub(crate) fn hold_up(&self, why: Option<&str>) -> bool {
        let mut known = self.hold_up.lock().unwrap_or_else(PoisonError::into_inner);
        let is_news = known.as_deref() != why;
        if is_news {
            *known = why.map(ToOwned::to_owned);
        }
        is_news
    }

    /// Says why an answer could not go, or that one went.
    pub(crate) fn undelivered(&self, why: Option<&str>) {
        *self.undelivered.lock().unwrap_or_else(PoisonError::into_inner) = why.map(ToOwned::to_owned);
    }

    /// Says why results are not shown, or that they are.
    pub(crate) fn unseen(&self, why: Option<String>) {
        *self.unseen.lock().unwrap_or_else(PoisonError::into_inner) = why;
    }

    pub(crate) fn status(&self, config: &BrokerConfig) -> BrokerStatus {
        let (is_connected, lost) = self.connection.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let held_up = self.hold_up.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let undelivered = self.undelivered.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let unseen = self.unseen.lock().unwrap_or_else(PoisonError::into_inner).clone();
        BrokerStatus {
            name: config.name.clone(),
            kind: config.kind,
            model: config.model.clone(),
            is_connected,
            problem: lost.or(held_up).or(undelivered).or(unseen),
            taken: self.taken.load(Relaxed),
            refused: self.refused.load(Relaxed),
            answered: self.answered.load(Relaxed),
            unwanted: self.unwanted.load(Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_held_up_a_connection_is_forgotten_with_it() {
        let standing = Standing::default();
        standing.connected();
        assert!(standing.hold_up(Some("messages wait")));
        standing.undelivered(Some("the disk is full"));
        let problem = || standing.status(&BrokerConfig::default()).problem;
        assert_eq!(problem().as_deref(), Some("messages wait"));
        standing.connected();
        assert_eq!(problem(), None);
    }
}
