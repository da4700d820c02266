//! `lineside certs …`: manages identities and the CA that issues them.
//!
//! Commands that change the trust list modify the CA's directory on this machine. The local member then publishes the
//! change.

mod audit;
mod confirm;
mod create;
mod hosts;
mod join;
pub(super) mod local_authority;
mod offline;
mod passphrase;
mod pem_file;
mod policy;
pub(super) mod revoke;
mod rotate;
mod show;
mod web;

use std::path::Path;

use clap::Subcommand;
use lineside_certs::roles;
use lineside_wire::{NodeId, Role};

use crate::{
    exit::{Exit, Outcome},
    output::{self, Format, FormatArgs, Table, WithFormat},
};

/// `lineside certs …`.
#[derive(Debug, Subcommand)]
pub(crate) enum Certs {
    /// Create a cluster: its CA and this machine's identity
    Init(WithFormat<create::InitArgs>),
    /// Show this machine's identity, the CAs it trusts and its next renewal
    Show(show::ShowArgs),
    /// Print the CA certificate (PEM), which clients need to verify the cluster's HTTPS
    Ca(WithFormat<web::CaArgs>),
    /// Get a client identity with a join token
    Join(WithFormat<join::JoinArgs>),
    /// Create an admin identity that is valid for a day
    Admin(WithFormat<create::AdminArgs>),
    /// Create an identity and its key for another machine; prefer a token or a request
    Issue(WithFormat<create::IssueArgs>),
    /// Write a certificate request to a file, for a machine that cannot reach the CA host
    Request(WithFormat<offline::RequestArgs>),
    /// Sign a certificate request from a file
    Sign(WithFormat<offline::SignArgs>),
    /// Install the certificate that was signed for this machine's request
    Install(WithFormat<offline::InstallArgs>),
    /// Revoke a machine or a certificate
    Revoke(WithFormat<revoke::RevokeArgs>),
    /// List the issued certificates
    #[command(visible_alias = "list")]
    Issued(revoke::IssuedArgs),
    /// List the clients that have a certificate, with their rights and limits
    Clients(WithFormat<local_authority::AuthorityArgs>),
    /// Change the rights and limits of a client that has a certificate; all members follow within seconds
    Update(WithFormat<policy::UpdateArgs>),
    /// Make another member a CA host, or send it the key after a rotation
    AddHost(WithFormat<hosts::AddHostArgs>),
    /// Let a restored CA sign again although no other member has survived
    Resume(WithFormat<local_authority::AuthorityArgs>),
    /// Replace the CA with a new one
    #[command(subcommand)]
    RotateCa(rotate::RotateCommand),
    /// Set, change or remove the passphrase of the CA key
    Passphrase(WithFormat<passphrase::PassphraseCommandArgs>),
    /// Show the CA's audit log
    Audit(WithFormat<audit::AuditArgs>),
    /// Show which role may call which method
    Roles(FormatArgs),
}

impl Certs {
    /// Runs the subcommand.
    pub(crate) fn run(self) -> Outcome {
        match self {
            Self::Init(WithFormat { args, format }) => args.run(format.output),
            Self::Show(args) => args.run(),
            Self::Ca(WithFormat { args, format }) => args.run(format.output),
            Self::Join(WithFormat { args, format }) => args.run(format.output),
            Self::Admin(WithFormat { args, format }) => args.run(format.output),
            Self::Issue(WithFormat { args, format }) => args.run(format.output),
            Self::Request(WithFormat { args, format }) => args.run(format.output),
            Self::Sign(WithFormat { args, format }) => args.run(format.output),
            Self::Install(WithFormat { args, format }) => args.run(format.output),
            Self::Revoke(WithFormat { args, format }) => args.run(format.output),
            Self::Issued(args) => args.run(),
            Self::Clients(WithFormat { args, format }) => policy::list(args, format.output),
            Self::Update(WithFormat { args, format }) => args.run(format.output),
            Self::AddHost(WithFormat { args, format }) => args.run(format.output),
            Self::Resume(WithFormat { args, format }) => hosts::resume(args, format.output),
            Self::RotateCa(command) => command.run(),
            Self::Passphrase(WithFormat { args, format }) => args.run(format.output),
            Self::Audit(WithFormat { args, format }) => args.run(format.output),
            Self::Roles(format) => show_roles(format.output),
        }
    }
}

/// Returns the JSON output for an identity that was created or installed.
fn identity_json(role: Role, node: NodeId, name: &str, directory: &Path) -> serde_json::Value {
    serde_json::json!({"role": role, "node": node, "name": name, "identity": directory})
}

fn show_roles(format: Format) -> Outcome {
    match format {
        Format::Json => {
            let table: serde_json::Map<_, _> = roles::TABLE
                .iter()
                .map(|(method, roles)| ((*method).to_owned(), serde_json::json!(roles)))
                .collect();
            output::json(&table)?;
        }
        Format::Table => {
            let mut table = Table::new(["METHOD", "NODE", "GATEWAY", "CLIENT", "ADMIN"]);
            for (method, allowed) in roles::TABLE {
                let cell = |role| if allowed.contains(&role) { "yes" } else { "" }.to_owned();
                let [node, gateway, client, admin] = Role::ALL.map(cell);
                table.row([(*method).to_owned(), node, gateway, client, admin]);
            }
            output::data(table)?;
        }
    }
    Ok(Exit::Ok)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::path::PathBuf;

    use super::{
        local_authority::{AuthorityArgs, now},
        *,
    };
    use crate::shared_args::SettingsArgs;
    use lineside_certs::{AUTHORITY_DIRECTORY, IDENTITY_DIRECTORY, Identity, IssuedRow};

    /// A temporary data directory that stands for one machine.
    pub(crate) struct TestMachine {
        home: tempfile::TempDir,
        name: &'static str,
    }

    impl TestMachine {
        /// Returns a machine without a data directory.
        pub(crate) fn empty(name: &'static str) -> Self {
            Self { home: tempfile::tempdir().unwrap(), name }
        }

        /// Returns a machine that has created a cluster.
        pub(crate) fn founded(name: &'static str) -> Self {
            let machine = Self::empty(name);
            let (_, is_new) = Identity::ensure(&machine.data(), name, Role::Node, true, now()).unwrap();
            assert!(is_new);
            machine
        }

        pub(crate) fn data(&self) -> PathBuf {
            self.home.path().join(self.name)
        }

        /// Returns a path outside the data directory, such as a file on a USB stick.
        pub(crate) fn outside_path(&self, name: &str) -> PathBuf {
            self.home.path().join(name)
        }

        pub(crate) fn authority(&self) -> PathBuf {
            self.data().join(AUTHORITY_DIRECTORY)
        }

        pub(crate) fn identity(&self) -> Identity {
            Identity::load(&self.data().join(IDENTITY_DIRECTORY)).unwrap()
        }

        pub(crate) fn settings(&self) -> SettingsArgs {
            SettingsArgs { config: None, data_dir: Some(self.data().display().to_string()) }
        }

        pub(crate) fn ca(&self) -> AuthorityArgs {
            AuthorityArgs { settings: self.settings(), ..AuthorityArgs::default() }
        }
    }

    /// Returns a certificate of `name` that expires at 1000. Every byte of its node id is `id`.
    pub(crate) fn issued(name: &str, id: u8, serial: &str) -> IssuedRow {
        IssuedRow {
            serial: serial.to_owned(),
            node: NodeId::from_bytes([id; 16]),
            role: Role::Node,
            name: name.to_owned(),
            generation: 1,
            issued: 10,
            not_after: 1000,
            revoked: None,
        }
    }
}
