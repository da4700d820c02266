//! The standard gRPC health service for load balancers. It is exempt from authentication and rate limits.

use std::{pin::Pin, sync::Arc, time::Duration};

use futures_util::{Stream, stream};
use lineside_gateway_core::gateway::Gateway;
use tokio::sync::watch;
use tonic::{Request, Response, Status};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus, health_server::Health,
};

/// The services whose health can be checked. The empty name means the whole server.
const SERVICES: [&str; 2] = ["", super::INFERENCE];

/// How often a watch polls for changes that trigger no notification.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The health service of one gateway.
pub(super) struct HealthService(pub(super) Arc<Gateway>);

fn status(gateway: &Gateway) -> ServingStatus {
    match gateway.shared.ready(&*gateway.cluster) {
        Ok(()) => ServingStatus::Serving,
        Err(_) => ServingStatus::NotServing,
    }
}

#[tonic::async_trait]
impl Health for HealthService {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        if SERVICES.contains(&request.get_ref().service.as_str()) {
            Ok(Response::new(HealthCheckResponse { status: status(&self.0).into() }))
        } else {
            Err(Status::not_found("unknown service"))
        }
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let watcher = Watcher {
            is_known: SERVICES.contains(&request.get_ref().service.as_str()),
            changes: self.0.cluster.changes(),
            gateway: Arc::clone(&self.0),
            last_sent: None,
        };
        Ok(Response::new(Box::pin(stream::unfold(watcher, Watcher::next))))
    }
}

/// The state of one `Watch` call.
struct Watcher {
    gateway: Arc<Gateway>,
    is_known: bool,
    changes: Option<watch::Receiver<()>>,
    last_sent: Option<ServingStatus>,
}

impl Watcher {
    /// Waits for the next status change. Returns `None` once a shutdown has been reported.
    async fn next(mut self) -> Option<(Result<HealthCheckResponse, Status>, Self)> {
        loop {
            let is_leaving = self.gateway.leaving.is_cancelled();
            let current = match (self.is_known, is_leaving) {
                (false, _) => ServingStatus::ServiceUnknown,
                (true, true) => ServingStatus::NotServing,
                (true, false) => status(&self.gateway),
            };
            if self.last_sent.replace(current) != Some(current) {
                return Some((Ok(HealthCheckResponse { status: current.into() }), self));
            }
            if is_leaving {
                // Give watchers the same notice period as clients that poll.
                let notice = self.gateway.shared.config().notice;
                tokio::time::sleep(notice).await;
                return None;
            }
            let changed = async {
                let notified = match &mut self.changes {
                    Some(changes) => changes.changed().await.is_ok(),
                    None => false,
                };
                if !notified {
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                () = changed => {}
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                () = self.gateway.leaving.cancelled() => {}
            }
        }
    }
}
