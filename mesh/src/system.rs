//! What differs by operating system: the UDP socket, and how it reports a closed port.
//!
//! | | Socket | A closed port on the endpoint's socket | On a probe's connected socket |
//! |---|---|---|---|
//! | Linux | `socket` | An entry of the `error_queue`, with the address | `ECONNREFUSED` |
//! | Windows | `portable` | `WSAECONNRESET`, without the address | `WSAECONNRESET` |
//! | macOS | `portable` | Nothing | `ECONNREFUSED` |

#[cfg(target_os = "linux")]
mod error_queue;
// Its tests run on Linux too.
#[cfg(any(test, not(target_os = "linux")))]
mod portable;
#[cfg(target_os = "linux")]
mod socket;

#[cfg(not(target_os = "linux"))]
pub(crate) use portable::{Socket, is_refused};
#[cfg(target_os = "linux")]
pub(crate) use socket::{Socket, is_refused};
