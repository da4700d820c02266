//! Advice for a lone member that sees another cluster, as after a first start without a token. Pure.

use std::net::SocketAddr;

use lineside_wire::{MemberState, Role};

/// Explains how `own` can join the cluster at `address`. `data_dir_flag` names an empty directory.
pub(super) fn advice(own: &MemberState, address: SocketAddr, data_dir_flag: &str) -> String {
    let command = match (own.role, own.gateway) {
        (Role::Node, true) => "up",
        (Role::Node, false) => "node",
        _ => "gateway",
    };
    format!(
        "it is alone, and sees another cluster at {address}. To join that one, run `lineside token create` on its CA \
         host, stop this member, and run `lineside {command} --join TOKEN{data_dir_flag}` with its other flags. Its \
         models, API keys, pushed settings and records stay behind in the old directory, and every later start and \
         command needs the new --data-dir: so join the machine that has less. To stay alone, set member.mdns = false"
    )
}
