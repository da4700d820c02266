//! Reads a large JSON-RPC body in the worker pool, so that scanning it delays no other client.

use bytes::Bytes;
use lineside_gateway_core::worker_pool;
use lineside_wire::Fault;
use serde_json::value::RawValue;

use super::{Call, Document, Entry};

/// The storage that a [`Document`] borrows from.
pub(crate) struct Body(Content);

enum Content {
    /// Read in place, without a copy.
    Small(Bytes),
    One(OwnedEntry),
    Batch(Vec<OwnedEntry>),
    Rejected(Fault),
}

struct OwnedEntry {
    id: Option<Box<RawValue>>,
    call: Result<OwnedCall, Fault>,
}

struct OwnedCall {
    method: String,
    params: Option<Box<RawValue>>,
    is_local_only: bool,
}

impl Body {
    pub(crate) async fn read(bytes: Bytes) -> Self {
        if !worker_pool::is_large(bytes.len()) {
            return Self(Content::Small(bytes));
        }
        let content = worker_pool::run(bytes.len(), move || match Document::read(&bytes) {
            Document::One(entry) => Content::One(entry.into()),
            Document::Batch(entries) => Content::Batch(entries.into_iter().map(OwnedEntry::from).collect()),
            Document::Refused(fault) => Content::Rejected(fault),
        });
        Self(content.await)
    }

    pub(crate) fn document(&self) -> Document<'_> {
        match &self.0 {
            Content::Small(bytes) => Document::read(bytes),
            Content::One(entry) => Document::One(entry.borrowed()),
            Content::Batch(entries) => Document::Batch(entries.iter().map(OwnedEntry::borrowed).collect()),
            Content::Rejected(fault) => Document::Refused(fault.clone()),
        }
    }
}

impl From<Entry<'_>> for OwnedEntry {
    fn from(entry: Entry<'_>) -> Self {
        match entry {
            Ok(Call { method, params, id, is_local_only }) => {
                let call = OwnedCall {
                    method: method.into_owned(),
                    params: params.map(ToOwned::to_owned),
                    is_local_only,
                };
                Self { id: id.map(ToOwned::to_owned), call: Ok(call) }
            }
            Err((fault, id)) => Self { id: id.map(ToOwned::to_owned), call: Err(fault) },
        }
    }
}

impl OwnedEntry {
    fn borrowed(&self) -> Entry<'_> {
        let id = self.id.as_deref();
        let OwnedCall { method, params, is_local_only } =
            self.call.as_ref().map_err(|fault| (fault.clone(), id))?;
        Ok(Call { method: method.into(), params: params.as_deref(), id, is_local_only: *is_local_only })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_large_body_is_scanned_beforehand_and_gives_the_same_document() {
        let call = r#"{"jsonrpc":"2.0","method":"infer","params":{"local_only":true},"id":"a"}"#;
        for text in [call.to_owned(), format!(r#"[{call},{{"id":7}},1]"#), "{".to_owned()] {
            let body = Body::read(format!("{text}{}", " ".repeat(4 << 20)).into()).await;
            assert!(!matches!(body.0, Content::Small(_)));
            assert_eq!(format!("{:?}", body.document()), format!("{:?}", Document::read(text.as_bytes())));
        }
    }
}
