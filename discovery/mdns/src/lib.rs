//! mDNS and DNS-SD (RFC 6762 and 6763), by `mdns-sd`. They supply only addresses to dial: the certificate is the proof.
//!
//! A member announces itself and browses all the time ([`Mdns`]). A client only asks, when its addresses fail ([`find`]).

mod browser;
mod hint;
mod responder;

pub use browser::find;
pub use hint::HINT_ADDRESSES_MAX;
pub use responder::{Mdns, MdnsEvent};

/// The mDNS options.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MdnsConfig {
    /// Restricts mDNS to the loopback interface and its addresses, for several members on one machine.
    pub loopback: bool,
}
