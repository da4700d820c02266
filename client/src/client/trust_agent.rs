//! The trust agent of a client program: what it sees of the cluster, and where it keeps its identity. What is to be
//! done, and when, is in `lineside-trust`.

use std::{
    io,
    sync::Arc,
    time::{Duration, SystemTime},
};

use lineside_certs::{Clock, Identity, IdentityError, Issued, Trust};
use lineside_trust::{Agent, Host, Parts, Peer, Refusals, Store};
use lineside_wire::{MemberRow, Role};
use tokio::time::sleep;

use super::connect::Shared;
use crate::{ClientIdentity, identity::Home, roster::standing};

/// Shortest time between two looks at the member list, however often it changes.
const LOOK_PAUSE: Duration = Duration::from_millis(50);

/// Keeps a client trusting the right ones, and trusted, until it is aborted.
pub(super) async fn keep_trusted(shared: Arc<Shared>, identity: ClientIdentity) {
    let credentials = identity.credentials().clone();
    // An admin's certificate is issued anew; a member's belongs to the member.
    let renews = credentials.identity().role() == Role::Client;
    let mesh = shared.pool.transport().clone();
    let parts = Parts {
        host: Program(shared),
        credentials,
        mesh,
        store: Arc::new(identity.home().clone()),
        authority: None,
        refusals: Refusals::default(),
        renews,
    };
    Agent::new(parts).run().await;
}

/// A client program, as its trust agent sees it.
struct Program(Arc<Shared>);

impl Host for Program {
    fn peers(&self) -> Vec<Peer> {
        let roster = self.0.roster.load();
        let present = roster.rows().iter().filter(|row| standing(row).is_present());
        let peer = |row: &MemberRow| {
            let member = row.member.as_ref()?;
            Some(Peer {
                node: row.node,
                address: row.address,
                trust: member.trust,
                has_key: member.authority,
            })
        };
        present.filter_map(peer).collect()
    }

    async fn changed(&mut self) -> bool {
        self.0.told.notified().await;
        sleep(LOOK_PAUSE).await;
        true
    }

    /// Nobody is told what a program goes by.
    fn adopted(&self, _identity: &Identity, _has_key: bool) {}

    /// A program has no metrics of ours; the log says it.
    fn tried(&self, _is_renewed: bool) {}
}

impl Store for Home {
    fn renewed_by_another(&self, present: &Identity) -> Option<Identity> {
        Self::renewed_by_another(self, present)
    }

    fn store_renewed(&self, issued: &Issued) -> Result<(), IdentityError> {
        Self::store_renewed(self, issued)
    }

    fn store_trust(&self, trust: &Trust) -> Result<(), IdentityError> {
        Self::store_trust(self, trust)
    }

    /// A program has no place for it: its clock is the system's.
    fn keep_time(&self, _clock: &Clock, _not_after: SystemTime) -> io::Result<()> {
        Ok(())
    }
}
