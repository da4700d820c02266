//! Keeps the revocations of all readable backups in force, whichever one is restored.

use std::path::Path;

use lineside_backup::{Destination, Scratch, Summary, extract_vital};
use lineside_certs::{
    AUTHORITY_DIRECTORY, Authority, AuthorityError, Clock, IDENTITY_DIRECTORY, Identity, Trust,
};

/// The trust lists of the other backups.
#[derive(Default)]
pub(super) struct Revocations {
    /// Oldest first.
    lists: Vec<Trust>,
    /// The numbers of later backups whose trust lists cannot be read.
    pub(super) unreadable: Vec<u64>,
}

impl Revocations {
    /// Reads the trust lists of all backups but `restored`. `scratch` is an unused path in a private directory.
    pub(super) fn read(
        destination: &Destination,
        numbers: &[u64],
        restored: &Summary,
        scratch: &Path,
    ) -> Self {
        let lists_of = |number: u64| {
            let files = Scratch::new(scratch.to_owned()).ok()?;
            extract_vital(destination, number, files.path(), &files.path().join("index")).ok()?;
            let member_list = Identity::load(&files.path().join(IDENTITY_DIRECTORY)).ok()?.trust().clone();
            // The CA's list is newer if something was revoked while the member was stopped.
            let ca_list = Authority::stored_trust(&files.path().join(AUTHORITY_DIRECTORY)).ok();
            Some([Some(member_list), ca_list.and_then(|list| Trust::own(&list).ok())])
        };
        let mut found = Self::default();
        for &number in numbers.iter().filter(|number| **number != restored.number) {
            match lists_of(number) {
                Some(lists) => found
                    .lists
                    .extend(lists.into_iter().flatten().filter(|it| it.cluster() == restored.cluster)),
                None => found.unreadable.extend((restored.number < number).then_some(number)),
            }
            found.lists.dedup_by_key(|list| list.stamp());
        }
        found
    }

    /// Adds the revocations to the CA and to the trust list in the data directory `staged`.
    pub(super) fn apply(&self, staged: &Path, passphrase: Option<&str>) -> anyhow::Result<()> {
        if self.lists.is_empty() {
            return Ok(());
        }
        let (ca, identity) = (staged.join(AUTHORITY_DIRECTORY), staged.join(IDENTITY_DIRECTORY));
        let mut trust = Identity::load(&identity)?.trust().clone();
        let lists = match passphrase.map_or_else(|| Authority::load(&ca), |it| Authority::unlock(&ca, it)) {
            Ok(authority) if authority.is_current() => {
                // The member's own list may be ahead of its CA's, and would be replaced.
                for list in [&trust].into_iter().chain(&self.lists) {
                    authority.keep_revocations(list, Clock::system().now())?;
                }
                vec![authority.trust()?]
            }
            // Without a usable CA, the member joins with a token, and offers its list to the CA hosts if theirs lacks a
            // revocation.
            Ok(_)
            | Err(
                AuthorityError::Missing(_) | AuthorityError::Locked(_) | AuthorityError::LeftBehind { .. },
            ) => self.lists.iter().filter_map(|list| list.signed().cloned()).collect(),
            Err(error) => return Err(error.into()),
        };
        for list in &lists {
            trust = trust.succeed(list).unwrap_or(trust);
        }
        Ok(Identity::store_trust(&identity, &trust)?)
    }
}
