//! The startup summary, for the log and the startup callback.

use lineside_certs::{Token, WholeApiKey};
use lineside_member_control::cluster::address::AddressFile;
use lineside_node::Node;
use lineside_wire::{ClusterId, MemberState};

use super::bootstrap::IdentityOrigin;
use crate::config::{Config, Tls};

/// A member that has just started.
pub struct Started {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// How the member obtained its identity.
    pub origin: IdentityOrigin,
    /// A join token for a second machine, if the cluster was just created.
    pub token: Option<Token>,
    /// The member's announced state.
    pub state: MemberState,
    /// The member's addresses.
    pub addresses: AddressFile,
    /// The node, if the member runs models.
    pub node: Option<Node>,
    /// A login for a local browser, if the member has a gateway.
    pub login: Option<WholeApiKey>,
}

impl Started {
    /// Logs that the member is up. `was_used` is whether a member has run in this data directory before.
    pub(crate) fn log(&self, config: &Config, was_used: bool) {
        let Self { state, addresses, .. } = self;
        let created = self.origin == IdentityOrigin::Created;
        tracing::info!(
            node = %state.node,
            name = state.name,
            role = %state.role,
            cluster = %self.cluster,
            members = %state.address,
            http = addresses.http.map(tracing::field::display),
            https = addresses.http.filter(|_| config.gateway.tls != Tls::Off).map(tracing::field::display),
            grpc = addresses.grpc.or(addresses.http).map(tracing::field::display),
            version = state.software,
            made_cluster = created,
            "up"
        );
        if created && was_used {
            tracing::warn!(
                "this data directory was used before but had no identity, so a new cluster was created: to rejoin the old \
                 one, stop this member, move the directory away and run a join command from `lineside token create`"
            );
        }
    }
}
