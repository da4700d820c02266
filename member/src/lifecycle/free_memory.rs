//! Returns memory to the operating system after a burst.
//!
//! mimalloc purges free memory only while it is in use. A member that goes idle after receiving many large bodies would
//! therefore hold that memory indefinitely.

use std::time::Duration;

use tokio::time::sleep;

const PURGE_INTERVAL: Duration = Duration::from_secs(10);

/// Purges at every interval. Never returns.
pub(super) async fn purge_periodically() -> &'static str {
    loop {
        sleep(PURGE_INTERVAL).await;
        // Without force, it leaves what was freed just now, which a busy member soon needs again.
        mimalloc::collect(false);
    }
}
