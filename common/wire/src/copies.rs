//! Model versions that members copy from each other: what each member has, how a version is taken apart into pieces, and
//! what was removed.

use std::{borrow::Cow, collections::BTreeMap, fmt, str::FromStr};

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::{Fault, FaultCode, ModelName, ModelVersion, NodeId, decode_part};

/// Most versions that a member tells of, and most removals: its description must fit an answer with its list of models.
pub const COPIES_MAX: usize = 1024;

/// Most copies and removals in a greeting, whose document ends at 64 KiB.
pub const GREETED_COPIES_MAX: usize = 16;

/// SHA-256, as 64 lower-case hexadecimal digits wherever it is written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ContentHash([u8; 32]);

impl ContentHash {
    /// The hash with these bytes.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Its bytes, in the order of the digits.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// The first twelve digits: enough for a person to tell contents apart.
    #[must_use]
    pub fn short(&self) -> String {
        self.to_string()[..12].to_owned()
    }
}

impl fmt::Display for ContentHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for ContentHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ContentHash({self})")
    }
}

/// A text that is no SHA-256.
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
        for (byte, pair) in bytes.iter_mut().zip(digits.chunks_exact(2)) {
            *byte = digit(pair[0])? << 4 | digit(pair[1])?;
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

/// What a member says of the models that it shares with the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedModels {
    /// The versions that it has, and those that it is fetching.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<ModelCopy>,
    /// What was removed from the cluster, and what was brought back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removals: Vec<ModelRemoval>,
    /// What an operator says of the machine, for the choice of machines for a model: `line` = `4`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Memory for models, in bytes, those that it has included; 0 where it does not say.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub memory_bytes: u64,
    /// Hash of the desired states that it has, which `models.desired` returns; absent on members of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub desired: Option<ContentHash>,
    /// The highest versions in its repository that do not serve, by model: a rollback can return to them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub idle: BTreeMap<ModelName, Vec<ModelVersion>>,
    /// The pipelines that serve there or are about to: the member needs the models of their steps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pipelines: Vec<SharedPipeline>,
}

/// One version of a pipeline.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SharedPipeline {
    /// The pipeline's name.
    pub name: ModelName,
    /// Its version.
    pub version: ModelVersion,
    /// The models of its steps.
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

/// One version of a model on one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelCopy {
    /// The model's name.
    pub name: ModelName,
    /// Its version.
    pub version: ModelVersion,
    /// The hash of its [`ModelManifest`]: two members with the same have the same files.
    pub manifest: ContentHash,
    /// Bytes of all its files.
    pub bytes: u64,
    /// Memory that it takes where it runs; 0 where that is not known.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub memory_bytes: u64,
    /// The member that brought it into the cluster.
    pub origin: NodeId,
    /// When that member brought in the first content of this version, by its clock, in milliseconds since 1970.
    pub since_ms: u64,
    /// When that member gave the version this content.
    pub changed_ms: u64,
    /// How many machines shall have it, by its settings or its load; 0 is all of them.
    #[serde(default, skip_serializing_if = "is_none")]
    pub copies: u16,
    /// Labels that these machines must have: `line=4`, several with commas.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub place: String,
    /// Whether an operator put the files there: they are neither changed nor deleted.
    #[serde(default, skip_serializing_if = "is_false")]
    pub by_hand: bool,
    /// Whether some of its pieces are still missing there.
    #[serde(default, skip_serializing_if = "is_false")]
    pub partial: bool,
    /// Whether it serves there, or would at a request.
    #[serde(default, skip_serializing_if = "is_false")]
    pub serves: bool,
    /// Why `copies` is more than its settings say, for a person.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why_more: String,
}

/// That a content of a version was removed from the cluster, or brought back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelRemoval {
    /// The model's name.
    pub name: ModelName,
    /// Its version.
    pub version: ModelVersion,
    /// Which content.
    pub manifest: ContentHash,
    /// When, in milliseconds since 1970. Of two words about one content the later one counts.
    pub at_ms: u64,
    /// Whether it was brought back.
    #[serde(default, skip_serializing_if = "is_false")]
    pub restored: bool,
}

/// The files of a version, and the hash of each of their pieces.
///
/// Paths are the same wherever a version lies in its repository: `version/...` is what lies in the version's own directory,
/// everything else what lies beside it and belongs to the model (`model.toml`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelManifest {
    /// By path.
    pub files: Vec<ManifestFile>,
}

/// One file of a version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestFile {
    /// Its path, with `/` between its parts.
    pub path: String,
    /// Its length.
    pub bytes: u64,
    /// The hashes of its pieces, each of [`PIECE_BYTES`] but the last. An empty file has none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pieces: Vec<ContentHash>,
}

/// Bytes of a piece: some milliseconds of a fast link, so that a call between two pieces hardly waits.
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
    /// Which piece, counted from 0 over all files.
    pub piece: u32,
}

/// The result of `models.pieces`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldPieces {
    /// Ranges of the pieces that the member has: the first one, and how many.
    pub ranges: Vec<(u32, u32)>,
}

impl ModelManifest {
    /// Whether the version has an ONNX or GGUF file. Members of earlier releases load no other.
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

    /// As the payload of `models.offer`: a request's document has no room for thousands of hashes.
    ///
    /// # Panics
    /// Never: it can be written.
    #[must_use]
    pub fn to_payload(&self) -> Bytes {
        rmp_serde::to_vec_named(self).expect("our own types are serializable").into()
    }

    /// Reads it from there.
    ///
    /// # Errors
    /// It is none.
    pub fn from_payload(payload: &[u8]) -> Result<Self, Fault> {
        let wrong = |error: crate::InvalidDocument| Fault::new(FaultCode::InvalidParams, error.to_string());
        crate::strict::check(payload).map_err(wrong)?;
        decode_part(payload)
    }
}

/// The params of `models.offer`; the manifest is the payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferParams {
    /// The model's name.
    pub name: ModelName,
    /// Which version it becomes; `None` is the next one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ModelVersion>,
    /// For whom a gateway asks, for the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// Whether the member first loads the version on trial, and rejects it if it does not load or loses a task.
    #[serde(default, skip_serializing_if = "is_false")]
    pub validate: bool,
}

/// The result of `models.offer`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferResult {
    /// The version that it becomes, or is already.
    pub version: ModelVersion,
    /// The hash of the manifest.
    pub manifest: ContentHash,
    /// Ranges of the pieces that are to be sent with `models.put`: the first one, and how many. Without any, the version is
    /// in the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<(u32, u32)>,
}

/// The params of `models.remove`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveParams {
    /// The model's name.
    pub name: ModelName,
    /// Which version; `None` is all that serve or have a replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ModelVersion>,
    /// Whether what was removed is brought back.
    #[serde(default, skip_serializing_if = "is_false")]
    pub restore: bool,
    /// Whether versions that only lie in a repository are removed, too, so that none serves afterwards.
    #[serde(default, skip_serializing_if = "is_false")]
    pub all: bool,
}

/// The result of `models.remove`: what has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveResult {
    /// By version; without those whose content no member has hashed.
    pub removals: Vec<ModelRemoval>,
    /// All versions that changed. Members of earlier releases leave it out.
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
        let manifest = ModelManifest { files: vec![file] };
        let payload = manifest.to_payload();
        assert_eq!(ModelManifest::from_payload(&payload), Ok(manifest));
        assert!(ModelManifest::from_payload(&payload[1..]).is_err());
    }
}
