//! Recognises files that are not ONNX models, and explains how to convert each kind.
//!
//! A user who copies `best.pt` into the repository is told what it is and what to do, instead of getting a protobuf
//! error or no message. A file is recognised by its name or its first bytes. Pure.

use std::{ffi::OsStr, fmt};

/// The number of leading bytes that [`Foreign::by_bytes`] examines.
pub(crate) const HEAD_BYTES: usize = 512;

/// A kind of file that is not an ONNX model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Foreign {
    PyTorch,
    TensorFlow,
    TfLite,
    Keras,
    /// Output of Python's `pickle` or `joblib`, most often a scikit-learn model.
    Pickle,
    SafeTensors,
    Gguf,
    /// Compiled for one device: TensorRT's engines, Core ML.
    Compiled,
    /// ONNX Runtime's flatbuffer for minimal builds.
    OrtFormat,
    /// An archive or a compressed file.
    Archive,
    /// A redirect or access-denied page that was downloaded instead of the file.
    WebPage,
    /// A Git LFS pointer file.
    Pointer,
    /// A file that a program is still writing.
    Unfinished,
}

impl Foreign {
    /// Recognises a file by its extension, ignoring case. Also returns the name without the extension.
    pub(crate) fn by_name(name: &str) -> Option<(&str, Self)> {
        let (stem, extension) = name.rsplit_once('.').filter(|(stem, _)| !stem.is_empty())?;
        let kind = match extension.to_ascii_lowercase().as_str() {
            "pt" | "pth" | "ckpt" | "torchscript" | "pt2" => Self::PyTorch,
            "pb" | "savedmodel" => Self::TensorFlow,
            "tflite" => Self::TfLite,
            "h5" | "hdf5" | "keras" => Self::Keras,
            "pkl" | "pickle" | "joblib" => Self::Pickle,
            "safetensors" => Self::SafeTensors,
            "engine" | "plan" | "trt" | "mlmodel" => Self::Compiled,
            "ort" => Self::OrtFormat,
            "zip" | "tar" | "gz" | "tgz" | "7z" | "rar" | "xz" | "bz2" | "zst" => Self::Archive,
            "part" | "partial" | "filepart" | "crdownload" | "download" | "tmp" if is_model(stem) => {
                Self::Unfinished
            }
            _ => return None,
        };
        let model = is_model(stem).then(|| stem.rsplit_once('.').map_or(stem, |(model, _)| model));
        Some((model.unwrap_or(stem), kind))
    }

    /// Recognises a file by its first bytes.
    pub(crate) fn by_bytes(head: &[u8]) -> Option<Self> {
        let text = head.trim_ascii_start();
        let is_page = |tag: &[u8]| text.get(..tag.len()).is_some_and(|head| head.eq_ignore_ascii_case(tag));
        let first_entry = head.get(30..).unwrap_or_default();
        let has_entry = |name: &[u8]| first_entry.windows(name.len()).take(80).any(|part| part == name);
        Some(match head {
            [b'P', b'K', 3, 4, ..] if has_entry(b"data.pkl") || has_entry(b"/version") => Self::PyTorch,
            [b'P', b'K', 3, 4, ..] if has_entry(b"metadata.json") || has_entry(b"config.json") => Self::Keras,
            [b'P', b'K', 3 | 5, 4 | 6, ..]
            | [0x1f, 0x8b, ..]
            | [b'7', b'z', 0xbc, 0xaf, ..]
            | [b'R', b'a', b'r', b'!', ..]
            | [0x28, 0xb5, 0x2f, 0xfd, ..]
            | [0xfd, b'7', b'z', b'X', b'Z', ..] => Self::Archive,
            _ if head.get(257..262) == Some(b"ustar") => Self::Archive,
            [0x89, b'H', b'D', b'F', ..] => Self::Keras,
            [_, _, _, _, b'T', b'F', b'L', b'3', ..] => Self::TfLite,
            [_, _, _, _, b'O', b'R', b'T', b'M', ..] => Self::OrtFormat,
            [0x80, 2..=5, ..] => Self::Pickle,
            [b'G', b'G', b'U', b'F', ..] => Self::Gguf,
            // The length of a JSON text, and its beginning.
            [_, _, _, _, 0, 0, 0, 0, b'{', b'"', ..] => Self::SafeTensors,
            _ if head.starts_with(b"version https://git-lfs") => Self::Pointer,
            _ if is_page(b"<!doctype html") || is_page(b"<html") || is_page(b"<?xml") => Self::WebPage,
            // Space that a copy program has preallocated but not yet filled.
            [0, 0, 0, 0, 0, 0, 0, 0, ..] if head.iter().all(|byte| *byte == 0) => Self::Unfinished,
            _ => return None,
        })
    }
}

