//! CA transactions: lock, read the registry, apply the change, append to the audit log, write the registry.

use std::{
    sync::{Arc, atomic::Ordering},
    time::SystemTime,
};

use lineside_wire::Role;
use rcgen::PublicKeyData;
use rustls_pki_types::CertificateDer;

use super::{
    Authority, AuthorityError, IssuedRow, Subject, check_name,
    keys::AuthorityKeys,
    publish,
    registry::{Registry, seconds},
    template,
};
use crate::{
    audit::{Event, Line},
    x509::ParsedCertificate,
};

/// An uncommitted transaction.
pub(super) struct Draft<'a> {
    pub(super) authority: &'a Authority,
    pub(super) registry: Registry,
    pub(super) held: Arc<AuthorityKeys>,
    pub(super) now: SystemTime,
    /// The pending audit lines, which are written even if the change is rejected.
    pub(super) lines: Vec<Line>,
    /// Whether the commit must write the registry.
    pub(super) changed: bool,
    /// See [`Authority::is_held`].
    pub(super) is_held: bool,
}

/// A certificate that was issued in a transaction.
pub(super) struct NewCertificate {
    /// The leaf, and during a rotation the cross certificate.
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) row: IssuedRow,
}

impl Authority {
    /// Runs `work` as a transaction. If it fails, its audit lines are still written.
    pub(super) fn transact<T, E: From<AuthorityError>>(
        &self,
        now: SystemTime,
        work: impl FnOnce(&mut Draft<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let _lock = self.files.lock()?;
        let (registry, held) = self.read()?;
        let is_held = self.files.is_held();
        let mut draft =
            Draft { authority: self, registry, held, now, lines: Vec::new(), changed: false, is_held };
        match work(&mut draft) {
            Ok(value) => {
                draft.commit()?;
                Ok(value)
            }
            Err(refusal) => {
                // The rejection stands even if it cannot be audited. The log is not synced: an unauthenticated peer
                // could keep the disk busy, and infer the reason for the rejection from the timing.
                if let Err(error) = self.files.audit_unsynced(&draft.lines, now) {
                    tracing::error!(%error, "the audit log cannot be written");
                }
                Err(refusal)
            }
        }
    }

    /// Reads the registry from disk, and loads its keys.
    pub(super) fn read(&self) -> Result<(Registry, Arc<AuthorityKeys>), AuthorityError> {
        let registry = self.registry()?;
        match self.keys_for(&registry) {
            // A rotation finished after the registry was read, and deleted a key. Read the registry again.
            Err(AuthorityError::Incomplete(_)) => {
                let registry = self.registry()?;
                let held = self.keys_for(&registry)?;
                Ok((registry, held))
            }
            held => Ok((registry, held?)),
        }
    }

    /// Reads the registry for a query, which needs no key. A key that cannot be loaded, because another process changed
    /// the passphrase for example, is logged here and fails the next transaction.
    pub(super) fn snapshot(&self) -> Result<Registry, AuthorityError> {
        let registry = self.registry()?;
        let held = self.keys_for(&registry);
        // Log only once, since a member polls twice a second.
        let was_reported = self.is_key_reported.swap(held.is_err(), Ordering::Relaxed);
        if let Err(error) = held
            && !was_reported
        {
            tracing::warn!(%error, "a key of the CA cannot be loaded");
        }
        Ok(registry)
    }

    /// Reads the registry, and applies the configured renewal period.
    fn registry(&self) -> Result<Registry, AuthorityError> {
        Ok(self.files.registry()?.renewable_for(self.lifetimes.renew_expired_within))
    }

    fn keys_for(&self, registry: &Registry) -> Result<Arc<AuthorityKeys>, AuthorityError> {
        let current = self.held.load_full();
        if current.matches(registry) {
            return Ok(current);
        }
        let passphrase = self.passphrase();
        let passphrase = passphrase.as_ref().map(|passphrase| passphrase.as_str());
        let held = Arc::new(AuthorityKeys::load(&self.files, registry, passphrase, Some(&current))?);
        self.held.store(Arc::clone(&held));
        Ok(held)
    }
}

impl Draft<'_> {
    fn commit(mut self) -> Result<(), AuthorityError> {
        let files = &self.authority.files;
        if !self.changed {
            return files.audit(&self.lines, self.now);
        }
        self.registry.prune_expired(self.now);
        // Write the audit log first, so that it covers every change in the registry.
        files.audit(&self.lines, self.now)?;
        files.write_registry(&self.registry).inspect_err(|error| self.audit_failure(error))
    }

