//! `lineside models sign`: the authority's word that a model may run on nodes that serve only signed ones.

use std::path::PathBuf;

use clap::Args;
use lineside_member::{signature_path, signed_contents};
use lineside_node::LocalVersion;
use lineside_wire::ModelName;
use serde::Serialize;

use crate::{
    commands::certs::local_authority::{AuthorityArgs, unusable_authority},
    exit::{Exit, Failure, Outcome},
    output::FormatArgs,
};

/// What is signed.
#[derive(Debug, Args)]
pub(super) struct SignArgs {
    /// The model: an ONNX file, or a directory with one, its settings, labels and weights
    path: PathBuf,
    /// The name that it will have in the cluster [default: that of the file or directory]
    #[arg(long)]
    name: Option<ModelName>,
    #[command(flatten)]
    authority: AuthorityArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Serialize)]
struct Signed {
    name: ModelName,
    contents: String,
    signature: PathBuf,
}

impl SignArgs {
    /// Signs a version, and writes the signature beside it.
    pub(super) fn run(self) -> Outcome {
        let format = self.format.output;
        let Signed { name, contents, signature } = self.sign()?;
        let text = format!("{name} is signed by {}: push or copy them together\n", signature.display());
        format.write(text, &Signed { name, contents, signature })?;
        Ok(Exit::Ok)
    }

    fn sign(self) -> Result<Signed, Failure> {
        let Self { path, name, authority, .. } = self;
        let what = format!("{} cannot be signed", path.display());
        let fail = |why: String, remedy: &str| Failure::new(Exit::Failure, what.clone(), why, remedy);
        let local = LocalVersion::find(&path).map_err(|why| fail(why, ""))?;
        let name = name.or(local.name).ok_or_else(|| {
            fail("a model cannot have the name of this file".to_owned(), "name it with --name NAME")
        })?;
        let mut models = local.files.iter().filter(|(path, _)| {
            path.starts_with("version/") && (path.ends_with(".onnx") || path.ends_with(".gguf"))
        });
        let model = local.files.get("version/model.onnx").or_else(|| models.next().map(|(_, file)| file));
        let model = model.ok_or_else(|| fail("there is no ONNX or GGUF file".to_owned(), ""))?;
        let contents = signed_contents(&local.files).map_err(|error| fail(error.to_string(), ""))?;
        let opened = authority.open(&what)?;
        let signed = opened.authority.sign_model(&name, contents, opened.now);
        let text = signed.map_err(|error| unusable_authority(&what, &error))?;
        let signature = signature_path(model);
        lineside_certs::disk::write_whole(&signature, text.as_bytes(), 0o644)
            .map_err(|error| fail(format!("{}: {error}", signature.display()), ""))?;
        Ok(Signed { name, contents: contents.to_string(), signature })
    }
}
