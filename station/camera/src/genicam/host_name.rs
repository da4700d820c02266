//! Finds a camera by a host name, so that no camera with a name of its own waits for the DNS.

use std::{net::IpAddr, pin::pin, time::Duration};

use tokio::{net::lookup_host, time::timeout};

use crate::{DownCause, error::CameraError};

/// Time between two discoveries while the DNS is silent.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);

/// Connects by the camera's id, and by its `address` if that opens none. Returns why the connection has ended.
///
/// The lookup begins only when it is needed. While it lasts, the id is tried again, and `report` gets each failure.
pub(super) async fn connect_or_look_up(
    connect: impl AsyncFn(Option<IpAddr>) -> CameraError,
    address: impl Future<Output = Option<IpAddr>>,
    report: impl Fn(CameraError),
) -> CameraError {
    let mut address = pin!(address);
    loop {
        let error = connect(None).await;
        if !matches!(error, CameraError::Down(DownCause::NotOpened, _)) {
            return error;
        }
        match timeout(DISCOVERY_INTERVAL, &mut address).await {
            Ok(Some(address)) => return connect(Some(address)).await,
            Ok(None) => return error,
            Err(_) => report(error),
        }
    }
}

/// The IPv4 address of `id`, if that is a host name.
pub(super) async fn address(id: &str) -> Option<IpAddr> {
    // The resolver takes a serial number for an address.
    if !id.contains(char::is_alphabetic) {
        return None;
    }
    lookup_host((id, 0_u16)).await.ok()?.map(|address| address.ip()).find(IpAddr::is_ipv4)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::{Instant, sleep};

    use super::*;

    /// Whether the connection was by address, after how many seconds, and whether a failure was reported before.
    async fn connection(switched_on_s: u64, lookup_s: u64) -> (bool, u64, bool) {
        let (start, is_reported) = (Instant::now(), Cell::new(false));
        let connect = async |address: Option<IpAddr>| match address {
            Some(_) => CameraError::Frozen,
            None if start.elapsed().as_secs() >= switched_on_s => CameraError::Stalled,
            None => CameraError::Down(DownCause::NotOpened, String::new()),
        };
        let address = async {
            sleep(Duration::from_secs(lookup_s)).await;
            Some(IpAddr::from([192, 0, 2, 1]))
        };
        let end = connect_or_look_up(connect, address, |_| is_reported.set(true)).await;
        (end == CameraError::Frozen, start.elapsed().as_secs(), is_reported.get())
    }

    #[tokio::test(start_paused = true)]
    async fn camera_is_found_while_the_dns_is_silent_and_a_host_name_however_slow_it_is() {
        assert_eq!(connection(0, 40).await, (false, 0, false));
        assert_eq!(connection(3, 40).await, (false, 3, true));
        assert_eq!(connection(u64::MAX, 0).await, (true, 0, false));
        assert_eq!(connection(u64::MAX, 40).await, (true, 40, true));
    }

    #[tokio::test]
    async fn serial_number_and_address_are_not_looked_up() {
        assert_eq!([address("21234567").await, address("127.0.0.1").await], [None, None]);
    }
}
