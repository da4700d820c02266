//! A timer for deadlines that are rarely reached.
//!
//! Registering and cancelling a tokio timer costs about a thousand instructions, plus a system call if it is the
//! earliest. A dropped [`Alarm`] therefore leaves its timer registered for the thread's next alarm. That alarm is
//! usually due later, and a timer that fires early is reset, so a busy thread sets each timer once per period rather
//! than once per call.

use std::{
    cell::RefCell,
    pin::Pin,
    task::{Context, Poll, Waker},
};

use tokio::{
    runtime::{self, Handle},
    task::coop,
    time::{Instant, Sleep, sleep_until},
};

/// Unused timers that a thread keeps. Each retains the memory of the last task that used it.
const SPARE_MAX: usize = 128;

thread_local! {
    static SPARE: RefCell<Vec<Timer>> = const { RefCell::new(Vec::new()) };
}

/// Wakes a task at a time that may change with each poll. Spurious wakeups can occur before that time, and once after
/// the alarm is dropped.
#[derive(Debug, Default)]
pub struct Alarm(Option<Timer>);

#[derive(Debug)]
struct Timer {
    sleep: Pin<Box<Sleep>>,
    /// The waker that `sleep` is known to have.
    waker: Option<Waker>,
    runtime: runtime::Id,
}

impl Alarm {
    /// Returns `Ready` once `at` has come, and otherwise wakes the task by then.
    ///
    /// # Panics
    /// Outside of a tokio runtime with timers.
    pub fn poll(&mut self, at: Instant, cx: &mut Context<'_>) -> Poll<()> {
        let Timer { sleep, waker, .. } = self.0.get_or_insert_with(|| Timer::spare_or_new(at));
        if at < sleep.deadline() {
            sleep.as_mut().reset(at);
        } else if !sleep.is_elapsed() && waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            return Poll::Pending;
        }
        loop {
            // A task that has used up its coop budget is rescheduled at once, and the timer does not store its waker.
            *waker = coop::has_budget_remaining().then(|| cx.waker().clone());
            let poll = sleep.as_mut().poll(cx);
            if poll.is_pending() || sleep.deadline() == at {
                return poll;
            }
            sleep.as_mut().reset(at);
        }
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        // Fails only while the thread ends. A timer that is not kept is dropped with the alarm.
        let _ = SPARE.try_with(|spare| {
            let mut spare = spare.borrow_mut();
            if spare.len() < SPARE_MAX {
                spare.extend(self.0.take());
            }
        });
    }
}

impl Timer {
    fn spare_or_new(at: Instant) -> Self {
        let runtime = Handle::current().id();
        let spare = SPARE.try_with(|spare| spare.borrow_mut().pop()).ok().flatten();
        // A timer of another runtime may never fire: that runtime may be idle or shut down.
        let usable = spare.filter(|timer| timer.runtime == runtime);
        usable.unwrap_or_else(|| Self { sleep: Box::pin(sleep_until(at)), waker: None, runtime })
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, time::Duration};

    use tokio::{task::JoinSet, time::timeout};

    use super::*;

    const fn millis(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// Leaves a spare timer that is due after this time.
    async fn leave_spare(after: Duration) {
        let mut alarm = Alarm::default();
        let at = Instant::now() + after;
        assert!(poll_fn(|cx| Poll::Ready(alarm.poll(at, cx))).await.is_pending());
    }

    /// Returns after how long an alarm for this time wakes its task.
    async fn rings(after: Duration) -> Duration {
        let (mut alarm, start) = (Alarm::default(), Instant::now());
        timeout(millis(60_000), poll_fn(|cx| alarm.poll(start + after, cx))).await.unwrap();
        start.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn an_alarm_is_on_time_whenever_its_spare_timer_was_due() {
        for (spare, pause) in [(10, 0), (100, 0), (5_000, 0), (10, 50)] {
            leave_spare(millis(spare)).await;
            tokio::time::sleep(millis(pause)).await;
            assert_eq!(rings(millis(100)).await, millis(100), "{spare} ms, {pause} ms ago");
            assert_eq!(SPARE.with_borrow(Vec::len), 1);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_spare_timer_wakes_its_new_task() {
        leave_spare(millis(10)).await;
        let mut tasks = JoinSet::new();
        tasks.spawn(rings(millis(100)));
        assert_eq!(tasks.join_all().await, [millis(100)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_without_budget_is_woken() {
        poll_fn(|cx| {
            while let Poll::Ready(unit) = coop::poll_proceed(cx) {
                unit.made_progress();
            }
            Poll::Ready(())
        })
        .await;
        assert_eq!(rings(millis(100)).await, millis(100));
    }

    #[test]
    fn a_timer_of_another_runtime_is_not_used() {
        let runtime = || runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let idle = runtime().unwrap();
        idle.block_on(leave_spare(millis(10)));
        // The second of these finds the timer of a runtime that has ended.
        for _ in 0..2 {
            assert_eq!(runtime().unwrap().block_on(rings(millis(100))), millis(100));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_thread_keeps_a_limited_number_of_timers() {
        futures_util::future::join_all((0..2 * SPARE_MAX).map(|_| rings(millis(1)))).await;
        assert_eq!(SPARE.with_borrow(Vec::len), SPARE_MAX);
    }
}
