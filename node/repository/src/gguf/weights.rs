//! Writes a graph's weights file, converting GGUF blocks to the formats that ONNX Runtime computes with.
//!
//! | GGUF format | Stored in the graph as |
//! |---|---|
//! | `F32`, `F16`, `BF16` | The same values, as 32-bit floats |
//! | `Q4_0` | The same 4-bit integers and scales |
//! | `Q4_1`, `Q4_K` | The same 4-bit integers, scales and biases |
//! | `Q5_0`, `Q8_0`, `IQ4_NL`, `IQ4_XS` | The same integers in 8 bits, and scales |
//! | All others | Requantised to 8-bit integers, with a scale for every 32 |
//!
//! Tensors are converted a few rows at a time, because a model is larger than the memory that the conversion may use.

use std::{fs::File, io, os::unix::fs::FileExt as _};

use super::{
    blocks::{BlockFormat, Group},
    graph::{BLOCK, Region},
    header::Tensor,
};

/// How much of a tensor is read at once, but always at least one row.
const CHUNK_BYTES: u64 = 1 << 20;

/// The number of positions of a rotary table that are written at once.
const POSITIONS: usize = 1024;

/// The zero points of 8-bit and 4-bit integers.
const ZERO_POINT_8: u8 = 128;
const ZERO_POINT_4: u8 = 8;

/// Converts one region of the weights file from the GGUF file.
pub(super) fn write(region: &Region, from: &File, to: &File) -> io::Result<()> {
    match region {
        Region::Floats { tensor, offset } => {
            let mut at = *offset;
            let mut values = Vec::new();
            read(tensor, from, |rows| {
                values.clear();
                tensor.format.read(rows, &mut values);
                at = write_floats(to, &values, at)?;
                Ok(())
            })
        }
        Region::Blocks { tensor, bits, offset, scales, biases } => {
            let (mut at, mut scales_at, mut biases_at) = (*offset, *scales, *biases);
            let mut blocks = Blocks::default();
            read(tensor, from, |rows| {
                blocks.fill(tensor.format, *bits, rows);
                to.write_all_at(&blocks.numbers, at)?;
                at += blocks.numbers.len() as u64;
                scales_at = write_floats(to, &blocks.scales, scales_at)?;
                biases_at = biases_at.map(|at| write_floats(to, &blocks.biases, at)).transpose()?;
                Ok(())
            })
        }
        Region::RotaryTables { positions, rope, factors, cosines, sines } => {
            let mut divisors = Vec::new();
            if let Some(tensor) = factors {
                read(tensor, from, |bytes| {
                    tensor.format.read(bytes, &mut divisors);
                    Ok(())
                })?;
            }
            let (steps, magnitude) = (rope.frequencies(&divisors), rope.magnitude());
            let (mut cosines, mut sines) = (*cosines, *sines);
            for first in (0..*positions).step_by(POSITIONS) {
                let rows = first..(first + POSITIONS as u64).min(*positions);
                let table = |function: fn(f64) -> f64| -> Vec<f32> {
                    let angles = rows.clone().flat_map(|row| steps.iter().map(move |step| row as f64 * step));
                    angles.map(|angle| (magnitude * function(angle)) as f32).collect()
                };
                cosines = write_floats(to, &table(f64::cos), cosines)?;
                sines = write_floats(to, &table(f64::sin), sines)?;
            }
            Ok(())
        }
    }
}

/// Passes a tensor's bytes to `consume`, a few whole rows at a time.
fn read(tensor: &Tensor, from: &File, mut consume: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
    let row_bytes = tensor.row_bytes();
    let rows_max = (CHUNK_BYTES / row_bytes.max(1)).max(1);
    let mut bytes = Vec::new();
    let mut row = 0;
    while row < tensor.rows {
        let rows = rows_max.min(tensor.rows - row);
        bytes.resize((rows * row_bytes) as usize, 0);
        from.read_exact_at(&mut bytes, tensor.offset + row * row_bytes)?;
        consume(&bytes)?;
        row += rows;
    }
    Ok(())
}

/// Writes `values` at the offset `at`, and returns the offset after them.
fn write_floats(to: &File, values: &[f32], at: u64) -> io::Result<u64> {
    let bytes: Vec<u8> = values.iter().flat_map(|value| value.to_le_bytes()).collect();
    to.write_all_at(&bytes, at)?;
    Ok(at + bytes.len() as u64)
}

/// Quantised weights in blocks of [`BLOCK`], in the layout of `MatMulNBits`.
#[derive(Debug, Default)]
struct Blocks {
    numbers: Vec<u8>,
    scales: Vec<f32>,
    /// The bias that is added to each weight of a 4-bit block.
    biases: Vec<f32>,
    values: Vec<f32>,
}

