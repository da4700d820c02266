//! Derives a model's `bit_depth` from its good 16-bit files together.
//!
//! Bad images have no say: a deeper one would rescale all others, and could let a part pass that failed before. The survey
//! names one that exceeds the depth, and the model rejects such a part.

use lineside_node::DecodedImage;
use lineside_records::ImageInfo;
use lineside_teach::{Examples, Label};

use crate::{Error, Progress, error::first, store::Store, workers};

/// Fewest 16-bit files that show a depth. One or two may be of dark parts.
const FILES_MIN: usize = 3;

/// Returns the depth that is `given`, or else that of the files, and notes it for the report.
pub fn find(
    given: Option<u8>,
    store: &Store,
    examples: &mut Examples,
    progress: &mut Progress,
) -> Result<Option<u8>, Error> {
    if let Some(bits) = given {
        examples.notes.push(format!("16-bit files are read with bit_depth = {bits}, from --bit-depth."));
        return Ok(given);
    }
    let all = examples.with_label(Label::Good);
    // The survey names the files that cannot be read.
    let needed = |(): &mut (), at: usize| {
        let file = store.image(&all[at]).ok();
        let file = file.filter(|file| matches!(ImageInfo::of(file).extension(), "png" | "tif"));
        Ok(file.and_then(|file| DecodedImage::decode(file).ok()?.bits_needed()))
    };
    let needs = workers::for_each((progress, "checking"), all.len(), || Ok(()), needed)?;
    let files = all.into_iter().zip(needs).filter_map(|(example, bits)| Some((example.name, bits?)));
    let (bits, note) = derive(&Vec::from_iter(files)).unzip();
    examples.notes.extend(note);
    Ok(bits.flatten())
}

/// The least depth that clips none of these files, and a sentence about it. `None` without files.
fn derive(files: &[(String, u8)]) -> Option<(Option<u8>, String)> {
    let (bits, count) = (files.iter().map(|(_, bits)| *bits).max()?, files.len());
    if count < FILES_MIN {
        let note = "There are too few 16-bit files to show a bit depth, so all 16 bits are read. If the camera has \
                    fewer, give --bit-depth.";
        return Some((None, note.to_owned()));
    }
    let deepest = files.iter().filter(|(_, needed)| *needed == bits).map(|(name, _)| name.clone());
    let deepest = Vec::from_iter(deepest);
    // They may come from another camera.
    let few = if deepest.len() * 2 < count {
        format!(" Only these need so many: {}.", first(&deepest))
    } else {
        String::new()
    };
    let note = format!(
        "The {count} 16-bit files hold {bits} bits, so the model has bit_depth = {bits}. If the camera has another \
         depth, give --bit-depth.{few}"
    );
    Some((Some(bits), note))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(needs: &[u8]) -> Option<(Option<u8>, String)> {
        derive(&Vec::from_iter(needs.iter().enumerate().map(|(at, bits)| (format!("{at}.tif"), *bits))))
    }

    #[test]
    fn a_dark_image_lowers_no_depth_and_a_deeper_one_is_named() {
        let (bits, note) = of(&[12, 8, 12, 12]).unwrap();
        assert_eq!((bits, note.contains("bit_depth = 12"), note.contains(".tif")), (Some(12), true, false));
        let (bits, note) = of(&[12, 16, 12, 12]).unwrap();
        assert_eq!((bits, note.ends_with("need so many: 1.tif.")), (Some(16), true));
    }

    #[test]
    fn one_image_shows_no_depth() {
        assert_eq!(of(&[]), None);
        assert!(matches!(of(&[12]), Some((None, note)) if note.contains("--bit-depth")));
    }
}
