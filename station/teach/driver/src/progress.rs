//! How long work reports where it is.

/// A terminal, or the parent process.
pub trait ProgressSink {
    /// How far a step is that has a known amount of work.
    fn count(&mut self, step: &str, done: usize, total: usize);
    /// Something begins.
    fn stage(&mut self, text: &str);
    /// How far it is; the next one replaces this.
    fn step(&mut self, text: &str);
}

pub type Progress = dyn ProgressSink;
