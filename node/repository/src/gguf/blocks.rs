//! The forms in which GGUF files have their numbers: in blocks, each with a scale of its own.
//!
//! | form | numbers in a block | as |
//! |---|---|---|
//! | `F32`, `F16`, `BF16` | 1 | they are |
//! | `Q4_0`, `Q8_0` | 32 | integers times a scale, which is what ONNX Runtime computes with |
//! | all others | 32 or 256 | integers of 2 to 6 bits with scales of scales, offsets, or places in a table |

use half::{bf16, f16};

use super::GgufError;

/// Numbers of the largest block.
const BLOCK_MAX: usize = 256;

/// A form of numbers.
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

/// What the numbers of four bits stand for in `IQ4_NL` and `IQ4_XS`.
const IQ4_VALUES: [i8; 16] = [-127, -104, -83, -65, -49, -35, -22, -10, 1, 13, 25, 38, 53, 69, 89, 113];

/// Forms that are known by name only.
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
    /// By the number that stands for it in files.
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

    /// Numbers in a block.
    pub(super) const fn values(self) -> u64 {
        match self {
            Self::F32 | Self::F16 | Self::Bf16 => 1,
            Self::Q4_0 | Self::Q4_1 | Self::Q5_0 | Self::Q5_1 | Self::Q8_0 | Self::Iq4Nl => 32,
            Self::Q2K | Self::Q3K | Self::Q4K | Self::Q5K | Self::Q6K | Self::Iq4Xs => BLOCK_MAX as u64,
        }
    }

    /// Bytes of a block.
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

    /// Whether each number stands for itself.
    pub(super) const fn is_float(self) -> bool {
        matches!(self, Self::F32 | Self::F16 | Self::Bf16)
    }

    /// Adds the numbers of whole blocks to `values`.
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
            Self::Q4_0 => {
                let scale = half_at(bytes, 0);
                halves(&bytes[2..], to, |_, four_bits| scale * (f32::from(four_bits) - 8.0));
            }
            Self::Q4_1 => {
                let (scale, least) = (half_at(bytes, 0), half_at(bytes, 2));
                halves(&bytes[4..], to, |_, four_bits| scale * f32::from(four_bits) + least);
            }
            Self::Q5_0 => {
                let scale = half_at(bytes, 0);
                let fifth = fifth_bits(&bytes[2..]);
                halves(&bytes[6..], to, |at, four_bits| scale * (f32::from(four_bits | fifth(at)) - 16.0));
            }
            Self::Q5_1 => {
                let (scale, least) = (half_at(bytes, 0), half_at(bytes, 2));
                let fifth = fifth_bits(&bytes[4..]);
                halves(&bytes[8..], to, |at, four_bits| scale * f32::from(four_bits | fifth(at)) + least);
            }
            Self::Q8_0 => {
                let scale = half_at(bytes, 0);
                let numbers = bytes[2..].iter().map(|byte| scale * f32::from(byte.cast_signed()));
                to.iter_mut().zip(numbers).for_each(|(to, number)| *to = number);
            }
            Self::Iq4Nl => {
                let scale = half_at(bytes, 0);
                halves(&bytes[2..], to, |_, place| scale * f32::from(IQ4_VALUES[usize::from(place)]));
            }
            Self::Q2K => read_q2_k(bytes, to),
            Self::Q3K => read_q3_k(bytes, to),
            Self::Q4K => read_q4_k(bytes, to),
            Self::Q5K => read_q5_k(bytes, to),
            Self::Q6K => read_q6_k(bytes, to),
            Self::Iq4Xs => read_iq4_xs(bytes, to),
        }
    }
}

fn half_at(bytes: &[u8], at: usize) -> f32 {
    f16::from_le_bytes([bytes[at], bytes[at + 1]]).to_f32()
}

/// Numbers of four bits: the lower halves of sixteen bytes, then the upper ones.
fn halves(bytes: &[u8], to: &mut [f32], number: impl Fn(usize, u8) -> f32) {
    for at in 0..16 {
        to[at] = number(at, bytes[at] & 15);
        to[at + 16] = number(at + 16, bytes[at] >> 4);
    }
}

/// The fifth bit of each of 32 numbers.
fn fifth_bits(bytes: &[u8]) -> impl Fn(usize) -> u8 {
    let bits = u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]);
    move |at| u8::from(bits >> at & 1 == 1) << 4
}

