//! The timeouts of requests that share one connection.
//!
//! On a slow link a request waits behind the large ones before it. So its time starts when the one before it has its
//! response, as in TCP.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep_until},
};

/// The timeout of an empty request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The rate of the slowest link, 1 Mbit/s, less its overhead.
const BYTES_PER_SECOND_MIN: f64 = 110_000.0;

/// Holds the end of the latest request, which tells the next one when its time starts.
#[derive(Default)]
pub(super) struct Timeouts(Mutex<Option<oneshot::Receiver<Instant>>>);

impl Timeouts {
    /// Awaits a request that moves up to `bytes`. Returns `None` after its timeout.
    pub(super) async fn run<T>(&self, bytes: usize, request: impl Future<Output = T>) -> Option<T> {
        let (end, next) = oneshot::channel();
        let previous = self.0.lock().replace(next);
        let timeout = async {
            let mut start = Instant::now();
            if let Some(previous) = previous {
                start = start.max(previous.await.unwrap_or_else(|_cancelled| Instant::now()));
            }
            let transfer = Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND_MIN);
            sleep_until(start + REQUEST_TIMEOUT + transfer).await;
            start
        };
        let (response, next_start) = tokio::select! {
            biased;
            response = request => (Some(response), Instant::now()),
            // Requests that were lost together time out together.
            start = timeout => (None, start),
        };
        let _no_next_request = end.send(next_start);
        response
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    /// Sends requests at once, each with its size and the second of its response. Returns if and when each has ended.
    async fn ends(requests: &[(usize, u64)]) -> Vec<(bool, u64)> {
        let (timeouts, start) = (Timeouts::default(), Instant::now());
        let send = async |&(bytes, second): &(usize, u64)| {
            let response = timeouts.run(bytes, sleep(Duration::from_secs(second))).await;
            (response.is_some(), start.elapsed().as_secs())
        };
        join_all(requests.iter().map(send)).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_those_before_it_but_not_for_later_ones() {
        const PIECE: usize = 512 << 10;
        const NEVER: u64 = 1000;
        assert_eq!(ends(&[(PIECE, 5), (PIECE, 10), (0, 11)]).await, [(true, 5), (true, 10), (true, 11)]);
        assert_eq!(ends(&[(PIECE, 5), (0, NEVER)]).await, [(true, 5), (false, 7)]);
        assert_eq!(ends(&[(0, NEVER), (0, 1), (PIECE, 5)]).await, [(false, 2), (true, 1), (true, 5)]);
        assert_eq!(ends(&[(PIECE, NEVER), (PIECE, NEVER), (0, NEVER)]).await, [(false, 6); 3]);
    }
}
