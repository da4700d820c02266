//! Model replication between members: each member's replicas, the manifests that split a version into pieces, and
//! removals.

use std::{borrow::Cow, collections::BTreeMap, fmt, str::FromStr};

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::{Fault, FaultCode, ModelName, ModelVersion, NodeId, decode_part};

/// The maximum number of versions, and of removals, that a member advertises. Its state and model list must fit in one
/// response.
pub const COPIES_MAX: usize = 1024;

/// The maximum number of replicas and removals in a greeting, whose document is limited to 64 KiB.
pub const GREETED_COPIES_MAX: usize = 16;

/// A SHA-256 hash, always formatted as 64 lower-case hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ContentHash([u8; 32]);

impl ContentHash {
    /// Creates a hash from its bytes.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Returns the hash's bytes, in display order.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Returns the first twelve digits, which are enough to distinguish contents in messages.
    #[must_use]
    pub fn short(&self) -> String {
        self.to_string()[..12].to_owned()
    }
}

impl fmt::Display for ContentHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for ContentHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ContentHash({self})")
    }
}

/// The error for a string that is not a valid SHA-256 hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a SHA-256 has 64 lower-case hexadecimal digits")]
pub struct InvalidHash;

impl FromStr for ContentHash {
    type Err = InvalidHash;

    fn from_str(text: &str) -> Result<Self, InvalidHash> {
        let digit = |byte: u8| match byte {
            b'0'..=b'9' => Ok(byte - b'0'),
            b'a'..=b'f' => Ok(byte - b'a' + 10),
            _ => Err(InvalidHash),
        };
        let digits: &[u8; 64] = text.as_bytes().try_into().map_err(|_| InvalidHash)?;
        let mut bytes = [0; 32];
        for (byte, &[high, low]) in bytes.iter_mut().zip(digits.as_chunks().0) {
            *byte = digit(high)? << 4 | digit(low)?;
        }
        Ok(Self(bytes))
    }
}

impl Serialize for ContentHash {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ContentHash {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(D::Error::custom)
    }
}

/// A member's advertisement of the models that it shares.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedModels {
    /// The versions that the member holds or is fetching.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<ModelCopy>,
    /// The versions that were removed from the cluster, or restored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removals: Vec<ModelRemoval>,
    /// The machine's labels, which model placement selects by, such as `line` = `4`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The total memory for models, in bytes, including memory in use; 0 if not reported.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub memory_bytes: u64,
    /// The hash of the member's desired states, which `models.desired` returns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub desired: Option<ContentHash>,
    /// The highest versions in the member's repository that do not serve, by model: a rollback can return to them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub idle: BTreeMap<ModelName, Vec<ModelVersion>>,
    /// The pipelines that the member serves or is about to serve. It needs the models of their steps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pipelines: Vec<SharedPipeline>,
}

/// One version of a pipeline.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SharedPipeline {
    /// The pipeline's name.
    pub name: ModelName,
    /// The pipeline's version.
    pub version: ModelVersion,
    /// The models of the pipeline's steps.
    pub models: Vec<UsedModel>,
}

/// The model of a pipeline's step.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UsedModel {
    /// The model's name.
    pub name: ModelName,
    /// The version that the step pins; `None` is the one that serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ModelVersion>,
}

impl UsedModel {
    /// Whether the step can run this version.
    #[must_use]
    pub fn matches(&self, name: &ModelName, version: ModelVersion) -> bool {
        self.name == *name && self.version.is_none_or(|pinned| pinned == version)
    }
}

impl fmt::Display for UsedModel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.version {
            Some(version) => write!(f, "{} version {version}", self.name),
            None => write!(f, "{}", self.name),
        }
    }
}

/// A replica of one model version on one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelCopy {
    /// The model's name.
    pub name: ModelName,
    /// The model's version.
    pub version: ModelVersion,
    /// The hash of the [`ModelManifest`]. Replicas with the same hash have identical files.
    pub manifest: ContentHash,
    /// The total size of the version's files, in bytes.
    pub bytes: u64,
    /// The version's memory use when loaded, in bytes; 0 if unknown.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub memory_bytes: u64,
    /// The member that added the version to the cluster.
    pub origin: NodeId,
    /// When `origin` first added this version, in milliseconds since 1970 by its clock.
    pub since_ms: u64,
    /// When `origin` gave the version its current content.
    pub changed_ms: u64,
    /// The desired replica count, from the model's settings or its load; 0 means every machine.
    #[serde(default, skip_serializing_if = "is_none")]
    pub copies: u16,
    /// The labels that a machine needs to hold a replica, separated by commas, such as `line=4`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub place: String,
    /// Whether an operator placed the files manually. Such files are never changed or deleted.
    #[serde(default, skip_serializing_if = "is_false")]
    pub by_hand: bool,
    /// Whether the member is still missing some pieces.
    #[serde(default, skip_serializing_if = "is_false")]
    pub partial: bool,
    /// Whether the member serves the version, or would load it on demand.
    #[serde(default, skip_serializing_if = "is_false")]
    pub serves: bool,
    /// A human-readable reason why `copies` exceeds the configured count.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why_more: String,
}

/// A record that a version's content was removed from the cluster, or restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelRemoval {
    /// The model's name.
    pub name: ModelName,
    /// The model's version.
    pub version: ModelVersion,
    /// The manifest hash of the affected content.
    pub manifest: ContentHash,
    /// The time of the change, in milliseconds since 1970. Of two records for the same content, the later one wins.
    pub at_ms: u64,
    /// Whether the content was restored rather than removed.
    #[serde(default, skip_serializing_if = "is_false")]
    pub restored: bool,
}

