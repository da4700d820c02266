//! The protocol between a node and an isolated process: the frames that members use, over a Unix socket.
//!
//! ```text
//!   node ── open(OpenRequest) ────────> loads the model ──> OpenedModel, or an error
//!        ── run(Inputs) ── tensors ───> runs it ──────────> Outcome ── tensors
//!        ── stop, reset ──────────────> at any time; no response
//! ```

use std::{
    error::Error,
    io::{self, BufRead, BufReader, ErrorKind, Read, Write},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use lineside_node_repository::{
    Signature,
    settings::{Execution, Precision},
};
use lineside_node_runtime::{
    backend::{Options, RunError},
    run_budget::RunBudget,
};
use lineside_wire::{
    AlignedBuffer, CallContext, EncodedFrame, FRAME_HEAD_BYTES, FrameHead, FrameKind, Limits, Message,
    PayloadBuilder, RequestId, Tensor, TensorHeader, TensorSpec, decode_part, join_tensors, split_tensors,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub(super) const OPEN: &str = "open";
pub(super) const RUN: &str = "run";
pub(super) const STOP: &str = "stop";
pub(super) const RESET: &str = "reset";

/// The size of the read buffer.
const READ_BYTES: usize = 256 << 10;

/// A frame up to this length is copied into one buffer: that costs less than a system call for each tensor.
const GATHER_BYTES_MAX: usize = 64 << 10;

/// Both ends are trusted and already hold what they send in memory, so only the frame format limits the payload.
const LIMITS: Limits =
    Limits { document_bytes_max: 4 << 20, answer_bytes_max: 4 << 20, payload_bytes_max: u32::MAX };

/// The parameters of `open`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct OpenRequest {
    pub(super) library: PathBuf,
    pub(super) model: PathBuf,
    pub(super) threads: u32,
    pub(super) spinning: bool,
    pub(super) execution: Execution,
    /// The field of `execution` that is not serialised with it.
    pub(super) automatic: bool,
    pub(super) cache: Option<PathBuf>,
    pub(super) sha256: String,
}

impl OpenRequest {
    /// Creates the request for one of the sessions that `options` would open in a single process.
    ///
    /// Several sessions share an optimised model there, so they must here too: a differently optimised model may not
    /// give bit-identical outputs.
    pub(super) fn new(library: &Path, model: &Path, options: &Options, home: Option<&Path>) -> Self {
        let Options {
            sessions,
            threads,
            spinning,
            execution,
            cache,
            sha256,
            one_on_device: _,
            wide_threads: _,
            name: _,
            checked: _,
            handover: _,
        } = options.clone();
        let cache = cache.or_else(|| home.filter(|_| sessions > 1).map(Path::to_owned));
        let library = library.to_owned();
        let model = model.to_owned();
        let automatic = execution.automatic;
        Self { library, model, threads, spinning, execution, automatic, cache, sha256 }
    }

    pub(super) fn options(&self) -> Options {
        let Self { threads, spinning, execution, automatic, cache, sha256, .. } = self.clone();
        let execution = Execution { automatic, ..execution };
        Options { threads, spinning, execution, cache, sha256, ..Options::default() }
    }
}

/// The result of `open`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OpenedModel {
    pub(super) inputs: Vec<TensorSpec>,
    pub(super) outputs: Vec<TensorSpec>,
    pub(super) provider: String,
    pub(super) precision: Option<Precision>,
    pub(super) warnings: Vec<String>,
}

/// The parameters of `run`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Inputs {
    inputs: Vec<TensorHeader>,
    wanted: Vec<usize>,
    memory_max: Option<u64>,
}

/// A decoded `run`.
pub(super) struct Run {
    pub(super) inputs: Vec<Tensor>,
    pub(super) wanted: Vec<usize>,
    /// The node's budget for runs, which each isolated process has to itself.
    pub(super) memory_max: Option<u64>,
}

/// The result of `run`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Outcome {
    /// The outputs, in the requested order.
    Ran(Vec<TensorHeader>),
    Failed(String),
    Stopped,
    OverBudget {
        needed: u64,
        limit: u64,
    },
    Contended,
    TooLarge {
        bytes: u64,
        max: u32,
    },
}

pub(super) struct Received {
    kind: FrameKind,
    document: Bytes,
    payload: Bytes,
}

/// The buffered read half of the socket.
pub(super) type Incoming = BufReader<UnixStream>;

pub(super) fn incoming(stream: UnixStream) -> Incoming {
    BufReader::with_capacity(READ_BYTES, stream)
}

pub(super) fn send_request<P: Serialize>(
    mut to: impl Write,
    method: &str,
    params: &P,
    payload: PayloadBuilder,
) -> io::Result<()> {
    send(&mut to, EncodedFrame::request(RequestId(0), method, &CallContext::default(), params, payload))
}

