//! Asks a member for records over QUIC. Responses come in the payload, because a page can be too long for a head.

use std::time::Duration;

use bytes::Bytes;
use lineside_certs::roles;
use lineside_mesh::{CallFailure, Destination, Mesh, Outbound};
use lineside_records::{Correction, Record, RecordId, Search};
use lineside_wire::{Fault, FaultCode};
use tokio::time::{Instant, timeout_at};

use crate::records::backend::{Request, SearchResult, decode};

/// Longest wait for a gateway, which itself waits a few seconds for the other members.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The records behind one member.
///
/// Each call fails if the member does not respond, or rejects it. A record or an image that does not exist is
/// `METHOD_NOT_FOUND`.
#[derive(Clone)]
pub struct RecordsClient {
    mesh: Mesh,
    to: Destination,
    method: &'static str,
}

#[expect(clippy::missing_errors_doc, reason = "they are the same for all calls")]
impl RecordsClient {
    /// The records of the whole cluster, through the gateway at `to`.
    #[must_use]
    pub const fn new(mesh: Mesh, to: Destination) -> Self {
        Self { mesh, to, method: roles::RECORDS_QUERY }
    }

    /// Only those that the member at `to` keeps itself.
    #[must_use]
    pub const fn of_member(mesh: Mesh, to: Destination) -> Self {
        Self { mesh, to, method: roles::RECORDS_FORWARD }
    }

    /// Returns a page of records.
    pub async fn search(&self, search: Search) -> Result<SearchResult, Fault> {
        decode(self.call_in_time(Request::Search(Box::new(search))).await?).await
    }

    /// Returns one record.
    pub async fn get(&self, id: &RecordId) -> Result<Record, Fault> {
        decode(self.call_in_time(Request::Get(id.clone())).await?).await
    }

    /// Returns a record's image.
    pub async fn image(&self, id: &RecordId) -> Result<Bytes, Fault> {
        self.call_in_time(Request::Image(id.clone())).await
    }

    /// Sets a record's correction, or withdraws it.
    pub async fn correct(&self, id: &RecordId, correction: Option<Correction>) -> Result<Record, Fault> {
        decode(self.call_in_time(Request::Correct(id.clone(), correction)).await?).await
    }

    async fn call_in_time(&self, request: Request) -> Result<Bytes, Fault> {
        self.call(&request, Instant::now() + TIMEOUT).await
    }

    /// Sends a request, and returns the response as it came.
    pub async fn call(&self, request: &Request, deadline: Instant) -> Result<Bytes, Fault> {
        match timeout_at(deadline, self.mesh.call(self.to, Outbound::new(self.method, request))).await {
            Ok(Ok(reply)) => Ok(reply.payload),
            Ok(Err(CallFailure::Fault { fault, .. })) => Err(fault),
            Ok(Err(failure)) => Err(Fault::new(FaultCode::Unreachable, failure.to_string())),
            Err(_) => Err(Fault::new(FaultCode::Unreachable, "it did not respond in time")),
        }
    }
}
