//! Keeps programs that were written against earlier releases compiling.

use std::{
    net::SocketAddr,
    sync::{Arc, LazyLock},
};

use futures_util::future::BoxFuture;
use lineside_certs::JoinCertificates;
use lineside_mesh::Enrolment;
use lineside_wire::{Enrolled, Fault, FaultCode, JoinParams, RenewExpiredParams};

/// The default of [`crate::LocalAuthority::enrolment`], whose signature has no room for `None`.
pub(crate) static NO_ENROLMENT: LazyLock<Arc<dyn Enrolment>> = LazyLock::new(|| Arc::new(NoEnrolment));

type Response = BoxFuture<'static, Result<Enrolled, Fault>>;

struct NoEnrolment;

impl Enrolment for NoEnrolment {
    fn certificates(&self) -> JoinCertificates {
        JoinCertificates::default()
    }

    fn join(&self, _: JoinParams, _: [u8; 32], _: SocketAddr) -> Response {
        reject()
    }

    fn renew_expired(&self, _: RenewExpiredParams, _: [u8; 32], _: SocketAddr) -> Response {
        reject()
    }
}

fn reject() -> Response {
    Box::pin(async { Err(Fault::new(FaultCode::MethodNotFound, "this CA has no enrolment service")) })
}

#[cfg(test)]
mod tests {
    use std::{future::pending, pin::pin, time::SystemTime};

    use futures_util::FutureExt as _;
    use lineside_certs::{
        Authority, Clock, Credentials, Identity, IdentityError, Issued, PeerIdentity, Subject, Trust,
    };
    use lineside_mesh::{Incoming, Mesh, MeshConfig, Served, Service, testing::TestPresence};
    use lineside_wire::{RenewParams, Role, SignedTrust, wall_clock};
    use tokio::sync::watch;

    use super::*;
    use crate::{Agent, Host, LocalAuthority, Parts, Peer, Refusals, Store};

    /// Implements only the methods that 0.4.0 had.
    struct Ca(watch::Receiver<Option<SignedTrust>>);

    impl LocalAuthority for Ca {
        fn is_open(&self) -> bool {
            self.0.has_changed().is_ok()
        }
        fn lists(&self) -> watch::Receiver<Option<SignedTrust>> {
            self.0.clone()
        }
        fn merge(&self, _: SignedTrust) -> bool {
            true
        }
        fn renew(&self, _: PeerIdentity, _: RenewParams) -> Response {
            reject()
        }
    }

    /// A process without peers or a disk.
    struct Stub;

    impl Host for Stub {
        fn peers(&self) -> Vec<Peer> {
            Vec::new()
        }
        async fn changed(&mut self) -> bool {
            pending().await
        }
        fn adopted(&self, _: &Identity, _: bool) {}
        fn tried(&self, _: bool) {}
    }

    impl Store for Stub {
        fn renewed_by_another(&self, _: &Identity) -> Option<Identity> {
            None
        }
        fn store_renewed(&self, _: &Issued) -> Result<(), IdentityError> {
            Ok(())
        }
        fn store_trust(&self, _: &Trust) -> Result<(), IdentityError> {
            Ok(())
        }
        fn keep_time(&self, _: &Clock, _: SystemTime) -> std::io::Result<()> {
            Ok(())
        }
    }

    impl Service for Stub {
        fn serve(&self, _: Incoming) -> Served {
            Served::Done
        }
    }

    #[tokio::test]
    async fn a_ca_of_0_4_0_keeps_its_own_enrolment_service_until_it_closes() {
        let home = tempfile::tempdir().unwrap();
        let authority = Authority::create(&home.path().join("ca"), "floor", wall_clock()).unwrap();
        let issued = authority.issue(&Subject::new(Role::Node, "press"), wall_clock()).unwrap();
        let credentials = Credentials::new(Arc::new(Identity::of(&issued).unwrap()), Clock::system());
        let presence = Arc::new(TestPresence::of(&credentials.identity()));
        let mesh = Mesh::bind(MeshConfig::dialling(), credentials.clone(), presence, Arc::new(Stub)).unwrap();
        let service: Arc<dyn Enrolment> = Arc::new(NoEnrolment);
        mesh.set_enrolment(Some(Arc::clone(&service)));
        let (lists, receiver) = watch::channel(None);
        let ca = Ca(receiver);
        assert!(!ca.is_held());
        let parts = Parts {
            host: Stub,
            credentials,
            mesh,
            store: Arc::new(Stub),
            authority: Some(Arc::new(ca)),
            refusals: Refusals::default(),
            renews: false,
        };
        let mut agent = pin!(Agent::new(parts).run());

        lists.send_replace(Some(authority.trust().unwrap()));
        assert_eq!(agent.as_mut().now_or_never(), None);
        assert_eq!(Arc::strong_count(&service), 2, "the mesh still holds the service");

        drop(lists);
        assert_eq!(agent.as_mut().now_or_never(), None);
        assert_eq!(Arc::strong_count(&service), 1);
    }
}
