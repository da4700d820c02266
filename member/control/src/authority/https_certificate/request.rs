//! Requests an HTTPS certificate from the cluster's CA.

use lineside_certs::{CertificateRequest, Identity, WebCertificate};
use lineside_mesh::{Destination, Mesh};
use lineside_trust::{Holders, TrustCallError};
use lineside_wire::{Enrolled, WebParams, method};

use crate::authority::ca_worker::CaHandle;

/// Sends the request to the local CA, falling back to `holders` in order.
pub(super) async fn send(
    identity: &Identity,
    ca: Option<CaHandle>,
    mesh: &Mesh,
    holders: &[Destination],
    names: Vec<String>,
) -> Result<WebCertificate, TrustCallError> {
    let request = CertificateRequest::new();
    let params = WebParams { csr: request.csr().to_vec().into(), names };
    let local_attempt = ca.map(|ca| ca.web(identity.holder().clone(), params.clone()));
    let holders = Holders { method: method::CERTS_WEB, mesh, holders };
    let into_certificate = |response: Enrolled| {
        WebCertificate::of(&request, identity, &response)
            .map_err(|error| TrustCallError::Rejected(error.to_string()))
    };
    holders.ask(local_attempt, &params, into_certificate).await
}
