//! The quantisation formats of GGUF files, which store values in blocks with a scale each.
//!
//! | Format | Values per block | Representation |
//! |---|---|---|
//! | `F32`, `F16`, `BF16` | 1 | Unquantised |
//! | `Q2_K`, `Q3_K`, `Q6_K` | 256 | Integers of 2 to 6 bits, with a scale for every 16 |
//! | All others | 32 or 256 | [`Group`]s: 32 integers with one scale, which is what ONNX Runtime computes with |

use std::array::from_fn;

use half::{bf16, f16};

use super::GgufError;

/// The number of values in the largest block.
const BLOCK_MAX: usize = 256;

/// The number of values in a [`Group`].
const GROUP: usize = 32;

/// Weights that share a scale: each is `scale * integer + bias`.
pub(super) struct Group {
    pub(super) scale: f32,
    pub(super) bias: f32,
    pub(super) integers: [i8; GROUP],
}

/// The storage format of a tensor's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BlockFormat {
    F32,
    F16,
    Bf16,
    Q4_0,
    Q4_1,
    Q5_0,
    Q5_1,
    Q8_0,
    Q2K,
    Q3K,
    Q4K,
    Q5K,
    Q6K,
    Iq4Nl,
    Iq4Xs,
}

/// The lookup table for the 4-bit codes of `IQ4_NL` and `IQ4_XS`.
const IQ4_VALUES: [i8; 16] = [-127, -104, -83, -65, -49, -35, -22, -10, 1, 13, 25, 38, 53, 69, 89, 113];

/// Unsupported formats, with their names for error messages.
const UNSUPPORTED: [(u32, &str); 14] = [
    (16, "IQ2_XXS"),
    (17, "IQ2_XS"),
    (18, "IQ3_XXS"),
    (19, "IQ1_S"),
    (21, "IQ3_S"),
    (22, "IQ2_S"),
    (24, "I8"),
    (25, "I16"),
    (26, "I32"),
    (29, "IQ1_M"),
    (34, "TQ1_0"),
    (35, "TQ2_0"),
    (39, "MXFP4"),
    (40, "NVFP4"),
];

