//! Request and response heads, which the stores save separately from the bodies.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Answer, Request};

/// A request without its body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RequestHead {
    method: String,
    target: String,
    headers: Vec<(String, String)>,
}

impl RequestHead {
    pub(crate) fn of(request: &Request) -> Self {
        let Request { method, target, headers, body: _ } = request.clone();
        Self { method, target, headers }
    }

    pub(crate) fn with(self, body: Bytes) -> Request {
        Request { method: self.method, target: self.target, headers: self.headers, body }
    }
}

/// A response without its body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AnswerHead {
    status: u16,
    headers: Vec<(String, String)>,
}

impl AnswerHead {
    pub(crate) fn of(answer: &Answer) -> Self {
        Self { status: answer.status, headers: answer.headers.clone() }
    }

    pub(crate) fn with(self, body: Bytes) -> Answer {
        Answer { status: self.status, headers: self.headers, body }
    }
}
