//! `lineside models pull`: downloads a version from the cluster, or hands a model on Hugging Face to [`hub`].

use std::{fs, path::PathBuf};

use anyhow::anyhow;
use bytes::Bytes;
use clap::Args;
use lineside_client::{Client, Standing};
use lineside_distribution::{Manifest, Store};
use lineside_hub::Reference;
use lineside_mesh::{Destination, Outbound, joined_payloads};
use lineside_node::LegacyModels;
use lineside_wire::{
    ContentHash, ManifestParams, MemberRow, ModelCopy, ModelInfo, ModelManifest, ModelName, ModelVersion,
    PIECE_BYTES, PieceParams, decode_part, method,
};
use serde::Serialize;
use tokio::time::timeout;

use super::{
    super::connect::{ConnectArgs, members},
    hub,
    versions::RESPONSE_TIMEOUT,
};
use crate::{
    commands::passphrase::PassphraseArgs,
    exit::{Exit, Failure, Outcome},
    output::{self, Format, FormatArgs, Progress},
};

/// `lineside models pull`.
#[derive(Debug, Args)]
pub(super) struct PullArgs {
    #[arg(value_parser = Model::parse, help = MODEL_HELP)]
    model: Model,
    #[command(flatten)]
    options: PullOptions,
}

/// Not a doc comment, in which brackets would be a link.
const MODEL_HELP: &str =
    "A model of the cluster, or hf.co/OWNER/NAME[:VARIANT], or the URL of a model or a file on Hugging Face";

/// The flags of `lineside models pull`.
#[derive(Debug, Args)]
pub(super) struct PullOptions {
    /// Write it to DIR/NAME [default: a model of the cluster goes to the current directory, one from Hugging Face into the
    /// cluster]
    #[arg(long, value_name = "DIR")]
    pub(super) to: Option<PathBuf>,
    /// The version to download from the cluster, or the one that a model from Hugging Face gets
    #[arg(long = "version", id = "model_version", value_name = "N")]
    pub(super) version: Option<ModelVersion>,
    /// The name for a model from Hugging Face [default: that of its repository, with the variant]
    #[arg(long)]
    pub(super) name: Option<ModelName>,
    /// Push a model from Hugging Face without the settings of the version that serves
    #[arg(long, conflicts_with = "to")]
    pub(super) no_inherit: bool,
    /// Push a model from Hugging Face even if it does not load, or loses a task of the serving version
    #[arg(long, conflicts_with = "to")]
    pub(super) force: bool,
    /// Push a model from Hugging Face even if it passes known bad parts
    #[arg(long, conflicts_with = "to")]
    pub(super) accept: bool,
    #[command(flatten)]
    pub(super) passphrase: PassphraseArgs,
    #[command(flatten)]
    pub(super) connect: ConnectArgs,
    #[command(flatten)]
    pub(super) format: FormatArgs,
}

/// The source of the model to download.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Model {
    Cluster(ModelName),
    Hub(Reference),
}

impl Model {
    fn parse(text: &str) -> anyhow::Result<Self> {
        // No model name has a slash.
        if text.contains('/') {
            text.parse().map(Self::Hub).map_err(anyhow::Error::msg)
        } else {
            text.parse::<ModelName>().map(Self::Cluster).map_err(anyhow::Error::from)
        }
    }
}

impl PullArgs {
    /// Downloads the model.
    pub(super) fn run(self) -> Outcome {
        let Self { model, options } = self;
        match model {
            Model::Hub(reference) => hub::pull(&reference, options),
            Model::Cluster(_)
                if options.name.is_some() || options.no_inherit || options.force || options.accept =>
            {
                Err(Failure::new(
                    Exit::Usage,
                    "--name, --no-inherit, --force and --accept apply only to a model from Hugging Face",
                    "",
                    "leave them out, or name the model as hf.co/OWNER/NAME",
                ))
            }
            Model::Cluster(model) => from_cluster(model, options),
        }
    }
}