impl BlockFormat {
    /// Returns the format with this GGML type number.
    pub(super) fn of(number: u32) -> Result<Self, GgufError> {
        Ok(match number {
            0 => Self::F32,
            1 => Self::F16,
            2 => Self::Q4_0,
            3 => Self::Q4_1,
            6 => Self::Q5_0,
            7 => Self::Q5_1,
            8 => Self::Q8_0,
            10 => Self::Q2K,
            11 => Self::Q3K,
            12 => Self::Q4K,
            13 => Self::Q5K,
            14 => Self::Q6K,
            20 => Self::Iq4Nl,
            23 => Self::Iq4Xs,
            30 => Self::Bf16,
            other => {
                let name = UNSUPPORTED.iter().find(|(number, _)| *number == other);
                let name = name.map_or_else(|| format!("number {other}"), |(_, name)| (*name).to_owned());
                return Err(GgufError::Unsupported(format!(
                    "weights of type {name} are not supported: use the model's Q4_K_M or Q8_0 file"
                )));
            }
        })
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::F32 => "F32",
            Self::F16 => "F16",
            Self::Bf16 => "BF16",
            Self::Q4_0 => "Q4_0",
            Self::Q4_1 => "Q4_1",
            Self::Q5_0 => "Q5_0",
            Self::Q5_1 => "Q5_1",
            Self::Q8_0 => "Q8_0",
            Self::Q2K => "Q2_K",
            Self::Q3K => "Q3_K",
            Self::Q4K => "Q4_K",
            Self::Q5K => "Q5_K",
            Self::Q6K => "Q6_K",
            Self::Iq4Nl => "IQ4_NL",
            Self::Iq4Xs => "IQ4_XS",
        }
    }

    /// The number of values in a block.
    pub(super) const fn values(self) -> u64 {
        match self {
            Self::F32 | Self::F16 | Self::Bf16 => 1,
            Self::Q4_0 | Self::Q4_1 | Self::Q5_0 | Self::Q5_1 | Self::Q8_0 | Self::Iq4Nl => 32,
            Self::Q2K | Self::Q3K | Self::Q4K | Self::Q5K | Self::Q6K | Self::Iq4Xs => BLOCK_MAX as u64,
        }
    }

    /// The size of a block.
    pub(super) const fn bytes(self) -> u64 {
        match self {
            Self::F32 => 4,
            Self::F16 | Self::Bf16 => 2,
            Self::Q4_0 | Self::Iq4Nl => 18,
            Self::Q4_1 => 20,
            Self::Q5_0 => 22,
            Self::Q5_1 => 24,
            Self::Q8_0 => 34,
            Self::Q2K => 84,
            Self::Q3K => 110,
            Self::Q4K => 144,
            Self::Q5K => 176,
            Self::Q6K => 210,
            Self::Iq4Xs => 136,
        }
    }

    /// Whether the values are unquantised.
    pub(super) const fn is_float(self) -> bool {
        matches!(self, Self::F32 | Self::F16 | Self::Bf16)
    }

    /// Dequantises whole blocks, and appends the result to `values`.
    pub(super) fn read(self, blocks: &[u8], values: &mut Vec<f32>) {
        let mut block = [0_f32; BLOCK_MAX];
        let count = self.values() as usize;
        for bytes in blocks.chunks_exact(self.bytes() as usize) {
            self.read_block(bytes, &mut block);
            values.extend_from_slice(&block[..count]);
        }
    }

    fn read_block(self, bytes: &[u8], to: &mut [f32; BLOCK_MAX]) {
        match self {
            Self::F32 => to[0] = f32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]),
            Self::F16 => to[0] = half_at(bytes, 0),
            Self::Bf16 => to[0] = bf16::from_le_bytes([bytes[0], bytes[1]]).to_f32(),
            Self::Q2K => read_q2_k(bytes, to),
            Self::Q3K => read_q3_k(bytes, to),
            Self::Q6K => read_q6_k(bytes, to),
            _ => {
                for (to, group) in to.as_chunks_mut().0.iter_mut().zip(self.groups(bytes)) {
                    *to = group.integers.map(|it| group.scale * f32::from(it) + group.bias);
                }
            }
        }
    }

    /// Whether the format's weights are [`Group`]s whose bias is zero.
    pub(super) const fn is_symmetric(self) -> bool {
        matches!(self, Self::Q4_0 | Self::Q5_0 | Self::Q8_0 | Self::Iq4Nl | Self::Iq4Xs)
    }

    /// Splits whole blocks into groups. Yields nothing for a format without groups.
    pub(super) fn groups(self, blocks: &[u8]) -> impl Iterator<Item = Group> {
        let count = self.values() as usize / GROUP;
        let blocks = blocks.chunks_exact(self.bytes() as usize);
        blocks.flat_map(move |bytes| (0..count).filter_map(move |index| self.group(bytes, index)))
    }

    fn group(self, bytes: &[u8], index: usize) -> Option<Group> {
        let scale = half_at(bytes, 0);
        let (scale, bias, integers) = match self {
            Self::Q4_0 => (scale, 0.0, from_fn(|at| nibble(&bytes[2..], at) - 8)),
            Self::Q4_1 => (scale, half_at(bytes, 2), from_fn(|at| nibble(&bytes[4..], at))),
            Self::Q5_0 => (scale, 0.0, from_fn(|at| five_bits(&bytes[2..], at) - 16)),
            Self::Q5_1 => (scale, half_at(bytes, 2), from_fn(|at| five_bits(&bytes[4..], at))),
            Self::Q8_0 => (scale, 0.0, from_fn(|at| bytes[2 + at].cast_signed())),
            Self::Iq4Nl => (scale, 0.0, iq4_values(&bytes[2..])),
            Self::Q4K | Self::Q5K => {
                let (sub_scale, offset) = scale_and_offset(&bytes[4..16], index);
                let has_fifth = self == Self::Q5K;
                let low = &bytes[if has_fifth { 48 } else { 16 } + index / 2 * GROUP..];
                let fifth = |at: usize| if has_fifth { (bytes[16 + at] >> index & 1) << 4 } else { 0 };
                let integers = from_fn(|at| (low[at] >> (index % 2 * 4) & 15 | fifth(at)).cast_signed());
                (scale * sub_scale, -half_at(bytes, 2) * offset, integers)
            }
            Self::Iq4Xs => {
                let high = u16::from_le_bytes([bytes[2], bytes[3]]) >> (index * 2) & 3;
                let low = bytes[4 + index / 2] >> (index % 2 * 4) & 15;
                let sub_scale = f32::from(low) + f32::from(high) * 16.0 - 32.0;
                (scale * sub_scale, 0.0, iq4_values(&bytes[8 + index * 16..]))
            }
            Self::F32 | Self::F16 | Self::Bf16 | Self::Q2K | Self::Q3K | Self::Q6K => return None,
        };
        Some(Group { scale, bias, integers })
    }
}

