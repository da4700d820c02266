//! A hash for values that are stored or compared between members, and so must be equal in every release.

use std::hash::Hasher as _;

use fnv::FnvHasher;

/// Returns the 64-bit FNV-1a hash of `bytes`. It detects mistakes, not forgery.
#[must_use]
pub fn fnv1a(bytes: &[u8]) -> u64 {
    let mut hasher = FnvHasher::default();
    hasher.write(bytes);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_published_test_vectors_hold() {
        assert_eq!((fnv1a(b""), fnv1a(b"foobar")), (0xcbf2_9ce4_8422_2325, 0x8594_4171_f739_67e8));
    }
}