/// Downloads a version from the cluster to this machine.
fn from_cluster(model: ModelName, options: PullOptions) -> Outcome {
    let PullOptions { to, version, passphrase, connect, format, .. } = options;
    let directory = to.unwrap_or_else(|| PathBuf::from("."));
    connect.run_with_weights(&passphrase, async move |client| {
        let list = members(client).await?;
        let Some((newest, holders)) = replica(&list.members, &model, version) else {
            let version = version.map(|version| format!(" version {version}")).unwrap_or_default();
            let what = format!("no member that distributes models has {model}{version}");
            return Err(Failure::new(Exit::Failure, what, "", "`lineside models copies` lists the replicas"));
        };
        let target = directory.join(model.as_str()).join(newest.version.to_string());
        let failure = |why: String, remedy| {
            Failure::new(
                Exit::Failure,
                format!("cannot download {model} to {}", target.display()),
                why,
                remedy,
            )
        };
        if target.exists() {
            return Err(failure("it already exists".to_owned(), "name another directory with --to"));
        }
        let mut progress = Progress::start(format.output == Format::Json);
        Box::pin(download(client, newest, &holders, &directory, &mut progress)).await.map_err(|why| {
            failure(
                why.to_string(),
                "check that the directory is writable, and that `lineside status` is healthy",
            )
        })?;
        drop(progress);
        match format.output {
            Format::Json => output::json(newest)?,
            Format::Table => {
                output::note(format_args!("{model} version {} is in {}", newest.version, target.display()));
            }
        }
        Ok(Exit::Ok)
    })
}

/// Finds a complete replica of a version, by default the serving one, and the members that have it.
pub(super) fn replica<'a>(
    rows: &'a [MemberRow],
    model: &ModelName,
    version: Option<ModelVersion>,
) -> Option<(&'a ModelCopy, Vec<&'a MemberRow>)> {
    let is_wanted = |copy: &&ModelCopy| {
        copy.name == *model && !copy.partial && version.is_none_or(|version| version == copy.version)
    };
    let present = rows.iter().filter(|row| row.state.parse().is_ok_and(Standing::is_present));
    let held = present.filter_map(|row| Some((row, row.member.as_ref()?.shared.as_deref()?)));
    let copies =
        held.flat_map(|(row, shared)| shared.copies.iter().filter(is_wanted).map(move |copy| (row, copy)));
    let copies: Vec<_> = copies.collect();
    let (_, newest) = *copies.iter().max_by_key(|(row, copy)| {
        let mut listed = row.member.iter().flat_map(|member| &member.models);
        let listed = listed.find(|own| own.name == *model && own.version == copy.version);
        (listed.map(ModelInfo::precedence), copy.serves, copy.version)
    })?;
    let holders = copies.iter().filter(|(_, copy)| copy.manifest == newest.manifest).map(|(row, _)| *row);
    Some((newest, holders.collect()))
}

/// Downloads all pieces from any of the holders, and moves the version into place once it is complete.
pub(super) async fn download(
    client: &Client,
    copy: &ModelCopy,
    holders: &[&MemberRow],
    directory: &std::path::Path,
    progress: &mut Progress,
) -> anyhow::Result<()> {
    let manifest = manifest(client, holders, copy.manifest).await?;
    let store = Store::within(directory)?;
    let partial = store.begin(copy, manifest)?;
    for piece in 0..partial.manifest.pieces() {
        if !partial.has(piece)? {
            let params = PieceParams { manifest: copy.manifest, piece };
            let bytes = fetch_piece(client, holders, params).await?;
            partial.write(piece, &bytes)?;
        }
        progress.step(format_args!("chunk {} of {}", piece + 1, partial.manifest.pieces()));
    }
    let stored = partial.finish()?;
    let settings = ["version/model.toml", "model.toml", "config.pbtxt"].map(|path| stored.file(path));
    // Without settings it gets some, but they must not replace a `config.pbtxt`.
    let file = settings.iter().find(|file| file.exists()).unwrap_or(&settings[1]);
    if stored.manifest.document().is_legacy == Some(true) && *file != settings[2] {
        LegacyModels::state_scale(file)?;
    }
    let model = directory.join(copy.name.as_str());
    let version = copy.version.to_string();
    let from = stored.repository.join(copy.name.as_str());
    let moved = fs::create_dir_all(&model).and_then(|()| {
        for entry in fs::read_dir(&from)? {
            let name = entry?.file_name();
            // Files at the model's level may already exist from another version.
            if name == version.as_str() || !model.join(&name).exists() {
                lineside_disk::rename(&from.join(&name), &model.join(&name))?;
            }
        }
        fs::remove_dir_all(&stored.repository)
    });
    moved.map_err(anyhow::Error::from)
}

