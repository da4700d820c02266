//! `lineside models sign`: signs a model with the CA key, for nodes that serve only signed models.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use clap::Args;
use lineside_member::{Inheritance, inherited_signature_path, signature_path, signed_contents};
use lineside_node::LocalVersion;
use lineside_wire::ModelName;
use serde::Serialize;

use super::push::{inherit, temporary_directory};
use crate::{
    commands::{certs::local_authority::AuthorityArgs, connect::ConnectArgs, unusable::unusable_authority},
    exit::{Exit, Failure, Outcome},
    output::{self, FormatArgs},
};

/// `lineside models sign`.
#[derive(Debug, Args)]
pub(super) struct SignArgs {
    /// The model: an ONNX, GGUF or WebAssembly file, a pipeline's TOML file, or a directory with one, its settings, labels and weights
    path: PathBuf,
    /// Its name in the cluster [default: that of the file or directory]
    #[arg(long)]
    name: Option<ModelName>,
    /// Sign only these files, for a push with --no-inherit or a copy into a repository
    #[arg(long)]
    no_inherit: bool,
    #[command(flatten)]
    authority: AuthorityArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Serialize)]
struct SignReport {
    name: ModelName,
    contents: String,
    signature: PathBuf,
    /// The files that a push inherits, which a second signature covers.
    inherited: Vec<String>,
}

impl SignArgs {
    /// Signs a version, and writes the signature beside it.
    pub(super) fn run(self) -> Outcome {
        let format = self.format.output;
        let signed = self.sign()?;
        let SignReport { name, signature, inherited, .. } = &signed;
        let mut text = format!("{name} is signed by {}: push or copy them together\n", signature.display());
        if !inherited.is_empty() {
            text += &format!(
                "a second signature beside it covers {}, which a push inherits\n",
                inherited.join(", ")
            );
        }
        format.write(text, &signed)?;
        Ok(Exit::Ok)
    }

    fn sign(self) -> Result<SignReport, Failure> {
        let Self { path, name, no_inherit, authority, .. } = self;
        let what = format!("{} cannot be signed", path.display());
        let fail = |why: String, remedy: &str| Failure::new(Exit::Failure, what.clone(), why, remedy);
        let local = lineside_node::local_version(&path).map_err(|why| fail(why.to_string(), ""))?;
        let name = name.or_else(|| local.name.clone()).ok_or_else(|| {
            fail("this file's name is not a valid model name".to_owned(), "name it with --name NAME")
        })?;
        let with_ending = |ending: &str| {
            let mut files = local.files.iter();
            files
                .find(|(path, _)| path.starts_with("version/") && path.ends_with(ending))
                .map(|(_, file)| file)
        };
        // The settings file is the model only for a pipeline, which has none of the other files.
        let model = local.files.get("version/model.onnx");
        let model =
            model.or_else(|| [".onnx", ".gguf", ".wasm", "/model.toml"].into_iter().find_map(with_ending));
        let model = model.ok_or_else(|| fail("there is no model file".to_owned(), ""))?;
        let directory = temporary_directory()?;
        let connect = ConnectArgs::local(authority.settings.clone());
        let ca = authority.open(&what)?;
        let sign = |files: &BTreeMap<String, PathBuf>, signature: &Path| {
            let contents = signed_contents(files).map_err(|error| fail(error.to_string(), ""))?;
            let signed = ca.authority.sign_model(&name, contents, ca.now);
            let text = signed.map_err(|error| unusable_authority(&what, &error))?;
            lineside_certs::disk::write_whole(signature, text.as_bytes(), 0o644)
                .map_err(|error| fail(format!("{}: {error}", signature.display()), ""))?;
            Ok::<_, Failure>(contents)
        };
        let signature = signature_path(model);
        let contents = sign(&local.files, &signature)?.to_string();
        // The same file may instead be copied into a repository, where it inherits nothing. Each case gets its own
        // signature.
        let inheritance = if no_inherit || super::push::is_whole(&path, &local.files) {
            None
        } else {
            inheritance(connect, &name, &local, directory.path())
        };
        let inherited = inheritance.as_ref().map(Inheritance::names).unwrap_or_default();
        match inheritance {
            Some(Inheritance { mut files, .. }) => {
                files.extend(local.files.clone());
                sign(&files, &inherited_signature_path(model))?;
            }
            // A signature from an earlier run covers other files.
            None => drop(std::fs::remove_file(inherited_signature_path(model))),
        }
        Ok(SignReport { name, contents, signature, inherited })
    }
}

/// Returns the files that a push would inherit. Signing works without a cluster, so a failure only prints a note.
fn inheritance(
    connect: ConnectArgs,
    name: &ModelName,
    local: &LocalVersion,
    directory: &Path,
) -> Option<Inheritance> {
    let mut inheritance = None;
    let result = connect.run(async |client| {
        inheritance = inherit(client, (name, None), &local.files, directory).await?;
        Ok(Exit::Ok)
    });
    if result.is_err() {
        output::note("no member reports what a push would inherit, so only these files are signed");
    }
    inheritance
}
