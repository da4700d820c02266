//! Saves an HTTP/1.1 connection one poll per request.
//!
//! hyper passes a body to its handler through a channel, within one task. Taking a piece wakes the sending side, which is
//! that same task, even after the last piece: the connection and the whole waiting request would be polled once for
//! nothing. A connection that is polled with [`skippable`] does not get that wake-up.

use std::{
    cell::Cell,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
};

use hyper::body::{Body, Frame};

type FrameResult<B> = Result<Frame<<B as Body>::Data>, <B as Body>::Error>;

thread_local! {
    /// Whether this thread's next wake-up is intercepted. Those from other threads always arrive.
    static INTERCEPTS: Cell<bool> = const { Cell::new(false) };
}

/// Returns a waker for the same task as `task`, whose wake-up by the end of a request's body is skipped.
pub fn skippable(task: &Waker) -> Waker {
    Waker::from(Arc::new(Skippable(task.clone())))
}

/// Polls a body in the task of its connection. The sender is woken only if it has more to send.
pub(crate) fn poll_frame<B: Body + Unpin>(
    body: &mut B,
    cx: &mut Context<'_>,
) -> Poll<Option<FrameResult<B>>> {
    let _ends = Interception;
    INTERCEPTS.set(true);
    let frame = Pin::new(&mut *body).poll_frame(cx);
    let was_woken = !INTERCEPTS.replace(false);
    if was_woken && !body.is_end_stream() {
        cx.waker().wake_by_ref();
    }
    frame
}

struct Skippable(Waker);

impl Wake for Skippable {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !INTERCEPTS.replace(false) {
            self.0.wake_by_ref();
        }
    }
}

/// Keeps a panic in one connection from costing another its wake-up.
struct Interception;

impl Drop for Interception {
    fn drop(&mut self) {
        INTERCEPTS.set(false);
    }
}

#[cfg(test)]
mod tests {
    use std::{
        convert::Infallible,
        sync::atomic::{AtomicUsize, Ordering::Relaxed},
    };

    use bytes::Bytes;

    use super::*;

    #[derive(Default)]
    struct Task(AtomicUsize);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    /// A body with this many pieces, each of which wakes the task when it is taken.
    struct Channel(usize);

    impl Body for Channel {
        type Data = Bytes;
        type Error = Infallible;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
            self.0 -= 1;
            cx.waker().wake_by_ref();
            Poll::Ready(Some(Ok(Frame::data(Bytes::new()))))
        }

        fn is_end_stream(&self) -> bool {
            self.0 == 0
        }
    }

    #[test]
    fn only_the_wake_up_by_the_last_piece_is_skipped() {
        let task = Arc::new(Task::default());
        let waker = skippable(&Waker::from(Arc::clone(&task)));
        let mut body = Channel(3);
        for expected in [1, 2, 2] {
            assert!(poll_frame(&mut body, &mut Context::from_waker(&waker)).is_ready());
            assert_eq!(task.0.load(Relaxed), expected);
        }
        waker.wake();
        assert_eq!(task.0.load(Relaxed), 3);
    }
}
