//! Images in memory, and their pixels as the elements of a tensor. Pure.

use half::f16;
use lineside_wire::Datatype;

use super::settings::{Channels, Layout};

/// 8-bit pixels, row by row, one channel (brightness) or three (red, green, blue) each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Image {
    pub(crate) width: u32,
    pub(crate) height: u32,
    pub(crate) channels: usize,
    pub(crate) bytes: Vec<u8>,
}

/// The brightness of a colour, as televisions without colour showed it (ITU-R BT.601) and as image libraries have it.
pub(crate) fn brightness([red, green, blue]: [u8; 3]) -> u8 {
    let sum = 299 * u32::from(red) + 587 * u32::from(green) + 114 * u32::from(blue) + 500;
    (sum / 1000) as u8
}

/// How pixels become elements of an input tensor.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Elements {
    pub(crate) channels: Channels,
    pub(crate) layout: Layout,
    /// FP32, FP16 or UINT8.
    pub(crate) datatype: Datatype,
    pub(crate) scale: f32,
    /// One for each channel.
    pub(crate) mean: Vec<f32>,
    pub(crate) std: Vec<f32>,
}

impl Elements {
    /// The image's elements as the input has them, little-endian.
    pub(crate) fn of(&self, image: &Image) -> Vec<u8> {
        let count = self.channels.count();
        let pixels = image.width as usize * image.height as usize;
        let mut bytes = Vec::with_capacity(pixels * count * self.datatype.width().unwrap_or(1));
        let tables: Vec<Vec<u8>> = (0..count).map(|channel| self.table(channel)).collect();
        let width = self.datatype.width().unwrap_or(1);
        let mut push = |pixel: usize, channel: usize| {
            let value = usize::from(self.value(image, pixel, channel));
            bytes.extend_from_slice(&tables[channel][value * width..(value + 1) * width]);
        };
        match self.layout {
            Layout::Nchw => (0..count).for_each(|channel| (0..pixels).for_each(|pixel| push(pixel, channel))),
            Layout::Nhwc => (0..pixels).for_each(|pixel| (0..count).for_each(|channel| push(pixel, channel))),
        }
        bytes
    }

    /// The same for RGB pixels with fractions, and an input of FP32 or FP16.
    pub(crate) fn of_floats(&self, pixels: &[[f32; 3]]) -> Vec<u8> {
        let count = self.channels.count();
        let mut bytes = Vec::with_capacity(pixels.len() * count * self.datatype.width().unwrap_or(1));
        let mut push = |[red, green, blue]: [f32; 3], channel: usize| {
            let value = match self.channels {
                Channels::Rgb => [red, green, blue][channel],
                Channels::Bgr => [blue, green, red][channel],
                Channels::Gray => 0.299 * red + 0.587 * green + 0.114 * blue,
            };
            let element = (value * self.scale - self.mean[channel]) / self.std[channel];
            match self.datatype {
                Datatype::Fp16 => bytes.extend(f16::from_f32(element).to_le_bytes()),
                _ => bytes.extend(element.to_le_bytes()),
            }
        };
        match self.layout {
            Layout::Nchw => {
                (0..count).for_each(|channel| pixels.iter().for_each(|pixel| push(*pixel, channel)));
            }
            Layout::Nhwc => {
                pixels.iter().for_each(|pixel| (0..count).for_each(|channel| push(*pixel, channel)));
            }
        }
        bytes
    }

    fn value(&self, image: &Image, pixel: usize, channel: usize) -> u8 {
        let at = pixel * image.channels;
        if image.channels == 1 {
            return image.bytes[at];
        }
        let [red, green, blue] = [image.bytes[at], image.bytes[at + 1], image.bytes[at + 2]];
        match self.channels {
            Channels::Rgb => [red, green, blue][channel],
            Channels::Bgr => [blue, green, red][channel],
            Channels::Gray => brightness([red, green, blue]),
        }
    }

    /// The element of each of the 256 values that a pixel can have.
    fn table(&self, channel: usize) -> Vec<u8> {
        let mean = self.mean[channel];
        let std = self.std[channel];
        let element = |value: u8| (f32::from(value) * self.scale - mean) / std;
        match self.datatype {
            Datatype::Uint8 => (0..=u8::MAX).collect(),
            Datatype::Fp16 => {
                (0..=u8::MAX).flat_map(|value| f16::from_f32(element(value)).to_le_bytes()).collect()
            }
            _ => (0..=u8::MAX).flat_map(|value| element(value).to_le_bytes()).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channels_and_layouts_are_as_the_model_wants_them() {
        let image = Image { width: 2, height: 1, channels: 3, bytes: vec![10, 20, 30, 40, 50, 60] };
        let bytes = |channels: Channels, layout| {
            let ones = vec![1.0; channels.count()];
            let mean = vec![0.0; channels.count()];
            Elements { channels, layout, datatype: Datatype::Uint8, scale: 1.0, mean, std: ones }.of(&image)
        };
        assert_eq!(bytes(Channels::Rgb, Layout::Nchw), [10, 40, 20, 50, 30, 60]);
        assert_eq!(bytes(Channels::Bgr, Layout::Nhwc), [30, 20, 10, 60, 50, 40]);
        assert_eq!(bytes(Channels::Gray, Layout::Nchw), [18, 48]);
        let elements = Elements {
            channels: Channels::Rgb,
            layout: Layout::Nhwc,
            datatype: Datatype::Fp32,
            scale: 0.1,
            mean: vec![1.0, 2.0, 3.0],
            std: vec![1.0, 2.0, 0.5],
        };
        let floats: Vec<f32> = bytemuck::pod_collect_to_vec(&elements.of(&image));
        assert_eq!(floats, [0.0, 0.0, 0.0, 3.0, 1.5, 6.0]);
        let halves = Elements { datatype: Datatype::Fp16, ..elements }.of(&image);
        assert_eq!(halves.len(), 12);
        assert_eq!(f16::from_le_bytes([halves[8], halves[9]]).to_f32(), 1.5);
    }

    #[test]
    fn brightness_of_a_grey_colour_is_itself() {
        assert!((0..=u8::MAX).all(|value| brightness([value; 3]) == value));
    }
}