/// The text completes the sentence "weld.pt is ...".
impl fmt::Display for Foreign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::PyTorch => {
                "a PyTorch file: export the network with torch.onnx.export, or a YOLO model with `yolo export \
                 model=best.pt format=onnx`"
            }
            Self::TensorFlow => {
                "a TensorFlow graph: convert it with `python -m tf2onnx.convert --saved-model DIRECTORY --output \
                 model.onnx`"
            }
            Self::TfLite => {
                "a TensorFlow Lite model: convert it with `python -m tf2onnx.convert --tflite model.tflite \
                 --output model.onnx`"
            }
            Self::Keras => "a Keras model: export it with model.export(\"model.onnx\", format=\"onnx\")",
            Self::Pickle => {
                "a Python pickle: load it in Python, and export the model with skl2onnx (scikit-learn) or \
                 torch.onnx.export"
            }
            Self::SafeTensors => {
                "weights without their network: export both with `optimum-cli export onnx --model DIRECTORY OUTPUT`"
            }
            Self::Gguf => "a llama.cpp language model: its name has to end with .gguf",
            Self::Compiled => {
                "compiled for one device: copy the ONNX model that it was built from, and name the device in \
                 [execution]"
            }
            Self::OrtFormat => {
                "in ONNX Runtime's ORT format, whose graph cannot be checked before it loads: copy the .onnx file that \
                 it was converted from"
            }
            Self::Archive => "an archive: unpack it, and copy the .onnx file out of it",
            Self::WebPage => "a web page: what was downloaded is not the file, but a page about it",
            Self::Pointer => "a Git LFS pointer, not the file itself: `git lfs pull` fetches it",
            Self::Unfinished => "still being copied, or its copy was interrupted: it is loaded once it is whole",
        })
    }
}

/// The extensions of ONNX and llama.cpp models.
const ONNX_EXTENSION: &str = ".onnx";
const GGUF_EXTENSION: &str = ".gguf";

/// Whether a file name indicates a model.
pub(crate) fn is_model(name: &str) -> bool {
    ends_with(name, ONNX_EXTENSION) || is_gguf(name)
}

/// Whether a file name or path indicates a GGUF file, llama.cpp's format for language models.
pub fn is_gguf(path: impl AsRef<OsStr>) -> bool {
    ends_with(&path.as_ref().to_string_lossy(), GGUF_EXTENSION)
}

/// Whether a file is the image encoder that llama.cpp keeps beside a language model, which serves text without it.
pub(crate) fn is_projector(name: &str) -> bool {
    is_gguf(name) && name.to_ascii_lowercase().contains("mmproj")
}

/// Whether a file name indicates a WebAssembly module.
pub(crate) fn is_wasm(name: &str) -> bool {
    ends_with(name, ".wasm")
}

/// Compares a suffix case-insensitively, because Windows preserves whatever case a name was typed in.
pub(crate) fn ends_with(name: &str, expected: &str) -> bool {
    let start = name.len().checked_sub(expected.len()).filter(|start| *start > 0);
    start
        .and_then(|start| name.get(start..))
        .is_some_and(|extension| extension.eq_ignore_ascii_case(expected))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_known_by_its_name() {
        assert_eq!(Foreign::by_name("best.PT"), Some(("best", Foreign::PyTorch)));
        assert_eq!(Foreign::by_name("weld.v2.tflite"), Some(("weld.v2", Foreign::TfLite)));
        assert_eq!(Foreign::by_name("weld.ort"), Some(("weld", Foreign::OrtFormat)));
        assert_eq!(Foreign::by_name("weld.onnx.gz"), Some(("weld", Foreign::Archive)));
        assert_eq!(Foreign::by_name("weld.onnx.part"), Some(("weld", Foreign::Unfinished)));
        for other in ["README.md", "weld.toml", "labels.txt", "weld.onnx.data", "notes.tmp", ".pt", "weld"] {
            assert_eq!(Foreign::by_name(other), None, "{other}");
        }
        assert!(
            is_model("weld.ONNX")
                && is_model("ä.Onnx")
                && is_model("talk.GGUF")
                && !is_model(".onnx")
                && !is_model("onnx")
        );
    }

    #[test]
    fn a_file_is_known_by_its_first_bytes() {
        let packed = |name: &[u8]| [b"PK\x03\x04".as_slice(), &[0; 26], name, b"rest"].concat();
        for (head, kind) in [
            (&packed(b"best/data.pkl")[..], Foreign::PyTorch),
            (&packed(b"metadata.json"), Foreign::Keras),
            (&packed(b"weld.onnx"), Foreign::Archive),
            (b"\x1f\x8b\x08\0", Foreign::Archive),
            (b"\x89HDF\r\n\x1a\n", Foreign::Keras),
            (b"\x1c\0\0\0TFL3", Foreign::TfLite),
            (b"\x14\0\0\0ORTM", Foreign::OrtFormat),
            (b"\x80\x04\x95\x01", Foreign::Pickle),
            (b"\x40\0\0\0\0\0\0\0{\"w\":{}}", Foreign::SafeTensors),
            (b"\r\n <!DOCTYPE HTML>", Foreign::WebPage),
            (b"version https://git-lfs.github.com/spec/v1", Foreign::Pointer),
            (&[0; 99], Foreign::Unfinished),
        ] {
            assert_eq!(Foreign::by_bytes(head), Some(kind), "{:?}", &head[..head.len().min(12)]);
        }
        for other in [&b""[..], b"\x08\x08\x12\x07pytorch", b"x", b"PK", &[0; 3]] {
            assert_eq!(Foreign::by_bytes(other), None);
        }
    }
}
