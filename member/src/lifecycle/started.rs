//! A member that takes part: told in the log, and to whoever greets the person at the terminal.

use lineside_certs::{Token, WholeApiKey};
use lineside_member_control::cluster::address::AddressFile;
use lineside_node::Node;
use lineside_wire::{ClusterId, MemberState};

use super::bootstrap::IdentityOrigin;
use crate::config::{Config, Tls};

/// A member that has just begun to take part.
pub struct Started {
    /// Its cluster.
    pub cluster: ClusterId,
    /// How it came to be a member.
    pub origin: IdentityOrigin,
    /// For a second machine, when a cluster was made.
    pub token: Option<Token>,
    /// What it says of itself.
    pub state: MemberState,
    /// Where it is reached.
    pub addresses: AddressFile,
    /// Its models, where it runs some.
    pub node: Option<Node>,
    /// The login for a browser on this machine, where it has a gateway.
    pub login: Option<WholeApiKey>,
}

impl Started {
    /// Says in the log that the member is up. `was_used`: a member has run with this data directory before.
    pub(crate) fn log(&self, config: &Config, was_used: bool) {
        let Self { state, addresses, .. } = self;
        let made = self.origin == IdentityOrigin::Created;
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
            made_cluster = made,
            "up"
        );
        if made && was_used {
            tracing::warn!(
                "this data directory was used before but had no identity, so a new cluster was created: to rejoin the old \
                 one, stop this member, move the directory away and run a join command from `lineside token create`"
            );
        }
    }
}
