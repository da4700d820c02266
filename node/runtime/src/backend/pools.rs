//! The thread pools of wide sessions, which run one request on all cores of an idle node.
//!
//! Threads that spin between operators make a run up to a third shorter than threads that sleep. ONNX Runtime can stop
//! the spinning at the end of a run only if the pool belongs to one session: a shared pool would spin for about 40 ms
//! after each request. So the first few models each get a spinning pool, and all others share one that never spins.

use std::{
    collections::BTreeSet,
    num::NonZeroUsize,
    thread::{self, JoinHandle},
};

use ort::{
    environment::{GlobalThreadPoolOptions, ThreadManager},
    session::builder::SessionBuilder,
};
use parking_lot::Mutex;

use super::STACK_BYTES;
use crate::threads::yield_to_the_network;

/// The maximum number of models in a process that get a spinning pool: a detector, a classifier and one more.
pub const OWN_POOLS_MAX: usize = 3;

/// The maximum number of spinning pools per model. A new version loads while the old one still serves, and must not be
/// slower because of that.
const POOLS_PER_MODEL_MAX: usize = 2;

/// The model that owns each spinning pool.
static OWNERS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// A model's reservation of a spinning pool, which is released on drop.
pub(super) struct OwnPool(String);

impl OwnPool {
    pub(super) fn reserve(model: &str) -> Option<Self> {
        let mut owners = OWNERS.lock();
        let has_capacity = match owners.iter().filter(|owner| *owner == model).count() {
            0 => owners.iter().collect::<BTreeSet<_>>().len() < OWN_POOLS_MAX,
            own => own < POOLS_PER_MODEL_MAX,
        };
        has_capacity.then(|| {
            owners.push(model.to_owned());
            Self(model.to_owned())
        })
    }

    /// Gives a session a pool whose threads spin during a run, and sleep when it ends.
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
        let mut owners = OWNERS.lock();
        if let Some(at) = owners.iter().position(|owner| *owner == self.0) {
            owners.swap_remove(at);
        }
    }
}

/// Returns the options of the pool for all sessions without their own. `threads` includes the calling thread.
pub(super) fn shared_pool(threads: NonZeroUsize) -> ort::Result<GlobalThreadPoolOptions> {
    GlobalThreadPoolOptions::default()
        .with_intra_threads(threads.get())?
        .with_inter_threads(1)?
        .with_spin_control(false)?
        .with_thread_manager(PoolThreads)
}

/// Starts a pool's threads with a name, and with the priority of inference threads.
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