/// The files of a version, and the hash of each of their pieces.
///
/// Paths are independent of the version's location in its repository. `version/...` refers to the version's own
/// directory, and any other path to a file of the model next to it (`model.toml`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelManifest {
    /// The files, sorted by path.
    pub files: Vec<ManifestFile>,
    /// Whether the graph is a legacy model, which keeps a scale that it does not state. Only the response to
    /// `models.manifest` may say so. It is not part of the hash.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub is_legacy: Option<bool>,
}

/// One file of a version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestFile {
    /// The file's path, with `/` as the separator.
    pub path: String,
    /// The file's size, in bytes.
    pub bytes: u64,
    /// The hashes of the file's pieces. All but the last piece have [`PIECE_BYTES`]. An empty file has no pieces.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pieces: Vec<ContentHash>,
}

/// The size of a piece. It takes a few milliseconds on a fast link, so a call queued behind one is barely delayed.
pub const PIECE_BYTES: u32 = 2 << 20;

/// The params of `models.manifest` and `models.pieces`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestParams {
    /// The hash of the manifest.
    pub manifest: ContentHash,
}

/// The params of `models.piece`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PieceParams {
    /// The hash of the manifest.
    pub manifest: ContentHash,
    /// The piece's index, counted from 0 across all files.
    pub piece: u32,
}

/// The result of `models.pieces`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldPieces {
    /// The pieces that the member holds, as ranges of `(first, count)`.
    pub ranges: Vec<(u32, u32)>,
}

impl ModelManifest {
    /// Whether the version has an ONNX or GGUF file.
    #[must_use]
    pub fn has_graph(&self) -> bool {
        self.has_extension("onnx") || self.has_extension("gguf")
    }

    /// Whether the version has a WebAssembly module. One with neither that nor a graph is a pipeline.
    #[must_use]
    pub fn has_module(&self) -> bool {
        self.has_extension("wasm")
    }

    fn has_extension(&self, wanted: &str) -> bool {
        let mut extensions = self.files.iter().filter_map(|file| file.path.rsplit_once('.'));
        extensions.any(|(_, extension)| extension.eq_ignore_ascii_case(wanted))
    }

    /// Encodes the manifest as the payload of `models.offer`. Thousands of hashes would not fit in a request's
    /// document.
    ///
    /// # Panics
    /// Never: a manifest can always be encoded.
    #[must_use]
    pub fn to_payload(&self) -> Bytes {
        rmp_serde::to_vec_named(self).expect("our own types are serializable").into()
    }

    /// Decodes a manifest from the payload of `models.offer`.
    ///
    /// # Errors
    /// The payload is not a valid manifest.
    pub fn from_payload(payload: &[u8]) -> Result<Self, Fault> {
        let invalid = |error: crate::InvalidDocument| Fault::new(FaultCode::InvalidParams, error.to_string());
        crate::strict::check(payload).map_err(invalid)?;
        decode_part(payload)
    }
}

/// The params of `models.offer`; the manifest is the payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferParams {
    /// The model's name.
    pub name: ModelName,
    /// The version number to assign; `None` assigns the next one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ModelVersion>,
    /// The caller on whose behalf a gateway makes the offer, for the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// Whether the member first loads the version on trial, and rejects it if it does not load or loses a task.
    #[serde(default, skip_serializing_if = "is_false")]
    pub validate: bool,
    /// Whether the validation allows a version that passes known bad parts.
    #[serde(default, skip_serializing_if = "is_false")]
    pub accept: bool,
    /// Whether the member only checks the version, and then discards it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub dry_run: bool,
}

/// The result of `models.offer`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferResult {
    /// The assigned version number, or the existing version with this content.
    pub version: ModelVersion,
    /// The hash of the manifest.
    pub manifest: ContentHash,
    /// The pieces to upload with `models.put`, as ranges of `(first, count)`. If empty, the version is in the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<(u32, u32)>,
}

/// The params of `models.remove`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveParams {
    /// The model's name.
    pub name: ModelName,
    /// The version; `None` selects all versions that serve or have a replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ModelVersion>,
    /// Whether to restore removed versions instead.
    #[serde(default, skip_serializing_if = "is_false")]
    pub restore: bool,
    /// Whether to also remove the idle versions in repositories, so that none serves afterwards.
    #[serde(default, skip_serializing_if = "is_false")]
    pub all: bool,
}

/// The result of `models.remove`: what has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveResult {
    /// The removals, sorted by version. Versions whose content no member has hashed are omitted.
    pub removals: Vec<ModelRemoval>,
    /// All versions that changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<ModelVersion>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
const fn is_zero(number: &u64) -> bool {
    *number == 0
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
const fn is_none(number: &u16) -> bool {
    *number == 0
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
const fn is_false(flag: &bool) -> bool {
    !*flag
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_has_exactly_one_spelling() {
        let hash = ContentHash::from_bytes([0xab; 32]);
        assert_eq!(hash.to_string().parse(), Ok(hash));
        assert_eq!(hash.short(), "abababababab");
        for wrong in ["", "ab", &"AB".repeat(32), &"ab".repeat(33), &"ä".repeat(32)] {
            assert_eq!(wrong.parse::<ContentHash>(), Err(InvalidHash), "{wrong:?}");
        }
    }

    #[test]
    fn a_manifest_comes_back_from_a_payload_and_nothing_else_does() {
        let file = ManifestFile { path: "version/model.onnx".to_owned(), bytes: 1, pieces: Vec::new() };
        let manifest = ModelManifest { files: vec![file], is_legacy: None };
        let payload = manifest.to_payload();
        assert_eq!(ModelManifest::from_payload(&payload), Ok(manifest));
        assert!(ModelManifest::from_payload(&payload[1..]).is_err());
    }
}