/// Scales and offsets of four bits, for sixteen numbers of two bits each.
fn read_q2_k(bytes: &[u8], to: &mut [f32; BLOCK_MAX]) {
    let (scale, least) = (half_at(bytes, 80), half_at(bytes, 82));
    for (at, to) in to.iter_mut().enumerate() {
        let own = bytes[at / 16];
        let two_bits = bytes[16 + at / 128 * 32 + at % 32] >> (at / 32 % 4 * 2) & 3;
        *to = scale * f32::from(own & 15) * f32::from(two_bits) - least * f32::from(own >> 4);
    }
}

/// Scales of six bits, for sixteen numbers of three bits each, whose third bits lie apart.
fn read_q3_k(bytes: &[u8], to: &mut [f32; BLOCK_MAX]) {
    let scale = half_at(bytes, 108);
    let scales = &bytes[96..108];
    for (at, to) in to.iter_mut().enumerate() {
        let group = at / 16;
        let low = if group < 8 { scales[group] & 15 } else { scales[group - 8] >> 4 };
        let high = scales[8 + group % 4] >> (group / 4 * 2) & 3;
        let own = f32::from(low | high << 4) - 32.0;
        let two_bits = bytes[32 + at / 128 * 32 + at % 32] >> (at / 32 % 4 * 2) & 3;
        let is_high = bytes[at % 32] >> (at / 32) & 1 == 1;
        *to = scale * own * (f32::from(two_bits) - if is_high { 0.0 } else { 4.0 });
    }
}

/// The scale and the offset of a group of 32 numbers, of six bits each.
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

fn read_q4_k(bytes: &[u8], to: &mut [f32; BLOCK_MAX]) {
    let (scale, least) = (half_at(bytes, 0), half_at(bytes, 2));
    for (group, to) in to.chunks_exact_mut(32).enumerate() {
        let (own, offset) = scale_and_offset(&bytes[4..16], group);
        for (at, to) in to.iter_mut().enumerate() {
            let four_bits = bytes[16 + group / 2 * 32 + at] >> (group % 2 * 4) & 15;
            *to = scale * own * f32::from(four_bits) - least * offset;
        }
    }
}

fn read_q5_k(bytes: &[u8], to: &mut [f32; BLOCK_MAX]) {
    let (scale, least) = (half_at(bytes, 0), half_at(bytes, 2));
    for (group, to) in to.chunks_exact_mut(32).enumerate() {
        let (own, offset) = scale_and_offset(&bytes[4..16], group);
        for (at, to) in to.iter_mut().enumerate() {
            let four_bits = bytes[48 + group / 2 * 32 + at] >> (group % 2 * 4) & 15;
            let fifth = (bytes[16 + at] >> group & 1) << 4;
            *to = scale * own * f32::from(four_bits | fifth) - least * offset;
        }
    }
}

fn read_q6_k(bytes: &[u8], to: &mut [f32; BLOCK_MAX]) {
    let scale = half_at(bytes, 208);
    for (at, to) in to.iter_mut().enumerate() {
        let (part, quarter, place) = (at / 128, at / 32 % 4, at % 32);
        let four_bits = bytes[part * 64 + quarter % 2 * 32 + place] >> (quarter / 2 * 4) & 15;
        let two_bits = bytes[128 + part * 32 + place] >> (quarter * 2) & 3;
        let own = f32::from(bytes[192 + at / 16].cast_signed());
        *to = scale * own * (f32::from(four_bits | two_bits << 4) - 32.0);
    }
}

fn read_iq4_xs(bytes: &[u8], to: &mut [f32; BLOCK_MAX]) {
    let scale = half_at(bytes, 0);
    let high = u16::from_le_bytes([bytes[2], bytes[3]]);
    for (group, to) in to.chunks_exact_mut(32).enumerate() {
        let low = bytes[4 + group / 2] >> (group % 2 * 4) & 15;
        let own = f32::from(low) + f32::from(high >> (group * 2) & 3) * 16.0 - 32.0;
        halves(&bytes[8 + group * 16..], to, |_, place| {
            scale * own * f32::from(IQ4_VALUES[usize::from(place)])
        });
    }
}
