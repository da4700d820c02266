//! Where a power cut, or a kill, can come in the middle of a write. Only tests cut, and only they have the feature
//! `power-cuts`, without which nothing of it is in the program.

/// What has been done when the cut comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The unfinished file, or directory, is there, and empty.
    Made,
    /// Half of the bytes are in it.
    HalfWritten,
    /// All of them are, and perhaps not on the disk.
    Written,
    /// They are on the disk.
    Synced,
    /// The file has its name; that the name is on the disk was not waited for.
    Renamed,
}

/// The process goes on.
#[cfg(not(any(test, feature = "power-cuts")))]
pub(crate) const fn after(_: Step) {}

/// It lives.
#[cfg(not(any(test, feature = "power-cuts")))]
pub(crate) const fn is_dead() -> bool {
    false
}

#[cfg(any(test, feature = "power-cuts"))]
pub use by_test::during;
#[cfg(any(test, feature = "power-cuts"))]
pub(crate) use by_test::{after, is_dead};

#[cfg(any(test, feature = "power-cuts"))]
mod by_test {
    use std::{
        cell::Cell,
        panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    };

    use super::Step;

    struct PowerCut;

    thread_local! {
        static CUT_AT: Cell<Option<(usize, Step)>> = const { Cell::new(None) };
        static IS_DEAD: Cell<bool> = const { Cell::new(false) };
    }

    /// The process ends here, if this is where.
    pub(crate) fn after(step: Step) {
        match CUT_AT.get() {
            Some((0, cut)) if cut == step => {
                CUT_AT.set(None);
                IS_DEAD.set(true);
                resume_unwind(Box::new(PowerCut));
            }
            // Writes are counted by their last step.
            Some((writes, cut)) if step == Step::Renamed => {
                CUT_AT.set(Some((writes.saturating_sub(1), cut)));
            }
            _ => {}
        }
    }

    /// Whether the process that works has ended: nothing clears up after it.
    pub(crate) fn is_dead() -> bool {
        IS_DEAD.get()
    }

    /// Does `work` with a cut after a step of the write that comes after so many whole ones. `None` when it was cut, and
    /// nothing that would have come after was done.
    pub fn during<T>(writes: usize, step: Step, work: impl FnOnce() -> T) -> Option<T> {
        CUT_AT.set(Some((writes, step)));
        let done = catch_unwind(AssertUnwindSafe(work));
        CUT_AT.set(None);
        IS_DEAD.set(false);
        match done {
            Ok(done) => Some(done),
            Err(cut) if cut.is::<PowerCut>() => None,
            Err(panic) => resume_unwind(panic),
        }
    }

    impl Step {
        /// All of them.
        pub const ALL: [Self; 5] =
            [Self::Made, Self::HalfWritten, Self::Written, Self::Synced, Self::Renamed];
    }
}
