//! Model signatures, by which the CA approves a model's contents for its cluster.

use std::time::SystemTime;

use lineside_wire::{ContentHash, ModelName};
use rcgen::SigningKey as _;

use super::{Authority, AuthorityError};
use crate::{
    audit::{Event, Line},
    trust::signed_model,
};

impl Authority {
    /// Signs a model's name and content hash, regardless of its version. Returns the text of the signature file.
    ///
    /// # Errors
    /// This host lacks the issuing CA's key, or disk I/O fails.
    pub fn sign_model(
        &self,
        name: &ModelName,
        contents: ContentHash,
        now: SystemTime,
    ) -> Result<String, AuthorityError> {
        self.transact(now, |draft| {
            let signer = draft.held.issuing();
            let Some(issuer) = &signer.issuer else {
                return Err(AuthorityError::LeftBehind { issuing: signer.generation });
            };
            let signature = issuer.key().sign(&signed_model(draft.registry.cluster, name, contents))?;
            let line = Line {
                model: Some(name.to_string()),
                contents: Some(contents.to_string()),
                generation: Some(signer.generation),
                ..Line::new(Event::ModelSigned)
            };
            draft.lines.push(line);
            Ok(hex::encode(&signature) + "\n")
        })
    }
}

#[cfg(test)]
mod tests {
    use lineside_wire::wall_clock;

    use super::*;
    use crate::Trust;

    #[test]
    fn a_signature_is_for_one_name_with_its_files_and_of_one_cluster() {
        let home = tempfile::tempdir().unwrap();
        let now = wall_clock();
        let authority = |name: &str| Authority::create(&home.path().join(name), name, now).unwrap();
        let (own, other) = (authority("own"), authority("other"));
        let trust = Trust::own(&own.trust().unwrap()).unwrap();
        let name: ModelName = "weld".parse().unwrap();
        let contents = ContentHash::from_bytes([7; 32]);
        let signature = own.sign_model(&name, contents, now).unwrap();
        let is_signed = |name: &ModelName, contents, signature: &str| {
            trust.has_signed_model(name, contents, signature.as_bytes())
        };
        assert!(is_signed(&name, contents, &signature));
        assert!(!is_signed(&"seal".parse().unwrap(), contents, &signature));
        assert!(!is_signed(&name, ContentHash::from_bytes([8; 32]), &signature));
        assert!(!is_signed(&name, contents, &other.sign_model(&name, contents, now).unwrap()));
        assert!(!is_signed(&name, contents, "no signature"));
        let log = std::fs::read_to_string(home.path().join("own/audit.jsonl")).unwrap();
        assert!(log.contains("model_signed") && log.contains("weld"), "{log}");
    }
}
