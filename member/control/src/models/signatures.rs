//! Model signatures: what the CA signs, and where the signature is stored.
//!
//! The signature is a file beside the model, such as `weld/2/model.onnx.signature` or `press.onnx.signature`, so it is
//! copied with the version. It covers the name and all files, including settings and labels, which determine what a
//! response means.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use lineside_certs::{Credentials, Identity};
use lineside_distribution::Manifest;
use lineside_node::{LoadCheck, LoadError};
use lineside_wire::{ContentHash, ModelName};

/// The file name suffix of a signature.
const SUFFIX: &str = ".onnx.signature";

/// Maximum size of a signature file.
const BYTES_MAX: u64 = 1024;

/// Returns the path of a model file's signature.
#[must_use]
pub fn signature_path(model: &Path) -> PathBuf {
    model.with_extension(&SUFFIX[1..])
}

/// Returns the path of the signature that also covers the files that a pushed model inherits.
#[must_use]
pub fn inherited_signature_path(model: &Path) -> PathBuf {
    model.with_extension(format!("inherited{SUFFIX}"))
}

/// Returns the hash that a signature covers: all files of a version except signatures. Does blocking I/O.
///
/// # Errors
/// A file cannot be read, or there are too many.
pub fn signed_contents(files: &BTreeMap<String, PathBuf>) -> io::Result<ContentHash> {
    let signed = files.iter().filter(|(path, _)| !path.ends_with(SUFFIX));
    let signed = signed.map(|(path, file)| (path.clone(), file.clone())).collect();
    Ok(Manifest::of_files(&signed)?.hash())
}

/// Returns a load check that accepts only versions signed by the CA.
pub fn only_signed(credentials: Credentials) -> LoadCheck {
    LoadCheck::new(move |name, files| check(name, files, &credentials.identity()))
}

/// Rechecks rejected versions whenever the trust list changes, until it is aborted.
///
/// A member that was off during a CA rotation learns the new key only some time after it starts.
pub async fn follow_trust(check: LoadCheck, credentials: Credentials) -> &'static str {
    let mut changes = credentials.changes();
    loop {
        check.repeat();
        if changes.changed().await.is_err() {
            return "the identity";
        }
    }
}

fn check(name: &ModelName, files: &BTreeMap<String, PathBuf>, identity: &Identity) -> Result<(), LoadError> {
    let contents = signed_contents(files)
        .map_err(|error| LoadError::Rejected(format!("its files cannot be read: {error}")))?;
    let signatures = files.iter().filter(|(path, _)| path.ends_with(SUFFIX));
    let mut signatures =
        signatures.filter_map(|(_, file)| lineside_certs::disk::read(file, BYTES_MAX).ok()?);
    if signatures.any(|signature| identity.trust().has_signed_model(name, contents, &signature)) {
        return Ok(());
    }
    Err(LoadError::Rejected(format!(
        "the CA has not signed {name} with these files, and this node serves only signed models \
         (node.signed_only): `lineside models sign` does it on the CA host"
    )))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use lineside_certs::{AUTHORITY_DIRECTORY, Authority};
    use lineside_wire::{Role, wall_clock};

    use super::*;

    #[test]
    fn a_signed_model_may_be_loaded_until_a_file_or_its_name_is_another() {
        let home = tempfile::tempdir().expect("a directory");
        let data = home.path().join("data");
        let now = wall_clock();
        let (identity, _) = Identity::ensure(&data, "press", Role::Node, true, now).expect("a new cluster");
        let authority = Authority::load(&data.join(AUTHORITY_DIRECTORY)).expect("it was made with it");
        let weld: ModelName = "weld".parse().expect("a name");
        let model = home.path().join("model.onnx");
        fs::write(&model, "weights").expect("writable");
        let mut files = BTreeMap::from([("version/model.onnx".to_owned(), model.clone())]);
        let refused = check(&weld, &files, &identity).expect_err("nobody has signed it");
        assert!(refused.to_string().contains("models sign"), "{refused}");

        let contents = signed_contents(&files).expect("readable");
        let signature = signature_path(&model);
        let text = authority.sign_model(&weld, contents, now).expect("its key is here");
        fs::write(&signature, text).expect("writable");
        files.insert("version/model.onnx.signature".to_owned(), signature);
        assert_eq!(check(&weld, &files, &identity), Ok(()));
        assert!(check(&"seal".parse().expect("a name"), &files, &identity).is_err());
        fs::write(&model, "others").expect("writable");
        assert!(check(&weld, &files, &identity).is_err());
    }
}