/// Fetches the list of a content's files from any of its holders.
pub(in crate::commands) async fn manifest(
    client: &Client,
    holders: &[&MemberRow],
    content: ContentHash,
) -> anyhow::Result<Manifest> {
    let params = ManifestParams { manifest: content };
    let (document, _) =
        call_any::<_, ModelManifest>(client, holders, method::MODELS_MANIFEST, params).await?;
    Ok(Manifest::received(document, content)?)
}

/// Downloads one file of a manifest.
pub(in crate::commands) async fn file(
    client: &Client,
    holders: &[&MemberRow],
    manifest: &Manifest,
    path: &str,
    target: &mut impl std::io::Write,
) -> anyhow::Result<()> {
    let pieces = (0..manifest.pieces()).filter_map(|number| Some((number, manifest.piece(number)?)));
    for (number, piece) in pieces.filter(|(_, piece)| piece.path == path) {
        let bytes =
            fetch_piece(client, holders, PieceParams { manifest: manifest.hash(), piece: number }).await?;
        anyhow::ensure!(piece.matches(&bytes), "the received data does not match the list of files");
        target.write_all(&bytes)?;
    }
    Ok(())
}

/// Fetches a piece from the first holder that delivers it. It is streamed in parts, at the rate that the sender allows.
async fn fetch_piece(client: &Client, holders: &[&MemberRow], params: PieceParams) -> anyhow::Result<Bytes> {
    let mut why = "no running member has it".to_owned();
    for row in holders {
        let to = Destination::from(*row);
        let call = Outbound::new(method::MODELS_PIECE, params);
        let parts = client.pool().transport().call_streaming(to, call);
        match timeout(RESPONSE_TIMEOUT, joined_payloads(parts, PIECE_BYTES as usize)).await {
            Ok(Ok(piece)) => return Ok(piece),
            Ok(Err(reason)) => why = reason.to_string(),
            Err(_) => why = format!("{} does not respond", row.name),
        }
    }
    Err(anyhow!(why))
}

/// Calls the holders in turn, and returns the first successful response.
async fn call_any<P: Serialize + Copy, R: serde::de::DeserializeOwned>(
    client: &Client,
    holders: &[&MemberRow],
    method: &'static str,
    params: P,
) -> anyhow::Result<(R, Bytes)> {
    let mut why = "no running member has it".to_owned();
    for row in holders {
        let to = Destination::from(*row);
        let call = client.pool().transport().call(to, Outbound::new(method, params));
        match timeout(RESPONSE_TIMEOUT, call).await {
            Ok(Ok(reply)) => match decode_part(&reply.result) {
                Ok(result) => return Ok((result, reply.payload)),
                Err(fault) => why = fault.message,
            },
            Ok(Err(error)) => why = error.to_string(),
            Err(_) => why = format!("{} does not respond", row.name),
        }
    }
    Err(anyhow!(why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_means_the_cluster_and_a_path_means_the_hub() {
        assert_eq!(Model::parse("hf.co").unwrap(), Model::Cluster("hf.co".parse().unwrap()));
        assert!(matches!(Model::parse("hf.co/Xenova/all-MiniLM-L6-v2:quantized"), Ok(Model::Hub(_))));
        assert!(
            Model::parse("Xenova/all-MiniLM-L6-v2").unwrap_err().to_string().contains("hf.co/OWNER/NAME")
        );
        assert!(Model::parse("no name").is_err());
    }
}