fn half_at(bytes: &[u8], at: usize) -> f32 {
    f16::from_le_bytes([bytes[at], bytes[at + 1]]).to_f32()
}

/// Reads one of 32 four-bit values, stored in the low nibbles of sixteen bytes and then in the high nibbles.
fn nibble(bytes: &[u8], at: usize) -> i8 {
    (bytes[at % 16] >> (at / 16 * 4) & 15).cast_signed()
}

/// Reads one of 32 five-bit values, stored as four bytes of fifth bits followed by the nibbles.
fn five_bits(bytes: &[u8], at: usize) -> i8 {
    nibble(&bytes[4..], at) | (bytes[at / 8] >> (at % 8) & 1).cast_signed() << 4
}

fn iq4_values(bytes: &[u8]) -> [i8; GROUP] {
    from_fn(|at| IQ4_VALUES[usize::from(nibble(bytes, at).cast_unsigned())])
}

/// Dequantises `Q2_K`: every sixteen 2-bit values share a 4-bit scale and a 4-bit offset.
fn read_q2_k(bytes: &[u8], to: &mut [f32; BLOCK_MAX]) {
    let (scale, offset_scale) = (half_at(bytes, 80), half_at(bytes, 82));
    for (at, to) in to.iter_mut().enumerate() {
        let sub_scale = bytes[at / 16];
        let two_bits = bytes[16 + at / 128 * 32 + at % 32] >> (at / 32 % 4 * 2) & 3;
        *to = scale * f32::from(sub_scale & 15) * f32::from(two_bits)
            - offset_scale * f32::from(sub_scale >> 4);
    }
}

/// Dequantises `Q3_K`: every sixteen 3-bit values share a 6-bit scale. Their third bits are stored separately.
fn read_q3_k(bytes: &[u8], to: &mut [f32; BLOCK_MAX]) {
    let scale = half_at(bytes, 108);
    let scales = &bytes[96..108];
    for (at, to) in to.iter_mut().enumerate() {
        let group = at / 16;
        let low = if group < 8 { scales[group] & 15 } else { scales[group - 8] >> 4 };
        let high = scales[8 + group % 4] >> (group / 4 * 2) & 3;
        let sub_scale = f32::from(low | high << 4) - 32.0;
        let two_bits = bytes[32 + at / 128 * 32 + at % 32] >> (at / 32 % 4 * 2) & 3;
        let is_high = bytes[at % 32] >> (at / 32) & 1 == 1;
        *to = scale * sub_scale * (f32::from(two_bits) - if is_high { 0.0 } else { 4.0 });
    }
}

/// Unpacks the 6-bit scale and offset of a group of 32 values.
fn scale_and_offset(scales: &[u8], group: usize) -> (f32, f32) {
    let (scale, offset) = if group < 4 {
        (scales[group] & 63, scales[group + 4] & 63)
    } else {
        (
            scales[group + 4] & 15 | scales[group - 4] >> 6 << 4,
            scales[group + 4] >> 4 | scales[group] >> 6 << 4,
        )
    };
    (f32::from(scale), f32::from(offset))
}

fn read_q6_k(bytes: &[u8], to: &mut [f32; BLOCK_MAX]) {
    let scale = half_at(bytes, 208);
    for (at, to) in to.iter_mut().enumerate() {
        let (part, quarter, place) = (at / 128, at / 32 % 4, at % 32);
        let four_bits = bytes[part * 64 + quarter % 2 * 32 + place] >> (quarter / 2 * 4) & 15;
        let two_bits = bytes[128 + part * 32 + place] >> (quarter * 2) & 3;
        let sub_scale = f32::from(bytes[192 + at / 16].cast_signed());
        *to = scale * sub_scale * (f32::from(four_bits | two_bits << 4) - 32.0);
    }
}
