//! The CA's transfer to another member.
//!
//! The CA signs the transfer for one node id. An admin's certificate alone can therefore neither redirect it, nor plant
//! a registry whose tokens or API keys the receiver would honour.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::SystemTime,
};

use lineside_wire::NodeId;
use rcgen::SigningKey as _;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::{Authority, AuthorityError, files::Files, registry::Registry};
use crate::{
    Trust,
    audit::{Event, Line},
    disk,
    passphrase::is_sealed,
    x509::sha256,
};

/// Why a member has not stored a transfer.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// The transfer is damaged, or is not signed by the issuing CA.
    #[error(
        "the cluster's current CA has not signed the transfer: after a rotation, wait until `lineside status` \
         reports no old trust list, and send it from the host that rotated"
    )]
    NotSigned,
    /// The transfer is for another member.
    #[error("the transfer is for the node {0}")]
    OtherNode(NodeId),
    /// The receiver has the CA of another cluster.
    #[error("its directory ca/ holds the CA of another cluster: move that away")]
    OtherCluster,
    /// The transfer would replace an encrypted key with an unencrypted one.
    #[error(
        "its CA key is encrypted, and this one is not: set a passphrase first (`lineside certs passphrase`)"
    )]
    Unencrypted,
    /// The receiver's files cannot be used.
    #[error(transparent)]
    Authority(#[from] AuthorityError),
}

/// The signed payload of a transfer: the files as they are on disk. Not `Debug`, because the keys are secret.
#[derive(Serialize, Deserialize)]
struct Document {
    to: NodeId,
    registry: String,
    certificates: BTreeMap<u32, String>,
    keys: BTreeMap<u32, String>,
    cross: Option<String>,
}

impl Authority {
    /// Exports the CA for one member, and audits that. Encrypted keys stay encrypted. The result is as secret as the
    /// key.
    ///
    /// # Errors
    /// The member is revoked, this host lacks the issuing CA's key, or disk I/O fails.
    pub fn export(&self, to: NodeId, name: &str, now: SystemTime) -> Result<Vec<u8>, AuthorityError> {
        self.transact(now, |draft| {
            draft.check_not_held()?;
            let signer = draft.held.issuing();
            let generation = signer.generation;
            let issuer = signer.issuer.as_ref().ok_or(AuthorityError::LeftBehind { issuing: generation })?;
            if draft.registry.is_node_revoked(to) {
                return Err(AuthorityError::RevokedNode(to));
            }
            let files = &self.files;
            let cross = draft.held.cross.as_ref().map(|_| files.read(&files.cross_path(generation)));
            let mut document = Document {
                to,
                registry: draft.registry.for_another_host().to_json(),
                certificates: BTreeMap::new(),
                keys: BTreeMap::new(),
                cross: cross.transpose()?,
            };
            for one in &draft.held.authorities {
                document.certificates.insert(one.generation, one.pem.clone());
                if one.issuer.is_some() {
                    document.keys.insert(one.generation, files.read(&files.key_path(one.generation))?);
                }
            }
            let document = serde_json::to_vec(&document).expect("text and numbers can be written");
            let signature = issuer.key().sign(&signed_bytes(&document))?;
            draft.lines.push(Line {
                node: Some(to),
                name: Some(name.to_owned()),
                generation: Some(generation),
                ..Line::new(Event::CaKeySent)
            });
            let transfer = (ByteBuf::from(signature), ByteBuf::from(document));
            Ok(rmp_serde::to_vec(&transfer).expect("bytes can be written"))
        })
    }

    /// Stores the output of [`Authority::export`] for the member `own` in `directory`, and audits that `from` sent it.
    /// Needs no passphrase.
    ///
    /// An existing CA keeps its tokens, certificates, API keys and revocations. Returns whether the sender's trust list
    /// lacks any of them, in which case the caller must call [`Authority::publish`].
    ///
    /// # Errors
    /// See [`TransferError`]. After an I/O error, repeating the transfer completes it.
    pub fn import(
        directory: &Path,
        transfer: &[u8],
        (own, trust): (NodeId, &Trust),
        from: &str,
        now: SystemTime,
    ) -> Result<bool, TransferError> {
        let (document, mut registry) = verify(transfer, own, trust)?;
        let files = Files::at(directory);
        disk::make_private_subdirectory(directory).map_err(AuthorityError::file(directory))?;
        disk::tighten_if_empty(directory).map_err(AuthorityError::file(directory))?;
        files.check()?;
        let _lock = files.lock()?;
        let mut before = BTreeSet::new();
        let is_unpublished = match files.registry() {
            Ok(existing) if existing.cluster != registry.cluster => return Err(TransferError::OtherCluster),
            // The local CA has a rotation that `trust` does not reflect yet, and the transfer would delete its key.
            Ok(existing) if registry.issuing().number < existing.issuing().number => {
                return Err(TransferError::NotSigned);
            }
            Ok(existing) => {
                let is_plain = !document.keys.values().all(|key| is_sealed(key));
                if is_plain && Self::is_locked(directory).unwrap_or(false) {
                    return Err(TransferError::Unencrypted);
                }
                before.extend(existing.generations.iter().map(|generation| generation.number));
                registry.absorb(existing, now).map_err(AuthorityError::from)?
            }
            Err(AuthorityError::Incomplete(_)) => false,
            Err(error) => return Err(error.into()),
        };
        let issuing = registry.issuing().number;
        let line = Line {
            node: Some(own),
            generation: Some(issuing),
            from: Some(from.to_owned()),
            ..Line::new(Event::CaKeyReceived)
        };
        files.audit(&[line], now)?;
        for (generation, key) in &document.keys {
            files.write_secret(&files.key_path(*generation), key)?;
        }
        for (generation, certificate) in &document.certificates {
            files.write_public(&files.certificate_path(*generation), certificate)?;
        }
        if let Some(cross) = &document.cross {
            files.write_public(&files.cross_path(issuing), cross)?;
        }
        // Write the registry last: the new files are unused until it refers to them.
        files.write_registry(&registry)?;
        let after: BTreeSet<u32> = document.certificates.into_keys().collect();
        files.remove_retired(&before, &after)?;
        Ok(is_unpublished)
    }

    /// Signs the next trust list.
    ///
    /// # Errors
    /// Disk I/O fails.
    pub fn publish(&self, now: SystemTime) -> Result<(), AuthorityError> {
        self.transact(now, |draft| draft.publish().map(drop))
    }
}

fn verify(transfer: &[u8], own: NodeId, trust: &Trust) -> Result<(Document, Registry), TransferError> {
    let (signature, document): (ByteBuf, ByteBuf) =
        rmp_serde::from_slice(transfer).map_err(|_| TransferError::NotSigned)?;
    if !trust.has_issuer_signed(&signed_bytes(&document), &signature) {
        return Err(TransferError::NotSigned);
    }
    // The signature rules out corruption, so only a newer release's transfer fails to parse.
    let newer = || AuthorityError::Newer("the transfer".into());
    let document: Document = serde_json::from_slice(&document).map_err(|_| newer())?;
    if document.to != own {
        return Err(TransferError::OtherNode(document.to));
    }
    let registry = Registry::from_json(&document.registry).map_err(|_| newer())?;
    Ok((document, registry))
}

/// The prefix differs from that of every other signature of the CA.
fn signed_bytes(document: &[u8]) -> Vec<u8> {
    [b"lineside ca transfer v1\0", &sha256(document)[..]].concat()
}
