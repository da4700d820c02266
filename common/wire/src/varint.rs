//! Protobuf's variable-length integers: groups of seven bits, the lowest first.

/// Decodes one varint from a source of bytes. Returns `None` if it does not end within ten bytes.
///
/// # Errors
/// The first error of `next_byte`.
#[inline]
pub fn decode<E>(mut next_byte: impl FnMut() -> Result<u8, E>) -> Result<Option<u64>, E> {
    let mut value = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = next_byte()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(Some(value));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(bytes: &[u8]) -> Result<Option<u64>, ()> {
        let mut bytes = bytes.iter();
        decode(|| bytes.next().copied().ok_or(()))
    }

    #[test]
    fn examples_of_the_protobuf_guide_decode() {
        assert_eq!(of(&[0x96, 0x01, 0xff]), Ok(Some(150)));
        assert_eq!(of(&[&[0xfe][..], &[0xff; 8], &[0x01]].concat()), Ok(Some((-2_i64).cast_unsigned())));
    }

    #[test]
    fn truncated_and_overlong_varints_are_told_apart() {
        assert_eq!((of(&[0x80; 9]), of(&[0x80; 10])), (Err(()), Ok(None)));
    }
}
