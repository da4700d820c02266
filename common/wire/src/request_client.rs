//! The client of a request, as records and logs name it.

use std::{fmt, net::IpAddr};

use serde::{Deserialize, Serialize};

/// The client that sent a request. Contains no secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RequestClient {
    /// The name of the client's API key or certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The id of the API key, or of the certificate's holder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The client's IP address. Behind a trusted proxy, the address that the proxy forwards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<String>"))]
    pub address: Option<IpAddr>,
}

/// Formats the client as `NAME at ADDRESS`, with the id in place of a missing name.
impl fmt::Display for RequestClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.name.as_ref().or(self.id.as_ref()), self.address) {
            (Some(name), Some(address)) => write!(f, "{name} at {address}"),
            (Some(name), None) => f.write_str(name),
            (None, Some(address)) => address.fmt(f),
            (None, None) => Ok(()),
        }
    }
}
