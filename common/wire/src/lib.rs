//! The wire protocol between members.
//!
//! A stream carries frames in both directions. A response is sent on the stream of its request, and matched by id.
//!
//! ```text
//! | head | MessagePack document | tensor bytes |    both lengths checked against limits before reading on
//! ```
//!
//! The documents are JSON-RPC 2.0's objects in MessagePack; tensors follow them as raw little-endian bytes,
//! each 64-byte aligned, so that neither end copies or re-encodes them. `docs/PROTOCOL.md` specifies all of it.
//!
//! This crate depends on no socket, runtime or model.
//!
//! # Files
//!
//! - A prediction, and the doubts that stop a pass: `prediction.rs`, `doubt.rs`.

mod activity;
mod address;
mod aliases;
pub mod backoff;
mod call_context;
mod calls;
pub mod chunks;
mod copies;
mod decoders;
mod desired;
pub mod display;
pub mod doubt;
pub mod duration;
mod execution;
mod fault;
mod fault_cause;
mod frame;
mod from_text;
pub mod gateway_method;
mod hash;
mod ids;
pub mod image_check;
mod image_format;
mod jobs;
mod key_limit;
mod keys;
mod lists;
pub mod logs;
mod membership;
mod message;
pub mod method;
mod notice;
mod part;
mod payload;
mod policy;
pub mod prediction;
mod priority;
pub mod problem;
mod quota;
mod readiness;
mod request_client;
mod rollout;
mod sampling;
#[cfg(feature = "schema")]
mod schema;
pub mod score_report;
mod service;
mod settings;
pub mod spelling;
mod split;
mod standing;
mod strict;
pub mod summary;
mod task;
mod task_output;
mod task_spec;
pub mod teaching;
mod tensor;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod text;
pub mod time;
pub mod timing;
mod trigger_kind;
mod trust;
mod usage;
pub mod varint;
mod verdict;
pub mod versions;
mod withheld;

pub use activity::*;
pub use call_context::{CallContext, CallMark};
pub use calls::{
    CancelParams, Empty, Health, InferParams, InferResult, LoadReport, ModelInfo, ModelParams, ModelState,
    ModelsResult, Parameter, Parameters, RunReport, TensorHeader, TensorSpec,
};
pub use copies::*;
#[doc(hidden)]
pub use decoders::instantiate_decoders;
pub use desired::*;
pub use execution::ExecutionInfo;
pub use fault::{Executed, FAULT_MESSAGE_BYTES_MAX, Fault, FaultCode};
pub use fault_cause::FaultCause;
pub use frame::{FRAME_HEAD_BYTES, FrameHead, FrameKind, InvalidFrame, Limits};
pub use hash::fnv1a;
pub use ids::{ClusterId, InvalidId, InvalidModelName, ModelName, ModelVersion, NodeId, RequestId, Role};
pub use image_format::ImageFormat;
pub use jobs::{JobsAnswer, JobsRequest, ReplicationConnectParams, ReplicationPort};
pub use key_limit::{InvalidRate, KeyLimit, KeyRevision, Rate};
pub use keys::{
    API_KEY_PATTERN_BYTES_MAX, API_KEY_PATTERNS_MAX, API_KEY_PUSH, API_KEYS_BYTES_MAX, API_KEYS_MAX,
    API_KEYS_REVOKED_MAX, ApiKey, KeyMethods, NAMED_METHODS, RevokedApiKey, allows_method, matches_pattern,
};
pub use lists::{ANSWER_LIST_BYTES_MAX, REQUEST_LIST_BYTES_MAX, shorten_members, shorten_models};
pub use membership::{
    ClusterStatus, Greeting, LoadCounts, MEMBER_ADDRESSES_MAX, MemberRow, MemberState, MembersResult,
    PROTOCOL_VERSION,
};
pub use message::{
    BATCH_ENTRIES_MAX, EncodedFrame, InvalidMessage, Message, check_document, decode_part, shared_part,
};
pub use part::{PART_BYTES_MAX, PART_HEADER, PART_PARAMETER};
pub use payload::{AlignedBuffer, PayloadBuilder, TENSOR_ALIGN, aligned_len};
pub use policy::{ClientPolicy, PolicyChange, PolicyRevision, SecretRevision};
pub use priority::{CallPriority, Priority};
pub use problem::{Diagnostic, Severity};
pub use quota::{InvalidQuota, Period, Quota, QuotaUnit};
pub use readiness::NotReady;
pub use request_client::RequestClient;
pub use rollout::*;
pub use sampling::{Sampling, whole};
pub use service::{
    BatchStatistics, BatchingInfo, ChangeParams, ChangeResult, DeclaredInfo, EngineInfo, Isolation,
    ModelStatistics, NodeChange, Spent, StatisticsParams, StatisticsResult, VersionPolicy,
};
pub use settings::*;
pub use split::{TENSORS_MAX, Tensor, into_payload, join_tensors, split_pieces, split_tensors};
pub use standing::{InvalidStanding, Standing};
pub use strict::{DEPTH_MAX, InvalidDocument, MAP_ENTRIES_MAX};
pub use task::{EffectiveSetting, Task, TaskInfo};
pub use task_output::{TaskOutput, fingerprint, task_kind};
pub use task_spec::{InputMedia, TaskSpec};
pub use tensor::{Datatype, InvalidTensor, RANK_MAX, Shape, bytes_elements, bytes_tensor};
pub use text::{
    BEGUN_TOKENS_MAX, Dropped, FinishReason, GenerateParams, GeneratedEnd, GeneratedItem, TEXT_REVISION,
    TextBegun, TextModel, TokenLogprob, ToolCall,
};
pub use time::wall_clock;
pub use trigger_kind::TriggerKind;
pub use trust::{
    AUTHORITIES_MAX, CSR_BYTES_MAX, Enrolled, JoinParams, REVOKED_MAX, RenewExpiredParams, RenewParams,
    SignedTrust, TrustList, TrustSignature, TrustStamp, TrustedAuthority, WEB_NAMES_MAX, WebParams,
};
pub use usage::*;
pub use verdict::{InvalidVerdict, UNSURE_PARAMETER, Verdict};
pub use withheld::Withheld;