impl Blocks {
    fn fill(&mut self, format: BlockFormat, bits: u64, bytes: &[u8]) {
        self.numbers.clear();
        self.scales.clear();
        self.biases.clear();
        if bits == 4 {
            // Integers with a bias count from 0, but `MatMulNBits` subtracts the zero point from them.
            let shift = if format.is_symmetric() { ZERO_POINT_4 } else { 0 };
            let stored = |integer: i8| integer.cast_unsigned().wrapping_add(shift);
            for Group { scale, bias, integers } in format.groups(bytes) {
                self.scales.push(scale);
                self.biases.push(bias + scale * f32::from(ZERO_POINT_4 - shift));
                let pairs = integers.as_chunks().0.iter();
                self.numbers.extend(pairs.map(|&[low, high]| stored(low) | stored(high) << 4));
            }
        } else if format.is_symmetric() {
            for Group { scale, integers, .. } in format.groups(bytes) {
                self.scales.push(scale);
                self.numbers.extend(integers.map(stored_in_8_bits));
            }
        } else {
            self.values.clear();
            format.read(bytes, &mut self.values);
            for values in self.values.as_chunks::<{ BLOCK as usize }>().0 {
                let largest = values.iter().fold(0_f32, |largest, value| largest.max(value.abs()));
                let scale = largest / 127.0;
                let inverse = if scale > 0.0 { scale.recip() } else { 0.0 };
                self.scales.push(scale);
                let rounded = values.iter().map(|value| (value * inverse).round() as i8);
                self.numbers.extend(rounded.map(stored_in_8_bits));
            }
        }
    }
}

fn stored_in_8_bits(integer: i8) -> u8 {
    integer.cast_unsigned().wrapping_add(ZERO_POINT_8)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Dequantises the blocks as the graph does.
    fn values(blocks: &Blocks, bits: u64) -> Vec<f32> {
        let scaled = |(number, at): (u8, usize)| {
            let zero_point = if bits == 4 { ZERO_POINT_4 } else { ZERO_POINT_8 };
            let block = at / BLOCK as usize;
            let bias = blocks.biases.get(block).unwrap_or(&0.0);
            (f32::from(number) - f32::from(zero_point)) * blocks.scales[block] + bias
        };
        let numbers: Vec<u8> = match bits {
            4 => blocks.numbers.iter().flat_map(|byte| [byte & 15, byte >> 4]).collect(),
            _ => blocks.numbers.clone(),
        };
        numbers.into_iter().zip(0..).map(scaled).collect()
    }

    #[test]
    fn conversion_is_exact_for_groups_and_close_for_other_formats() {
        for (format, bits, error) in [
            (BlockFormat::Q4_0, 4, 0.0),
            (BlockFormat::Q4_0, 8, 0.0),
            (BlockFormat::Q8_0, 8, 0.0),
            (BlockFormat::Q5_0, 8, 0.0),
            (BlockFormat::Iq4Nl, 8, 0.0),
            (BlockFormat::Iq4Xs, 8, 0.0),
            (BlockFormat::Q4_1, 4, f32::EPSILON),
            (BlockFormat::Q4K, 4, f32::EPSILON),
            (BlockFormat::Q4_1, 8, 0.5 / 127.0),
            (BlockFormat::Q6K, 8, 0.5 / 127.0),
        ] {
            let mut bytes: Vec<u8> = (0..2 * format.bytes()).map(|at| (at * 29 + 5) as u8).collect();
            for block in bytes.chunks_exact_mut(format.bytes() as usize) {
                let scale = if format == BlockFormat::Q6K { 208 } else { 0 };
                block[scale..scale + 2].copy_from_slice(&half::f16::from_f32(0.01).to_le_bytes());
                if matches!(format, BlockFormat::Q4_1 | BlockFormat::Q4K) {
                    block[2..4].copy_from_slice(&half::f16::from_f32(-0.07).to_le_bytes());
                }
            }
            let mut expected = Vec::new();
            format.read(&bytes, &mut expected);
            let mut blocks = Blocks::default();
            blocks.fill(format, bits, &bytes);
            assert_eq!(values(&blocks, bits).len(), expected.len());
            let largest = expected.iter().fold(0_f32, |largest, value| largest.max(value.abs()));
            for (value, expected) in values(&blocks, bits).into_iter().zip(expected) {
                assert!(
                    (value - expected).abs() <= error * largest * 1.001,
                    "{format:?}: {value} for {expected}"
                );
            }
        }
    }
}
