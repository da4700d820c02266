//! Handles operators' requests to a gateway: commands to members, and join tokens.
//!
//! A member accepts commands only from administrators and from itself. This gateway can therefore control its own
//! machine, and others only if it has the CA key, with which it issues an in-memory admin certificate for the one
//! command. Otherwise it rejects the request and names the gateway to use: a machine with a stolen certificate must not
//! be able to drain the whole cluster.

use std::net::SocketAddr;

use lineside_certs::{TOKEN_LIFETIME, Token, TokenOrder};
use lineside_client::{AskError, Client};
use lineside_gateway::{Invitation, Order};
use lineside_member_control::{
    authority::ca_worker::CaHandle, cluster::local_member::LocalMember, cordon::OperatorRpc,
};
use lineside_wire::{Empty, Fault, FaultCode, MemberRow, Role, time::unix_seconds};
use tokio::time::{Instant, timeout_at};

use crate::rpc::service::MemberService;

/// The handles with which a member executes operators' commands.
#[derive(Clone)]
pub(crate) struct Operators {
    own: OperatorRpc,
    ca: CaHandle,
}

impl Operators {
    pub(crate) fn of(service: &MemberService) -> Self {
        Self { own: service.operators.clone(), ca: service.ca.clone() }
    }

    /// Returns the CA, if its key is on this machine.
    pub(crate) fn open_ca(&self) -> Option<&CaHandle> {
        self.ca.is_open().then_some(&self.ca)
    }

    /// Has `member` execute a command from the operator `by`.
    pub(crate) async fn order(
        &self,
        order: Order,
        member: &MemberRow,
        by: String,
        local: &LocalMember,
        deadline: Instant,
    ) -> Result<(), Fault> {
        let here = local.state();
        if member.node == here.node {
            return self.own.order(order.method(), by, &here).await;
        }
        let name = &member.name;
        let Some(ca) = self.open_ca() else {
            let text = format!(
                "{} can only control itself: open the web UI of {name}, or that of the CA host",
                here.name
            );
            return Err(Fault::new(FaultCode::PermissionDenied, text));
        };
        tracing::info!(by, member = name, order = order.method(), "forwarding an operator command");
        let admin = ca.admin(here.name.clone()).await?;
        let timed_out = || Fault::new(FaultCode::Unreachable, format!("{name} did not respond in time"));
        let client = timeout_at(deadline, Client::connect(admin, [member.address.to_string()]));
        let client = client.await.map_err(|_| timed_out())?;
        let client = client.map_err(|error| {
            Fault::new(FaultCode::Unreachable, format!("{name} cannot be reached: {error}"))
        })?;
        let response = timeout_at(deadline, client.ask_member(member.node, order.method(), &Empty {})).await;
        client.close().await;
        match response {
            Ok(Ok(Empty {})) => Ok(()),
            Ok(Err(AskError::Refused { fault, .. })) => Err(fault),
            Ok(Err(error)) => Err(Fault::new(FaultCode::Unreachable, error.to_string())),
            Err(_) => Err(timed_out()),
        }
    }

    /// Creates a join token, and returns the command with which a machine joins through `address`.
    pub(crate) async fn invite(
        &self,
        role: Role,
        name: Option<String>,
        address: SocketAddr,
    ) -> Result<Invitation, Fault> {
        let Some(ca) = self.open_ca() else {
            let text = "the CA key is not on this machine: use the gateway of a CA host";
            return Err(Fault::new(FaultCode::MethodNotFound, text));
        };
        if role == Role::Admin {
            let text =
                "params: role: a token cannot grant the role admin; on the CA host: lineside certs admin";
            return Err(Fault::new(FaultCode::InvalidParams, text));
        }
        let (token, expires) =
            ca.invite(TokenOrder { role, name, lifetime: TOKEN_LIFETIME, policy: None }).await?;
        let expires = unix_seconds(expires);
        let id = token.id().to_string();
        let token = token.at(vec![address.to_string()]);
        Ok(Invitation { line: join_line(role, &token), id, expires })
    }
}

/// Returns the command line that redeems a token.
#[must_use]
pub fn join_line(role: Role, token: &Token) -> String {
    match role {
        Role::Node => format!("lineside up --join {token}"),
        Role::Gateway => format!("lineside gateway --join {token}"),
        Role::Client | Role::Admin => format!("lineside certs join {token} --out DIR"),
    }
}
