//! `cluster.watch`: streams the member list, at once and after each change, until the caller disconnects.

use std::{sync::Arc, time::Duration};

use lineside_certs::Credentials;
use lineside_member_control::cluster::state::ClusterState;
use lineside_mesh::{Incoming, NotSent, Served};
use lineside_wire::{Fault, FaultCode, PayloadBuilder};
use tokio::time::sleep;

use super::client_policy::visible;

/// The minimum interval between two lists. A restarting cluster changes many times a second, faster than anyone reads.
const LIST_INTERVAL_MIN: Duration = Duration::from_millis(200);

/// Serves one watcher. The mesh drops the future when the caller cancels or disconnects.
pub(crate) fn serve(
    mut call: Incoming,
    cluster_state: Arc<ClusterState>,
    credentials: Credentials,
) -> Served {
    Served::Later(Box::pin(async move {
        let mut changed = cluster_state.changed();
        loop {
            changed.mark_unchanged();
            let members = match credentials.identity().trust().policy_of(&call.peer) {
                Ok(policy) => visible(policy, cluster_state.members()),
                Err(unknown) => return call.reply.fail(&unknown.into(), None),
            };
            match call.reply.item(&members, PayloadBuilder::new()).await {
                Ok(()) => {}
                Err(NotSent::Gone) => return,
                Err(NotSent::TooLong(fault)) => return call.reply.fail(&fault, None),
            }
            sleep(LIST_INTERVAL_MIN).await;
            if changed.changed().await.is_err() {
                return call
                    .reply
                    .fail(&Fault::new(FaultCode::Draining, "this member is shutting down"), None);
            }
        }
    }))
}
