//! The ids that a client gave its request, besides the one that names the record.

use crate::transport::headers::shown_id;

/// The ids of a request in progress. It takes them as they were parsed, and copies them only for a record.
#[derive(Clone, Debug, Default)]
pub struct ClientIds {
    /// An `X-Request-Id` that the gateway has replaced.
    pub replaced: Option<String>,
    /// The id of a JSON-RPC call.
    pub call: Option<String>,
    /// The `id` of an inference's body.
    pub body: Option<String>,
    /// The trace id, in hexadecimal digits.
    trace: Option<[u8; 32]>,
}

impl ClientIds {
    /// Begins with the `X-Request-Id` that the gateway has replaced, if any.
    pub const fn new(replaced: Option<String>) -> Self {
        Self { replaced, call: None, body: None, trace: None }
    }

    /// Notes the trace id of a `traceparent`, if there is one.
    #[inline]
    pub fn set_trace(&mut self, traceparent: Option<&str>) {
        if let Some(id) = traceparent.and_then(|text| text.split('-').nth(1)) {
            self.trace = id.as_bytes().try_into().ok();
        }
    }

    /// Returns the distinct ids other than `own`, each of a bounded length.
    pub fn besides(&self, own: &str) -> Vec<String> {
        let trace = self.trace.as_ref().and_then(|digits| str::from_utf8(digits).ok());
        let all = [self.replaced.as_deref(), self.call.as_deref(), self.body.as_deref(), trace];
        let mut ids = Vec::new();
        for id in all.into_iter().flatten().filter(|id| !id.is_empty() && *id != own).map(shown_id) {
            if !ids.contains(&id) {
                ids.push(id);
            }
        }
        ids
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_distinct_and_bounded() {
        let mut ids = ClientIds::new(Some("order 7".to_owned()));
        (ids.call, ids.body) = (Some("order 7".to_owned()), Some("€".repeat(999)));
        let trace = "ab".repeat(16);
        ids.set_trace(Some(&format!("00-{trace}-00f067aa0ba902b7-01")));
        assert_eq!(ids.besides("other"), ["order 7".to_owned(), "€".repeat(85) + "…", trace.clone()]);
        assert_eq!(ids.besides(&trace).len(), 2);
    }
}
