use proptest::{prelude::*, sample::select};

use super::*;
use crate::predict::{
    bmp::tests::files,
    geometry::Geometry,
    image::decode,
    settings::{CropRounding, Resize},
};

const FILTERS: [Filter; 5] =
    [Filter::Nearest, Filter::Lanczos, Filter::Bilinear, Filter::Bicubic, Filter::Linear];

fn pattern([width, height]: [u32; 2], channels: usize) -> Image {
    let count = u64::from(width * height) * channels as u64;
    Image { width, height, channels, bytes: (0..count).map(|at| (at * at * 37 + at * 11) as u8).collect() }
}

fn resized(image: &Image, geometry: Geometry, filter: Filter) -> Vec<u8> {
    resample(&image.clone().into(), &geometry.place([image.width, image.height]), filter, [1, 2, 3], 1).bytes
}

#[test]
fn pixels_equal_those_of_pillow_and_opencv() {
    let stretched = |from, to| {
        FILTERS.map(|filter| resized(&pattern(from, 1), Geometry::of(Resize::Stretch, to), filter))
    };
    let smaller = [
        [152, 226, 84, 230, 72, 210],
        [92, 153, 184, 168, 108, 174],
        [101, 149, 178, 161, 115, 170],
        [95, 152, 181, 166, 108, 172],
        [108, 197, 150, 201, 69, 184],
    ];
    assert_eq!(stretched([7, 5], [3, 2]), smaller);
    let larger = [
        [0, 48, 48, 170, 110, 124, 124, 212, 110, 124, 124, 212],
        [0, 0, 98, 173, 56, 59, 134, 198, 125, 118, 169, 223],
        [0, 30, 94, 170, 55, 75, 126, 191, 110, 119, 157, 212],
        [0, 16, 93, 173, 55, 68, 128, 197, 116, 119, 162, 220],
        [0, 30, 94, 170, 55, 74, 125, 191, 110, 119, 157, 212],
    ];
    assert_eq!(stretched([3, 2], [4, 3]), larger);
}

#[test]
fn crops_of_odd_sizes_equal_those_of_pillow_and_opencv() {
    // Of the libraries' pixels, resized whole and then cropped: the sum of each byte times its position from 1.
    let cases: [([u32; 2], [u64; 5]); 3] = [
        (
            [500, 373],
            [1_438_721_857_152, 1_438_531_268_182, 1_438_838_833_083, 1_438_767_701_424, 1_437_351_607_606],
        ),
        (
            [97, 131],
            [1_438_996_275_672, 1_439_550_224_290, 1_438_655_426_260, 1_438_730_371_511, 1_437_206_147_058],
        ),
        (
            [384, 601],
            [1_444_228_513_280, 1_438_302_392_032, 1_438_675_814_876, 1_438_509_690_428, 1_438_920_885_392],
        ),
    ];
    let geometry = Geometry { short: Some(256), ..Geometry::of(Resize::Crop, [224, 224]) };
    for (size, expected) in cases {
        let checksum = |filter| {
            let bytes = resized(&pattern(size, 3), geometry, filter);
            bytes.into_iter().zip(1_u64..).map(|(byte, at)| u64::from(byte) * at).sum::<u64>()
        };
        assert_eq!(FILTERS.map(checksum), expected, "{size:?}");
    }
}

#[test]
fn gray_image_gets_coloured_padding() {
    let image = Image { width: 1, height: 1, channels: 1, bytes: vec![9] };
    let bytes = resized(&image, Geometry::of(Resize::Fit, [1, 3]), Filter::Bilinear);
    assert_eq!(bytes, [1, 2, 3, 9, 9, 9, 1, 2, 3]);
}

#[test]
fn a_line_is_cropped_without_resizing_all_of_it() {
    let geometry = Geometry { short: Some(u32::MAX), ..Geometry::of(Resize::Crop, [8, 8]) };
    for filter in FILTERS {
        assert_eq!(resized(&pattern([1, IMAGE_SIDE_MAX], 1), geometry, filter).len(), 64);
    }
}

fn geometries() -> impl Strategy<Value = Geometry> {
    let resize = select(vec![Resize::Stretch, Resize::Fit, Resize::Crop, Resize::Shortest]);
    let rounding = select(vec![CropRounding::Even, CropRounding::Down, CropRounding::None]);
    let (short, resize_to) = (prop::option::of(30_u32..60), prop::option::of([30_u32..60, 30_u32..60]));
    (resize, [1_u32..30, 1_u32..30], resize_to, short, 0_u32..9, rounding).prop_map(
        |(resize, size, resize_to, short, stride, rounding)| Geometry {
            resize,
            size,
            resize_to,
            short,
            long: 50,
            stride,
            rounding,
        },
    )
}

#[test]
fn only_large_images_are_split_over_threads() {
    let threads = |size, filter, most| {
        let placement = Geometry::of(Resize::Stretch, [224, 224]).place(size);
        useful_threads(&placement, filter, 3, most)
    };
    assert_eq!([0, 1, 2, 64].map(|most| threads([2592, 1944], Filter::Bilinear, most)), [1, 1, 2, 8]);
    assert_eq!([[320, 240], [640, 480]].map(|size| threads(size, Filter::Bilinear, 64)), [1, 2]);
    assert_eq!(threads([2592, 1944], Filter::Linear, 64), 2, "it reads few of the pixels");
}

proptest! {
    #[test]
    fn pixels_equal_those_of_the_reference(
        file in files(120), as_gray: bool, geometry in geometries(), filter in select(FILTERS.to_vec()),
        threads in 2_usize..6,
    ) {
        let raster = decode(&file, as_gray).unwrap();
        let (image, placement) = (raster.to_image(), geometry.place([raster.width, raster.height]));
        let pad = [1, 2, 3];
        let expected = reference::resample(&image, &placement, filter, pad);
        prop_assert_eq!(resample(&raster, &placement, filter, pad, 1), expected);
        prop_assert_eq!(resize(&raster, &placement, filter, threads), resize(&raster, &placement, filter, 1));
        prop_assert_eq!(interpolate(&raster, &placement, pad), reference::interpolate(&image, &placement, pad));
    }

    #[test]
    fn a_plain_image_stays_plain_at_every_size(
        (width, height) in (1_u32..40, 1_u32..40), geometry in geometries(), value: u8,
        channels in select(vec![1_usize, 3]), filter in select(FILTERS.to_vec()),
    ) {
        let image = Image { width, height, channels, bytes: vec![value; (width * height) as usize * channels] };
        let placement = geometry.place([width, height]);
        let placed = resample(&image.into(), &placement, filter, [value; 3], 1);
        prop_assert_eq!([placed.width, placed.height], placement.input());
        prop_assert_eq!(placed.bytes, vec![value; (placed.width * placed.height) as usize * placed.channels]);
    }
}

/// `torch.nn.functional.interpolate(tensor([[[[0., 10., 255.]]]]), (1, 4), mode="bilinear")`.
#[test]
fn float_filter_keeps_fractions() {
    let image = Image { width: 3, height: 1, channels: 1, bytes: vec![0, 10, 255] };
    let pixels = interpolate(&image.into(), &Geometry::of(Resize::Stretch, [4, 1]).place([3, 1]), [0; 3]);
    assert_eq!(pixels, [0.0, 6.25, 101.875, 255.0].map(|value| [value; 3]));
}