pub(super) fn send_run_request(to: impl Write, inputs: &[Tensor], wanted: &[usize]) -> io::Result<()> {
    let (headers, payload) = join_tensors(inputs);
    let params = Inputs { inputs: headers, wanted: wanted.to_vec(), memory_max: RunBudget::current_limit() };
    send_request(to, RUN, &params, payload)
}

pub(super) fn send_response<R: Serialize>(
    mut to: impl Write,
    result: &R,
    payload: PayloadBuilder,
) -> io::Result<()> {
    send(&mut to, EncodedFrame::response(RequestId(0), result, None, payload))
}

pub(super) fn send_run_response(to: impl Write, ran: Result<Vec<Tensor>, RunError>) -> io::Result<()> {
    let outcome = match ran {
        Ok(outputs) => {
            // Outputs are named by position on the wire, because one may be requested twice.
            let numbered = |(at, output): (usize, Tensor)| Tensor { name: at.to_string(), ..output };
            let outputs: Vec<_> = outputs.into_iter().enumerate().map(numbered).collect();
            let (headers, payload) = join_tensors(&outputs);
            return send_response(to, &Outcome::Ran(headers), payload);
        }
        Err(RunError::Stopped) => Outcome::Stopped,
        Err(RunError::OverBudget { needed, limit }) => Outcome::OverBudget { needed, limit },
        Err(RunError::Contended) => Outcome::Contended,
        Err(RunError::TooLarge { bytes, max }) => Outcome::TooLarge { bytes, max },
        Err(RunError::Failed(reason) | RunError::Killed(reason)) => Outcome::Failed(reason),
    };
    send_response(to, &outcome, PayloadBuilder::new())
}

fn send(to: &mut impl Write, frame: EncodedFrame) -> io::Result<()> {
    if frame.len() <= GATHER_BYTES_MAX {
        return to.write_all(&[vec![frame.start], frame.payload].concat().concat());
    }
    to.write_all(&frame.start)?;
    frame.payload.iter().try_for_each(|piece| to.write_all(piece))
}

impl Received {
    pub(super) fn read(from: &mut Incoming) -> io::Result<Self> {
        let mut head = [0; FRAME_HEAD_BYTES];
        from.read_exact(&mut head)?;
        let FrameHead { kind, document_length, payload_length } =
            FrameHead::decode(&head, &LIMITS).map_err(broken)?;
        let mut document = vec![0; document_length as usize];
        from.read_exact(&mut document)?;
        let mut payload = AlignedBuffer::with_length(payload_length as usize);
        while payload.missing() > 0 {
            let taken = payload.fill(from.fill_buf()?);
            if taken == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            from.consume(taken);
        }
        Ok(Self { kind, document: document.into(), payload: payload.freeze() })
    }

    /// Decodes the frame as a request, and returns its method and parameters.
    pub(super) fn request(&self) -> io::Result<(&str, &[u8])> {
        match Message::decode(self.kind, &self.document).map_err(broken)? {
            Message::Request { method, params, .. } => Ok((method, params)),
            other => Err(broken(format!("{other:?} is not a request"))),
        }
    }

    /// Decodes the frame as a response.
    pub(super) fn result<R: DeserializeOwned>(&self) -> io::Result<R> {
        match Message::decode(self.kind, &self.document).map_err(broken)? {
            Message::Response { result, .. } => decode_part(result).map_err(broken),
            other => Err(broken(format!("{other:?} is not a response"))),
        }
    }

    /// Decodes a `run` request.
    pub(super) fn run(&self, params: &[u8]) -> io::Result<Run> {
        let Inputs { inputs, wanted, memory_max } = decode_part(params).map_err(broken)?;
        Ok(Run { inputs: split_tensors(inputs, &self.payload).map_err(broken)?, wanted, memory_max })
    }

    /// Decodes the response to a `run` request for the outputs `wanted`.
    pub(super) fn ran(
        &self,
        signature: &Signature,
        wanted: &[usize],
    ) -> io::Result<Result<Vec<Tensor>, RunError>> {
        Ok(match self.result()? {
            Outcome::Ran(headers) => {
                let outputs = split_tensors(headers, &self.payload).map_err(broken)?;
                let name = |index: &usize| signature.outputs.get(*index).map(|spec| spec.name.clone());
                let named = wanted.iter().filter_map(name).zip(outputs);
                Ok(named.map(|(name, output)| Tensor { name, ..output }).collect())
            }
            Outcome::Failed(reason) => Err(RunError::Failed(reason)),
            Outcome::OverBudget { needed, limit } => Err(RunError::OverBudget { needed, limit }),
            Outcome::Contended => Err(RunError::Contended),
            Outcome::Stopped => Err(RunError::Stopped),
            Outcome::TooLarge { bytes, max } => Err(RunError::TooLarge { bytes, max }),
        })
    }
}

fn broken(error: impl Into<Box<dyn Error + Send + Sync>>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error)
}