    /// Records that the change in the preceding audit lines did not take effect.
    pub(super) fn audit_failure(&self, error: &AuthorityError) {
        let line = Line { reason: Some(error.to_string()), ..Line::new(Event::NotDone) };
        if let Err(error) = self.authority.files.audit(&[line], self.now) {
            tracing::error!(%error, "the audit log cannot be written");
        }
    }

    /// Signs the next trust list. Returns its number.
    pub(super) fn publish(&mut self) -> Result<u64, AuthorityError> {
        self.check_not_held()?;
        self.registry.prune_expired(self.now);
        publish::publish(&mut self.registry, &self.held, 0, None, self.now)?;
        self.changed = true;
        Ok(self.registry.trust.number)
    }

    /// Checks that this host has the issuing CA's key.
    pub(super) fn check_current(&self) -> Result<(), AuthorityError> {
        match self.held.issuing().issuer {
            Some(_) => Ok(()),
            None => Err(AuthorityError::LeftBehind { issuing: self.held.issuing().generation }),
        }
    }

    /// Issues and records a certificate for `key`. The CA sets every field.
    pub(super) fn certify(
        &mut self,
        key: &impl PublicKeyData,
        subject: &Subject,
    ) -> Result<NewCertificate, AuthorityError> {
        check_name(&subject.name)?;
        self.check_current()?;
        if subject.role == Role::Admin {
            // The admin's settings push would be ordered without the revisions since the backup.
            self.check_not_held()?;
        }
        if self.registry.is_node_revoked(subject.node) {
            return Err(AuthorityError::RevokedNode(subject.node));
        }
        let held = Arc::clone(&self.held);
        let signer = held.issuing();
        let Some(issuer) = &signer.issuer else {
            return Err(AuthorityError::LeftBehind { issuing: signer.generation });
        };
        if signer.not_after <= self.now {
            return Err(AuthorityError::Expired(signer.not_after));
        }
        let lifetime = self.authority.lifetimes.of(subject.role);
        let params = template::leaf(self.registry.cluster, subject, lifetime, self.now, signer.not_after)?;
        let leaf = CertificateDer::from(params.signed_by(key, issuer)?);
        let parsed = ParsedCertificate::of(&leaf).map_err(|_| rcgen::Error::CouldNotParseCertificate)?;
        let row = IssuedRow {
            serial: parsed.serial,
            node: subject.node,
            role: subject.role,
            name: subject.name.clone(),
            generation: signer.generation,
            issued: seconds(self.now),
            not_after: parsed.not_after,
            revoked: None,
        };
        self.registry.record(row.clone(), self.now);
        self.changed = true;
        if !self.is_held && self.registry.is_trust_old(self.now) {
            self.publish()?;
        }
        let chain = std::iter::once(leaf).chain(held.cross.clone()).collect();
        Ok(NewCertificate { chain, row })
    }
}

impl NewCertificate {
    /// Builds the audit line for this certificate.
    pub(super) fn line(&self, event: Event) -> Line {
        Line {
            node: Some(self.row.node),
            role: Some(self.row.role),
            name: Some(self.row.name.clone()),
            serial: Some(self.row.serial.clone()),
            generation: Some(self.row.generation),
            ends: Some(self.row.not_after),
            ..Line::new(event)
        }
    }
}
