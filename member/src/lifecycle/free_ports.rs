//! Finds free ports for a joining member whose default ports are taken, as by another member on the same machine.

use std::{
    io::{self, ErrorKind},
    net::{SocketAddr, TcpListener, UdpSocket},
    os::fd::OwnedFd,
};

use lineside_member_control::{
    data_dir::{JOINED_FILE, state_directory},
    error::{FailureKind, MemberError, OrFail as _},
    roles::Roles,
};

use crate::config::{Config, Origin, PORTS_FILE, Settings};

/// How many ports above the default are tried.
const RANGE: u16 = 500;

/// The longest name of a member.
const NAME_CHARS_MAX: usize = 48;

const MEMBERS_KEY: &str = "member.listen";

/// The settings that were moved to free ports.
#[derive(Default)]
pub(super) struct MovedPorts {
    moved: Vec<(&'static str, SocketAddr)>,
    /// The chosen ports stay bound until this is dropped, so that a simultaneous joiner chooses others.
    reserved: Vec<(&'static str, OwnedFd)>,
}

impl MovedPorts {
    /// Replaces the ports in `settings` that are left at their defaults and are in use.
    pub(super) fn find(settings: &mut Settings, roles: Roles, has_token: bool) -> Self {
        let (state, mut moved) = (state_directory(&settings.config), Self::default());
        // Founding a cluster beside another member is usually a mistake. After the first start, peers rely on the
        // ports.
        if state.join("epoch").exists() || !(has_token || state.join(JOINED_FILE).exists()) {
            return moved;
        }
        if *settings.origin(MEMBERS_KEY) == Origin::Default {
            moved.move_if_taken(MEMBERS_KEY, &mut settings.config.member.listen, UdpSocket::bind);
        }
        if roles.gateway && *settings.origin("gateway.http") == Origin::Default {
            moved.move_if_taken("gateway.http", &mut settings.config.gateway.http, TcpListener::bind);
        }
        moved
    }

    /// Returns the settings whose ports are reserved.
    pub(super) fn reserved_keys(&self) -> Vec<&'static str> {
        self.reserved.iter().map(|(key, _)| *key).collect()
    }

    fn move_if_taken<S: Into<OwnedFd>>(
        &mut self,
        key: &'static str,
        address: &mut SocketAddr,
        bind: fn(SocketAddr) -> io::Result<S>,
    ) {
        let usual = *address;
        match bind(usual) {
            Ok(socket) => return self.reserved.push((key, socket.into())),
            Err(error) if error.kind() == ErrorKind::AddrInUse => {}
            Err(_) => return,
        }
        // Members that start simultaneously search from different offsets.
        let first = (std::process::id() % u32::from(RANGE)) as u16;
        let mut others =
            (0..RANGE).map(|step| SocketAddr::new(usual.ip(), usual.port() + 1 + (first + step) % RANGE));
        if let Some((free, socket)) = others.find_map(|other| Some((other, bind(other).ok()?))) {
            *address = free;
            self.moved.push((key, free));
            self.reserved.push((key, socket.into()));
        }
    }

    /// Returns the settings to join with. An additional member on a machine appends its data directory to the host
    /// name.
    pub(super) fn with_own_name(&self, config: &Config) -> Config {
        let mut named = config.clone();
        if config.member.name.is_none() && self.moved.iter().any(|(key, _)| *key == MEMBERS_KEY) {
            let directory = config.data_dir().file_name().unwrap_or_default().to_string_lossy().into_owned();
            let is_allowed = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
            let suffix: String = directory.chars().filter(is_allowed).take(NAME_CHARS_MAX / 2).collect();
            named.member.name =
                Some(format!("{:.*}-{suffix}", NAME_CHARS_MAX - 1 - suffix.len(), config.name()));
        }
        named
    }

    /// Persists the ports for later starts.
    pub(super) fn store(&self, config: &Config) -> Result<(), MemberError> {
        if self.moved.is_empty() {
            return Ok(());
        }
        let (file, mut text) = (config.data_dir().join(PORTS_FILE), String::new());
        for (setting, address) in &self.moved {
            tracing::warn!(setting, %address, "the default port is taken: this member keeps another one");
            text += &format!("{setting} = \"{address}\"\n");
        }
        lineside_disk::write_whole(&file, text.as_bytes(), lineside_disk::SECRET_MODE).or_fail(
            FailureKind::Failed,
            format!("cannot write {}", file.display()),
            "free space, or choose another --data-dir",
        )
    }
}
