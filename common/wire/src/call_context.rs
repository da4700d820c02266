//! The context of a call: what a request carries beside its params.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{CallPriority, Priority};

/// Metadata that accompanies every request: timeout, attempt number, trace context and routing hints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct CallContext {
    /// The time remaining when the frame was sent, in microseconds. It is relative, so clocks need not agree. With
    /// `None`, the receiver's own timeout applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_us: Option<u64>,
    /// The attempt number, starting at 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub attempt: u8,
    /// W3C Trace Context, as in the HTTP header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traceparent: Option<String>,
    /// The priority, where 1 is the highest. The default, 0, selects the model's default priority.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub priority: u8,
    /// The priority of a gateway's client, which comes before `priority`. A node accepts it only from a member.
    #[serde(default, skip_serializing_if = "Priority::is_normal")]
    pub client_priority: Priority,
    /// Calls with the same idempotency key may be deduplicated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    /// The session id. All calls of a session go to the same node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    /// The client whose session this is, so that two clients can use the same id. A node accepts it only from a member.
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "serde_bytes")]
    pub session_owner: Vec<u8>,
    /// Calls with the same affinity key go to the same node while it has capacity, to reuse its caches. Unlike a
    /// session, this is only a hint: nothing is lost if another node responds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affinity: Option<String>,
    /// Special treatment that the call asks for. A marked call has no affinity.
    #[serde(skip)]
    pub mark: Option<CallMark>,
    /// Whether another node has the model loaded. A node then evicts no model in use for this call, and rejects it
    /// instead.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_load_optional: bool,
}

fn is_zero(number: &u8) -> bool {
    *number == 0
}

impl CallContext {
    /// Whether the call has line priority.
    #[inline]
    #[must_use]
    pub fn is_line(&self) -> bool {
        self.mark == Some(CallMark::Line)
    }

    /// Returns both priorities of the call.
    #[inline]
    #[must_use]
    pub const fn priorities(&self) -> CallPriority {
        CallPriority { client: self.client_priority, requested: self.priority }
    }

    /// Whether no field is set, so that the context can be omitted from the request.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Special treatment that a call asks for. On the wire it is a reserved value of `affinity`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallMark {
    /// A part waits for the result, so the call comes before all other work. A node grants that only to a member.
    Line,
    /// A member passes the call to its gateway, although the caller has a member's identity.
    ViaGateway,
}

impl CallMark {
    const fn key(self) -> &'static str {
        match self {
            Self::Line => "\0line",
            Self::ViaGateway => "\0gateway",
        }
    }

    fn of_key(key: &str) -> Option<Self> {
        [Self::Line, Self::ViaGateway].into_iter().find(|mark| mark.key() == key)
    }
}

impl Serialize for CallContext {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // A key that reads like a mark is dropped, so that a client cannot mark the call that a gateway makes for it.
        if self.mark.is_none() && self.affinity.as_deref().and_then(CallMark::of_key).is_none() {
            return Self::serialize(self, serializer);
        }
        let affinity = self.mark.map(|mark| mark.key().to_owned());
        Self::serialize(&Self { affinity, ..self.clone() }, serializer)
    }
}

impl<'de> Deserialize<'de> for CallContext {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut context = Self::deserialize(deserializer)?;
        context.mark = context.affinity.as_deref().and_then(CallMark::of_key);
        context.affinity.take_if(|_| context.mark.is_some());
        Ok(context)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json, to_value};

    use super::*;

    #[test]
    fn a_mark_travels_as_a_reserved_affinity_key_which_no_key_can_imitate() {
        for (mark, key) in [(CallMark::Line, "\0line"), (CallMark::ViaGateway, "\0gateway")] {
            let marked = CallContext { mark: Some(mark), ..CallContext::default() };
            assert_eq!(to_value(&marked).unwrap(), json!({"affinity": key}));
            assert_eq!(from_value::<CallContext>(json!({"affinity": key})).unwrap(), marked);

            let imitation = CallContext { affinity: Some(key.to_owned()), ..CallContext::default() };
            assert_eq!(to_value(&imitation).unwrap(), json!({}));
        }
    }
}
