//! Parses the addresses in a join token.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::TOKEN_PORT;

/// The DNS limit for a host name, in bytes.
pub(super) const HOST_BYTES_MAX: usize = 253;
/// The DNS limit for one label, in bytes.
const LABEL_BYTES_MAX: usize = 63;

/// Returns the canonical form of an address, including the port, or the reason why it is invalid.
pub(super) fn canonical(text: &str) -> Result<String, &'static str> {
    if let Some(rest) = text.strip_prefix('[') {
        let (host, rest) = rest.split_once(']').ok_or("the ']' is missing")?;
        if host.contains('%') {
            return Err("an address with an interface (zone) is only valid on one machine");
        }
        let host: Ipv6Addr = host.parse().map_err(|_| "expected an IPv6 address between [ and ]")?;
        if host.is_unspecified() {
            return Err(UNSPECIFIED);
        }
        return match rest {
            "" => Ok(format!("[{host}]:{TOKEN_PORT}")),
            rest => {
                Ok(format!("[{host}]:{}", port(rest.strip_prefix(':').ok_or("expected :PORT after ]")?)?))
            }
        };
    }
    let (host, port) = match text.split_once(':') {
        Some((_, rest)) if rest.contains(':') => return Err("an IPv6 address must be enclosed in [ and ]"),
        Some((host, rest)) => (host, port(rest)?),
        None => (text, TOKEN_PORT),
    };
    check_host(host)?;
    Ok(format!("{host}:{port}"))
}

const UNSPECIFIED: &str = "the unspecified address cannot be dialled";

fn port(text: &str) -> Result<u16, &'static str> {
    let port = text.parse().ok().filter(|port: &u16| *port != 0 && port.to_string() == text);
    port.ok_or("a port is a number from 1 to 65535")
}

fn check_host(host: &str) -> Result<(), &'static str> {
    if let Ok(host) = host.parse::<Ipv4Addr>() {
        return if host.is_unspecified() { Err(UNSPECIFIED) } else { Ok(()) };
    }
    if host.is_empty() {
        return Err("the host is missing");
    }
    if host.len() > HOST_BYTES_MAX {
        return Err("the host name is too long");
    }
    let legal = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    if !host.split('.').all(legal) {
        return Err("a host name may only contain letters, digits, '-', '_', and single dots between them");
    }
    // A numeric last label indicates a malformed IPv4 address, at which resolvers guess: some read 10.1 as 10.0.0.1.
    if host.rsplit('.').next().is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit())) {
        Err("an IPv4 address has four numbers from 0 to 255")
    } else {
        Ok(())
    }
}
