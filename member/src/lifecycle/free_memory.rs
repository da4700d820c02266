//! Returns memory to the operating system after a burst.
//!
//! mimalloc retains free memory for a second, and then purges it only during a large allocation. A member that goes
//! idle after receiving many large bodies would therefore hold that memory indefinitely.

use std::{hint::black_box, time::Duration};

use tokio::time::sleep;

/// A purge takes microseconds.
const PURGE_INTERVAL: Duration = Duration::from_secs(10);

/// Large enough to get a dedicated block from the allocator.
const TRIGGER_BYTES: usize = 1 << 20;

/// Triggers a purge at every interval. Never returns.
pub(super) async fn purge_periodically() -> &'static str {
    loop {
        sleep(PURGE_INTERVAL).await;
        // The buffer is never written, so it uses no physical memory.
        drop(black_box(Vec::<u8>::with_capacity(TRIGGER_BYTES)));
    }
}
