//! Finds the files in which an ONNX graph keeps its weights.
//!
//! Their names follow no rule, so the graph's bytes are searched for the entries that hold them. The node validates the
//! graph itself; here a wrong match can only name a file of the same repository.

use std::{
    collections::BTreeSet,
    io::{self, Read},
};

use memchr::memmem;

/// The protobuf of a `StringStringEntryProto` whose key is `location`, up to the length of its value.
const KEY: &[u8] = b"\x0a\x08location\x12";

/// The tag of `TensorProto.external_data`, field 13. A model's metadata has the same entries under another tag.
const TAG: u8 = 0x6a;

/// Bytes that are searched at once.
const WINDOW_BYTES: u64 = 1 << 20;

/// Bytes that two windows share: more than an entry with the longest path of a listing.
const OVERLAP_BYTES: usize = 1 << 10;

/// Most files of one graph: what a node accepts.
const FILES_MAX: usize = 16_384;

/// The paths of the external data, relative to the graph.
pub(crate) fn locations(mut graph: impl Read) -> io::Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    let mut window = Vec::new();
    while graph.by_ref().take(WINDOW_BYTES).read_to_end(&mut window)? > 0 {
        found.extend(
            memmem::find_iter(&window, KEY).filter_map(|key| location(&window, key)).map(str::to_owned),
        );
        if found.len() > FILES_MAX {
            return Err(io::Error::other(format!("it names more than {FILES_MAX} files")));
        }
        window.drain(..window.len().saturating_sub(OVERLAP_BYTES));
    }
    Ok(found)
}

/// The value of the entry whose key begins at `key`; `None` if it is no tensor's, or is not whole in this window.
fn location(window: &[u8], key: usize) -> Option<&str> {
    // The entry's length, between tag and key, takes one byte or two.
    if !matches!(window[..key], [.., TAG, 0..0x80] | [.., TAG, 0x80..=0xff, _]) {
        return None;
    }
    let (length, rest) = match &window[key + KEY.len()..] {
        [low @ 0..0x80, rest @ ..] => (usize::from(*low), rest),
        [low, high @ 0..=4, rest @ ..] => (usize::from(low & 0x7f) | (usize::from(*high) << 7), rest),
        _ => return None,
    };
    str::from_utf8(rest.get(..length)?).ok()
}

#[cfg(test)]
pub(crate) mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    /// A length-delimited protobuf field of under 16 KiB.
    fn field(number: u8, content: &[u8]) -> Vec<u8> {
        let [low, high] = [content.len() % 128, content.len() / 128].map(|part| u8::try_from(part).unwrap());
        let length = if high == 0 { vec![low] } else { vec![low | 0x80, high] };
        [&[(number << 3) | 2], &length[..], content].concat()
    }

    /// An entry in the field `number`, as onnx.proto defines it.
    pub(crate) fn entry(number: u8, location: &str) -> Vec<u8> {
        field(number, &[field(1, b"location"), field(2, location.as_bytes())].concat())
    }

    #[test]
    fn metadata_named_location_is_no_file() {
        let graph =
            [entry(13, "model.onnx_data"), entry(14, "Hall 3"), entry(13, "model.onnx_data")].concat();
        assert_eq!(Vec::from_iter(locations(&graph[..]).unwrap()), ["model.onnx_data"]);
    }

    #[test]
    fn random_entry_is_found_across_windows_unless_it_is_cut() {
        for seed in lineside_testing::seeds(200) {
            let mut random = StdRng::seed_from_u64(seed);
            let name = "w".repeat(random.random_range(1..=512));
            let entry = entry(13, &name);
            let before = WINDOW_BYTES as usize - random.random_range(0..entry.len() + 2);
            let graph = [vec![0; before], entry].concat();
            assert_eq!(Vec::from_iter(locations(&graph[..]).unwrap()), [name], "seed {seed}");
            let cut = random.random_range(before..graph.len());
            assert!(locations(&graph[..cut]).unwrap().is_empty(), "seed {seed}");
        }
    }
}
