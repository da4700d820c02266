//! Counts the images of a per-part camera against the triggers.
//!
//! Nothing in an image says which part it shows. So once an image has no trigger, or a trigger no image, each later one
//! may be its neighbour's, until the line has paused and nothing can be under way.

use std::time::{Duration, Instant};

#[derive(Debug)]
pub(crate) struct Pairing {
    deadline: Duration,
    state: State,
}

#[derive(Clone, Copy, Debug)]
enum State {
    /// Nothing has come yet.
    New,
    /// One image has come, at this time. Many programs write one at their start, but it may be the first part's.
    FirstImage(Instant),
    InStep,
    OutOfStep(Doubt),
}

#[derive(Clone, Copy, Debug, Default)]
struct Doubt {
    last_image: Option<Instant>,
    /// How many triggers lack their image, and the time of the last trigger.
    missing: Option<(u32, Instant)>,
}

impl Pairing {
    pub(crate) fn new(deadline: Duration) -> Self {
        Self { deadline, state: State::New }
    }

    /// Records a trigger, and returns whether it may take the next image.
    pub(crate) fn trigger(&mut self, now: Instant) -> bool {
        self.end_pause(now);
        if let State::New = self.state {
            self.state = State::InStep;
        }
        !matches!(self.state, State::OutOfStep(_))
    }

    /// Records an image for which a trigger waits, if it is that trigger's.
    pub(crate) fn pair(&mut self, triggered: Instant, arrived: Instant) -> bool {
        let is_pair = match self.state {
            // Otherwise the first image was nearer to this trigger, and the camera may be early.
            State::FirstImage(first) => arrived - triggered < triggered - first,
            State::New | State::InStep => true,
            State::OutOfStep(_) => false,
        };
        if is_pair {
            self.state = State::InStep;
        }
        is_pair
    }

    /// Records an image that no trigger takes.
    pub(crate) fn extra_image(&mut self, now: Instant) {
        self.end_pause(now);
        if let State::New = self.state {
            self.state = State::FirstImage(now);
            return;
        }
        let missing = self.doubt().missing.filter(|(count, _)| *count > 1);
        let missing = missing.map(|(count, triggered)| (count - 1, triggered));
        self.state = State::OutOfStep(Doubt { last_image: Some(now), missing });
    }

    /// Records that a trigger has ended without an image, which may still come.
    pub(crate) fn missing_image(&mut self, triggered: Instant) {
        let doubt = self.doubt();
        let (count, last) = doubt.missing.unwrap_or((0, triggered));
        let missing = Some((count.saturating_add(1), last.max(triggered)));
        self.state = State::OutOfStep(Doubt { missing, ..doubt });
    }

    fn doubt(&self) -> Doubt {
        if let State::OutOfStep(doubt) = self.state { doubt } else { Doubt::default() }
    }

    fn end_pause(&mut self, now: Instant) {
        let pause_began = match self.state {
            State::New | State::InStep => return,
            State::FirstImage(first) => Some(first),
            // A trigger lasts until its deadline. With an image missing, the one after it may have been an earlier part's.
            State::OutOfStep(Doubt { last_image, missing }) => {
                last_image.max(missing.map(|(_, triggered)| triggered + self.deadline))
            }
        };
        if pause_began.is_none_or(|began| began + self.deadline < now) {
            self.state = State::InStep;
        }
    }
}
