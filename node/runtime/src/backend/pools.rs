//! The thread pools of wide sessions, which run one request on all cores of an idle node.
//!
//! Threads that spin between operators make a run up to a third shorter than threads that sleep. ONNX Runtime can end the
//! spinning with the run only for a pool that belongs to one session: a shared one would spin for some 40 ms after each
//! request. So the first few wide sessions get a spinning pool each, and all others share one that never spins.

use std::{
    num::NonZeroUsize,
    sync::atomic::{AtomicUsize, Ordering},
    thread::{self, JoinHandle},
};

use ort::{
    environment::{GlobalThreadPoolOptions, ThreadManager},
    session::builder::SessionBuilder,
};

use super::STACK_BYTES;
use crate::threads::yield_to_the_network;

/// Most spinning pools in a process: for a detector, a classifier and the next version of one of them.
pub const OWN_POOLS_MAX: usize = 3;

static OWN_POOLS: AtomicUsize = AtomicUsize::new(0);

/// Counts as one of [`OWN_POOLS_MAX`] until it is dropped.
pub(super) struct OwnPool(());

impl OwnPool {
    pub(super) fn reserve() -> Option<Self> {
        let more = |count| (count < OWN_POOLS_MAX).then_some(count + 1);
        OWN_POOLS.fetch_update(Ordering::AcqRel, Ordering::Acquire, more).ok().map(|_| Self(()))
    }

    /// Gives a session a pool whose threads spin during a run, and sleep from its end.
    pub(super) fn attach(&self, builder: SessionBuilder, threads: u32) -> ort::Result<SessionBuilder> {
        Ok(builder
            .with_independent_thread_pool()?
            .with_thread_manager(PoolThreads)?
            .with_intra_threads(threads as usize)?
            .with_intra_op_spinning(true)?
            .with_config_entry("session.force_spinning_stop", "1")?)
    }
}

impl Drop for OwnPool {
    fn drop(&mut self) {
        OWN_POOLS.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The pool of every session that asks for no other. `threads` includes the one that calls a run.
pub(super) fn shared_pool(threads: NonZeroUsize) -> ort::Result<GlobalThreadPoolOptions> {
    GlobalThreadPoolOptions::default()
        .with_intra_threads(threads.get())?
        .with_inter_threads(1)?
        .with_spin_control(false)?
        .with_thread_manager(PoolThreads)
}

/// Starts a pool's threads with a name, and with the priority of all threads that compute.
struct PoolThreads;

impl ThreadManager for PoolThreads {
    type Thread = JoinHandle<()>;

    fn create(&self, work: impl FnOnce() + Send + 'static) -> ort::Result<Self::Thread> {
        let builder = thread::Builder::new().name("lineside-pool".to_owned()).stack_size(STACK_BYTES);
        let spawned = builder.spawn(|| {
            yield_to_the_network();
            work();
        });
        spawned.map_err(|error| ort::Error::new(format!("cannot start a thread: {error}")))
    }

    fn join(thread: Self::Thread) -> ort::Result<()> {
        thread.join().map_err(|_| ort::Error::new("a thread of the pool panicked"))
    }
}
