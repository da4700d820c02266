//! The QUIC client of Lineside: calls the ONNX models of a cluster, and fails over when a machine dies.
//!
//! ```no_run
//! use lineside_client::{Client, Input};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     // The token is from `lineside token create --role client`.
//!     let client = Client::join(std::env::var("LINESIDE_TOKEN")?).keep_in("identity").await?;
//!     let prediction = client.predict("surface-defects", Input::image_file("part.png")?).send().await?;
//!     println!("{}", if prediction.is_ok() { "pass" } else { "reject" });
//!     Ok(())
//! }
//! ```
//!
//! | To | Use |
//! |---|---|
//! | Get a verdict, labels or boxes for an image, a text or a table | [`Client::predict`] |
//! | Make a station inspect a part | [`Client::trigger`] |
//! | Embed or rerank texts | [`Client::embed`], [`Client::rerank`] |
//! | Generate text | [`Client::generate`] |
//! | Run a model on tensors | [`Client::infer`] |
//! | Store a request, and fetch its result later | [`Client::jobs`] |
//! | Follow the cluster's members | [`Client::watch_members`] |
//!
//! A cluster's *members* are *nodes*, which run models, and *gateways*, which route calls to them. A *station* takes an
//! image of a manufactured *part* and inspects it with a model. The *verdict* is whether the part is OK.
//!
//! # Features
//!
//! All are off by default.
//!
//! - `blocking`: `blocking::Client`, for programs without an async runtime.
//! - `image`: `Input::pixels`, from the `image` crate.
//! - `ndarray`: `InferRequest::input_array` and `Output::to_array`.
//!
//! # Stability
//!
//! Later releases keep what this page, README, the Rust guide and the examples show, with the types in those
//! signatures. Other items may change, and the other `lineside-*` crates are internal.
//!
//! # Failover
//!
//! The client balances its calls over all gateways by least connections, and ejects outliers. Without a gateway it
//! calls the nodes directly. It polls the member list, and takes no part in gossip.
//!
//! - A call that was not run is rerouted to another peer at once. One that may have run is retried once, if that is
//!   safe.
//! - The attempts, three by default, share the call's deadline and a retry budget: a tenth of recent calls, plus two a
//!   second.
//! - A peer that acknowledges nothing for a quarter of a second has stalled. The call is then also sent to another one,
//!   and the first response wins. A slow model is not a stall, because its peer still acknowledges packets.
//! - [`Client::with_tries`] changes these limits, and hedges the slowest calls of chosen models.
//!
//! Dropping a call's future or stream cancels the call.
//!
//! # Certificates
//!
//! The client renews its certificate at any *CA host* (a member with the CA's key) before half of its lifetime has
//! passed, and writes it back to its files. With the default of 30 days, the CA can be unreachable for two weeks.
//! Programs can share an identity directory. The client also follows the cluster's *trust list* of CAs and revocations,
//! and disconnects from revoked members.

mod answer;
#[cfg(feature = "ndarray")]
mod arrays;
#[cfg(feature = "blocking")]
pub mod blocking;
mod client;
mod element;
mod enrol;
mod identity;
mod input;
mod jobs;
#[cfg(feature = "image")]
mod pixels;
mod prediction;
mod request;
mod station;
mod tasks;
mod text_request;

pub use answer::{Answer, AnswerError, Output};
pub use client::{Client, ConnectError, IntoToken, Join, JoinFailure};
pub use element::Element;
pub use enrol::{EnrolFailure, TokenFate, Tried, TryError, enrol};
pub use identity::{ClientIdentity, IntoIdentity};
pub use input::Input;
pub use jobs::{Job, JobError, JobList, JobStatus, Jobs, NewJob};
pub use prediction::{Anomaly, Detection, Label, Prediction, Row};
pub use request::{InferRequest, ParameterValue};
pub use station::{Inspection, InspectionFailure, TriggerRequest};
pub use tasks::{EmbedRequest, Embeddings, PredictRequest, Ranked, RerankRequest};
pub use text_request::{ChatMessage, Completion, Text, TextRequest};

// The types in this crate's signatures.
pub use bytes::Bytes;
pub use futures_util::{Stream, StreamExt};
pub use half::{bf16, f16};
pub use lineside_balancer::{
    AskError, CallError, EjectionReason, InferCall, InferReply, PeerStatistics, Roster, TextStream, Tries,
};
pub use lineside_certs::{Credentials, EnrolError, Identity, IdentityError, InvalidToken, Issued, Token};
pub use lineside_mesh::{BindError, DialError, JoinError};
pub use lineside_wire::{
    CallContext, ClusterId, ClusterStatus, Datatype, Executed, Fault, FaultCode, FinishReason, GeneratedEnd,
    GeneratedItem, Health, InferParams, InferResult, MemberRow, MemberState, MembersResult, ModelInfo,
    ModelName, ModelState, ModelVersion, NodeId, Parameter, Parameters, PayloadBuilder, Role, RunReport,
    Standing, Task, Tensor, ToolCall, Verdict,
};

// The crates whose types are in those signatures.
#[cfg(feature = "image")]
pub use image;
#[cfg(feature = "ndarray")]
pub use ndarray;
pub use serde_json;
