//! Why a model was not downloaded, and what to do about it.

use std::{io, path::PathBuf, time::Duration};

use http::StatusCode;

use crate::{Reference, reference::model_name};

/// Why a model was not downloaded. What has arrived stays, and the next attempt resumes.
#[derive(Debug, thiserror::Error)]
pub enum HubError {
    /// An environment variable, or a file that it names, is invalid.
    #[error("{0}")]
    Environment(String),
    /// No response, or only a part of one.
    #[error("the connection to {host} failed: {cause}")]
    #[expect(missing_docs, reason = "the message explains the fields")]
    Network { host: String, cause: String },
    /// An error status that no other variant explains.
    #[error("{host} responded with {status}")]
    #[expect(missing_docs, reason = "the message explains the fields")]
    Status { host: String, status: StatusCode, retry_after: Option<Duration> },
    /// The hub responds to a missing repository as it does to a private one.
    #[error("the repository does not exist, or it is private (HTTP {})", .0.as_u16())]
    NoAccess(StatusCode),
    /// The token is wrong or has expired.
    #[error("the hub rejected the token")]
    InvalidToken,
    /// Only accounts that accepted its terms may download it.
    #[error("the repository is gated")]
    Gated,
    /// The branch, tag or commit is unknown.
    #[error("the repository has no such revision")]
    NoRevision,
    /// The response is not that of a hub, or exceeds a limit.
    #[error("the response is not usable: {0}")]
    Protocol(String),
    /// The model has not been exported.
    #[error("the repository has no ONNX or GGUF file")]
    NotExported {
        /// The hub's `pipeline_tag`.
        task: String,
    },
    /// The variant matches no file. Holds the variants that exist.
    #[error("the repository has no such variant; it has {0}")]
    UnknownVariant(String),
    /// Several files are equally good. Holds their variants.
    #[error("the repository has several models: {0}")]
    Ambiguous(String),
    /// Speech, translation and the like.
    #[error("it is an encoder-decoder model, which is not supported")]
    EncoderDecoder,
    /// The GGUF file has several parts. Holds the first.
    #[error("{0} is the first part of a split GGUF file, which is not supported")]
    Split(String),
    /// The graph names external data that cannot be had.
    #[error("the graph needs the file {0:?}, which is not beside it in the repository")]
    MissingData(String),
    /// The file was discarded.
    #[error("{0} does not have the size and hash that the hub lists")]
    Corrupt(String),
    /// Another process holds this directory.
    #[error("another download is writing to {}", .0.display())]
    Locked(PathBuf),
    /// Nothing further was written.
    #[error("the disk of {} has {} MiB free, and {} MiB are needed", path.display(), free >> 20, needed.div_ceil(1 << 20))]
    #[expect(missing_docs, reason = "the message explains the fields")]
    DiskFull { path: PathBuf, needed: u64, free: u64 },
    /// A local file cannot be read or written.
    #[error("{}: {error}", path.display())]
    #[expect(missing_docs, reason = "the message explains the fields")]
    Disk { path: PathBuf, error: io::Error },
}

impl HubError {
    /// What the person who asked for this model can do.
    #[must_use]
    pub fn remedy(&self, reference: &Reference) -> String {
        const LOG_IN: &str = "set HF_TOKEN or run `hf auth login`";
        match self {
            Self::Environment(_) => "correct or unset it".to_owned(),
            Self::Network { .. } => {
                "run the command again to resume; check HTTPS_PROXY, SSL_CERT_FILE and HF_ENDPOINT; without internet, \
                 run it on another machine with --to DIR"
                    .to_owned()
            }
            Self::Status { .. } | Self::Protocol(_) | Self::Corrupt(_) => {
                "try again later; if it persists, check HF_ENDPOINT and the proxy".to_owned()
            }
            Self::NoAccess(_) => format!("check the name; for a private repository, {LOG_IN}"),
            Self::InvalidToken => format!("{LOG_IN} with a token that may read the repository"),
            Self::Gated => format!("accept its terms at https://hf.co/{reference}, then {LOG_IN}"),
            Self::NoRevision => format!("check the URL, or pull hf.co/{reference}"),
            Self::NotExported { task } => export_commands(reference, task),
            Self::UnknownVariant(_) | Self::Ambiguous(_) => format!("name one: hf.co/{reference}:VARIANT"),
            Self::EncoderDecoder => {
                format!("to serve one of its graphs as raw tensors, name it: hf.co/{reference}:encoder_model")
            }
            Self::Split(_) => {
                "choose a smaller variant, or download the parts, join them with `llama-gguf-split --merge FIRST-PART \
                 NAME.gguf`, and push the result"
                    .to_owned()
            }
            Self::MissingData(_) => "choose another variant, or export the model yourself".to_owned(),
            Self::Locked(_) => "wait until it has finished".to_owned(),
            Self::DiskFull { .. } | Self::Disk { .. } => {
                "make room or correct the permissions, and run the command again to resume; --to DIR or LINESIDE_CACHE \
                 names another place"
                    .to_owned()
            }
        }
    }

    /// Whether the same request may succeed a moment later.
    pub(crate) fn is_retryable(&self) -> bool {
        let is_busy = |status: &StatusCode| status.is_server_error() || matches!(status.as_u16(), 408 | 429);
        matches!(self, Self::Network { .. }) || matches!(self, Self::Status { status, .. } if is_busy(status))
    }

    pub(crate) fn disk(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::Disk { path: path.into(), error }
    }
}

fn export_commands(reference: &Reference, task: &str) -> String {
    let flags = match task {
        "text-generation" => " --task text-generation-with-past",
        // As a Sentence Transformers model, a reranker would be exported without its scoring head.
        "text-ranking" => " --library-name transformers --task text-classification",
        _ => "",
    };
    let folder = model_name(&reference.name, None);
    format!(
        "export it, and push the folder:\npip install 'optimum-onnx[onnxruntime]'\noptimum-cli export onnx --model \
         {reference}{flags} {folder}\nlineside models push {folder}"
    )
}
