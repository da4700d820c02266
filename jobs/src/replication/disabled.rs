//! Stands in for `nats` in a build without the feature `replication`. Such a build rejects the settings that would lead here.

use std::time::Duration;

use bytes::Bytes;
use lineside_wire::ClusterId;

use super::{NO_REPLICATION, NatsConfig, Record, ReplicaStore, ReplicationError, ReplicationStatus, Reply};

pub(super) struct Nats;

impl Nats {
    pub(super) fn new(_: ClusterId, _: NatsConfig) -> Self {
        Self
    }

    pub(super) fn change(&self, _: NatsConfig) {}

    pub(super) const fn disconnect(&self) {}

    pub(super) async fn run(&self) {
        std::future::pending::<()>().await;
    }
}

fn unavailable<'a, T>() -> Reply<'a, T> {
    Box::pin(async { Err(ReplicationError::Unavailable(NO_REPLICATION.to_owned())) })
}

impl ReplicaStore for Nats {
    fn read(&self, _: String) -> Reply<'_, Option<Record>> {
        unavailable()
    }

    fn write(&self, _: String, _: Bytes, _: Option<u64>, _: Option<Duration>) -> Reply<'_, u64> {
        unavailable()
    }

    fn remove(&self, _: String) -> Reply<'_, ()> {
        unavailable()
    }

    fn keys(&self, _: String) -> Reply<'_, Vec<String>> {
        unavailable()
    }

    fn check_available(&self) -> Result<(), ReplicationError> {
        Err(ReplicationError::Unavailable(NO_REPLICATION.to_owned()))
    }

    fn epoch(&self) -> Option<i128> {
        None
    }

    fn status(&self) -> ReplicationStatus {
        ReplicationStatus { problem: Some(NO_REPLICATION.to_owned()), ..ReplicationStatus::default() }
    }
}
