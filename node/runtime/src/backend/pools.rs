//! The thread pools of wide sessions, which run one request on all cores of an idle node.
//!
//! Threads that spin between operators make a run up to a third shorter than threads that sleep. ONNX Runtime can end the
//! spinning with the run only for a pool that belongs to one session: a shared one would spin for some 40 ms after each
//! request. So the first few models get a spinning pool each, and all others share one that never spins.

use std::{
    collections::BTreeSet,
    num::NonZeroUsize,
    sync::{Mutex, PoisonError},
    thread::{self, JoinHandle},
};

use ort::{
    environment::{GlobalThreadPoolOptions, ThreadManager},
    session::builder::SessionBuilder,
};

use super::STACK_BYTES;
use crate::threads::yield_to_the_network;

/// Most models of a process with a spinning pool: a detector, a classifier and one more.
pub const OWN_POOLS_MAX: usize = 3;

/// Most spinning pools of one model. Its next version loads while the last one serves, and must not be slower for that.
const POOLS_PER_MODEL_MAX: usize = 2;

/// The model of each spinning pool.
static OWNERS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Counts as a pool of its model until it is dropped.
pub(super) struct OwnPool(String);

impl OwnPool {
    pub(super) fn reserve(model: &str) -> Option<Self> {
        let mut owners = OWNERS.lock().unwrap_or_else(PoisonError::into_inner);
        let has_room = match owners.iter().filter(|owner| *owner == model).count() {
            0 => owners.iter().collect::<BTreeSet<_>>().len() < OWN_POOLS_MAX,
            own => own < POOLS_PER_MODEL_MAX,
        };
        has_room.then(|| {
            owners.push(model.to_owned());
            Self(model.to_owned())
        })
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
        let mut owners = OWNERS.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(at) = owners.iter().position(|owner| *owner == self.0) {
            owners.swap_remove(at);
        }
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
