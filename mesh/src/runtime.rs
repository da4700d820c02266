//! A tokio runtime adapter for quinn, with a cheaper socket and timer than quinn's own.

use std::{
    io,
    net::UdpSocket,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Instant,
};

use quinn::{AsyncTimer, AsyncUdpSocket, TokioRuntime};
use tokio::time::{Sleep, sleep_until};

use crate::system::Socket;

#[derive(Debug)]
pub(crate) struct Runtime;

impl quinn::Runtime for Runtime {
    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(LazyTimer { deadline, sleep: Box::pin(sleep_until(deadline.into())) })
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(future);
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(Socket::new(socket)?))
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

/// A timer that is rescheduled in tokio's wheel only when its deadline moves earlier, or after it fires.
///
/// quinn resets its timer on every packet, alternating between the ACK delay of about 25 ms and the next keep-alive.
/// Keeping the earlier deadline costs only one spurious wake-up per 25 ms.
#[derive(Debug)]
struct LazyTimer {
    deadline: Instant,
    /// The tokio timer. It never fires later than `deadline`.
    sleep: Pin<Box<Sleep>>,
}

impl AsyncTimer for LazyTimer {
    fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        self.deadline = deadline;
        if deadline < self.sleep.deadline().into_std() {
            Sleep::reset(self.sleep.as_mut(), deadline.into());
        }
    }

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(Future::poll(self.sleep.as_mut(), context));
            let deadline = self.deadline.into();
            if self.sleep.deadline() == deadline {
                return Poll::Ready(());
            }
            Sleep::reset(self.sleep.as_mut(), deadline);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, time::Duration};

    use quinn::Runtime as _;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_timer_fires_at_its_last_deadline_wherever_it_was_before() {
        let after = |ms| Runtime.now() + Duration::from_millis(ms);
        let mut timer = Runtime.new_timer(after(3_600_000));
        for moves in [&[5][..], &[1, 30], &[1, 3_600_000, 10], &[0]] {
            let deadlines: Vec<Instant> = moves.iter().copied().map(after).collect();
            deadlines.iter().for_each(|deadline| timer.as_mut().reset(*deadline));
            let fired = poll_fn(|context| timer.as_mut().poll(context));
            timeout(Duration::from_secs(20), fired).await.expect("it fires");
            assert!(deadlines.last().is_some_and(|last| *last <= Runtime.now()), "{moves:?}");
        }
    }
}
