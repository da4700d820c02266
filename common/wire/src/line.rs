//! Line priority on the wire: the call of a station's inspection, which comes before all other work.
//!
//! A node grants it only to a member's call that has [`CallContext::LINE`].

use crate::CallContext;

/// Response parameter: a part was inspected while the node had this call, so its latency is not representative.
pub const YIELDED_PARAMETER: &str = "yielded_to_line";

impl CallContext {
    /// The `affinity` value that gives a call line priority. Only a gateway sets it, and strips it from client calls.
    pub const LINE: &str = "\0line";

    /// Whether the call is marked with [`Self::LINE`].
    #[inline]
    #[must_use]
    pub fn is_line(&self) -> bool {
        self.affinity.as_deref() == Some(Self::LINE)
    }
}
