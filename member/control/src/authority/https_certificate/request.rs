//! Asks the cluster's authority for a certificate for HTTPS.

use lineside_certs::{CertificateRequest, Identity, WebCertificate};
use lineside_mesh::{Destination, Mesh};
use lineside_trust::Holders;
use lineside_wire::{Enrolled, WebParams, method};

use crate::authority::ca_worker::CaHandle;

/// Asks the authority on this machine, else members with the authority's key, in this order.
pub(super) async fn ask(
    present: &Identity,
    ca: Option<CaHandle>,
    mesh: &Mesh,
    holders: &[Destination],
    names: Vec<String>,
) -> Result<WebCertificate, String> {
    let request = CertificateRequest::new();
    let params = WebParams { csr: request.csr().to_vec().into(), names };
    let at_desk = ca.map(|ca| ca.web(present.holder().clone(), params.clone()));
    let holders = Holders { method: method::CERTS_WEB, mesh, holders };
    let use_it =
        |answer: Enrolled| WebCertificate::of(&request, present, &answer).map_err(|error| error.to_string());
    holders.ask(at_desk, &params, use_it).await
}
