//! `clients.export` and `clients.apply`, by which an admin on any machine reads and states the CA's clients.

use lineside_certs::{Clients, roles};
use lineside_mesh::{Incoming, Served};
use lineside_wire::{Empty, Fault, FaultCode, PayloadBuilder, decode_part};
use serde::{Deserialize, Serialize};

use super::ca_worker::CaHandle;

/// The params of `clients.apply`. The clients follow as JSON, since they can exceed the limit of a document.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ApplyClients {
    /// The user who runs the command.
    pub by: String,
    pub dry_run: bool,
}

/// The result of `clients.apply`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ClientsApplied {
    /// The number of the trust list that has the clients.
    pub trust: u64,
}

/// Serves one call. The mesh has checked that the caller is an admin.
pub fn serve(call: Incoming, ca: CaHandle) -> Served {
    Served::Later(Box::pin(async move {
        if call.method == roles::CLIENTS_EXPORT {
            return match ca.run(|authority, now| authority.clients(now)).await {
                Ok(clients) => {
                    let mut payload = PayloadBuilder::new();
                    payload
                        .push(serde_json::to_vec(&clients).expect("our own types are serializable").into());
                    call.reply.answer(&Empty {}, None, payload);
                }
                Err(fault) => call.reply.fail(&fault, None),
            };
        }
        let admin = format!("admin {} ({})", call.peer.name, call.peer.node);
        let (params, payload) = (decode_part(&call.params), call.payload);
        let apply = async {
            let ApplyClients { by, dry_run } = params?;
            let invalid = |error: serde_json::Error| Fault::new(FaultCode::InvalidParams, error.to_string());
            let clients: Clients = serde_json::from_slice(&payload).map_err(invalid)?;
            let by = format!("{admin} for {}", lineside_wire::display::excerpt(&by, 100));
            ca.run(move |authority, now| authority.apply_clients(&by, &clients, dry_run, now)).await
        };
        match apply.await {
            Ok(trust) => call.reply.answer(&ClientsApplied { trust }, None, PayloadBuilder::new()),
            Err(fault) => call.reply.fail(&fault, None),
        }
    }))
}
