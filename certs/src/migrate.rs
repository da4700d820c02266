//! Reads what earlier releases stored of the CA and the trust list.

use lineside_wire::ApiKey;
use zeroize::Zeroizing;

/// Whether a key of a trust list is none. 0.7.0 lists expired keys without a secret, which carry replaced limits.
pub(crate) fn is_placeholder_key(key: &ApiKey) -> bool {
    key.expires == Some(0) && *key.hash == [0; 32]
}

/// Returns the passphrase as earlier releases read it from a file that begins with a byte order mark.
pub(crate) fn with_byte_order_mark(passphrase: &str) -> Zeroizing<String> {
    Zeroizing::new(["\u{feff}", passphrase].concat())
}
