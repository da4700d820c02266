//! A client for programs without an async runtime. Needs the feature `blocking`.
//!
//! It has the requests of [`crate::Client`], and their `send` blocks. A background thread keeps the connections, the
//! member list and the certificate up to date between calls.
//!
//! # Panics
//! Calling or dropping this client inside an async runtime panics. Use [`crate::Client`] there.

use std::{path::PathBuf, sync::Arc, time::Duration};

use serde_json::Value;
use tokio::{net::ToSocketAddrs, runtime::Runtime};

use crate::{
    Answer, AskError, CallError, ChatMessage, Completion, ConnectError, Element, EmbedRequest, Embeddings,
    GeneratedItem, InferRequest, Input, Inspection, IntoIdentity, IntoToken, Join, JoinFailure,
    ParameterValue, PredictRequest, Prediction, Ranked, RerankRequest, Task, Tensor, Text, TextRequest,
    Tries, TriggerRequest,
};

/// A blocking connection to a cluster. Clones share it, also across threads.
#[derive(Clone, Debug)]
pub struct Client {
    inner: crate::Client,
    runtime: Arc<Runtime>,
}

/// The blocking form of the request builder `R`.
#[derive(Clone, Debug)]
#[must_use = "nothing is sent before `send`"]
pub struct Request<R> {
    inner: R,
    runtime: Arc<Runtime>,
}

/// Defines methods that start a request.
macro_rules! requests {
    ($($name:ident($($argument:ident: $type:ty),*) -> $request:ty;)*) => {$(
        #[doc = concat!("See [`crate::Client::", stringify!($name), "`].")]
        pub fn $name(&self, $($argument: $type),*) -> Request<$request> {
            Request { inner: self.inner.$name($($argument),*), runtime: Arc::clone(&self.runtime) }
        }
    )*};
}

/// Forwards builder methods to the async request.
macro_rules! options {
    ($request:ident: $($name:ident($($argument:ident: $type:ty),*)),* $(,)?) => {$(
        #[doc = concat!("See [`", stringify!($request), "::", stringify!($name), "`].")]
        pub fn $name(self, $($argument: $type),*) -> Self {
            Self { inner: self.inner.$name($($argument),*), runtime: self.runtime }
        }
    )*};
}

/// Defines the blocking form of a method that sends the request.
macro_rules! blocks {
    ($request:ident::$name:ident -> $result:ty) => {
        #[doc = concat!("Blocks on [`", stringify!($request), "::", stringify!($name), "`].")]
        pub fn $name(self) -> $result {
            self.runtime.block_on(self.inner.$name())
        }
    };
}

impl Client {
    /// See [`crate::Client::join`]. End the builder with `connect`.
    ///
    /// # Panics
    /// The process is out of threads or file descriptors.
    pub fn join(token: impl IntoToken) -> Request<Join> {
        Request { inner: crate::Client::join(token), runtime: runtime() }
    }

    /// Blocks on [`crate::Client::connect`].
    ///
    /// # Panics
    /// The process is out of threads or file descriptors.
    pub fn connect(
        identity: impl IntoIdentity,
        addresses: impl IntoIterator<Item = impl ToSocketAddrs>,
    ) -> Result<Self, ConnectError> {
        let runtime = runtime();
        Ok(Self { inner: runtime.block_on(crate::Client::connect(identity, addresses))?, runtime })
    }

    /// See [`crate::Client::with_tries`].
    #[must_use]
    pub fn with_tries(self, tries: Tries) -> Self {
        Self { inner: self.inner.with_tries(tries), ..self }
    }

    requests! {
        predict(model: &str, input: Input) -> PredictRequest;
        embed(model: &str, texts: impl IntoIterator<Item = impl AsRef<str>>) -> EmbedRequest;
        rerank(model: &str, query: &str, documents: impl IntoIterator<Item = impl AsRef<str>>) -> RerankRequest;
        infer(model: &str) -> InferRequest;
        generate(model: &str) -> TextRequest;
        trigger(station: &str) -> TriggerRequest;
    }

    /// Blocks on any other call of the async client, as in `client.block_on(async |client| client.models().await)`.
    pub fn block_on<T>(&self, call: impl AsyncFnOnce(&crate::Client) -> T) -> T {
        self.runtime.block_on(async { call(&self.inner).await })
    }

    /// Blocks on [`crate::Client::close`].
    pub fn close(self) {
        self.runtime.block_on(self.inner.close());
    }
}

impl Request<Join> {
    options! { Join: name(name: impl Into<String>), keep_in(directory: impl Into<PathBuf>) }

    /// Joins the cluster and connects to it.
    pub fn connect(self) -> Result<Client, JoinFailure> {
        Ok(Client { inner: self.runtime.block_on(self.inner.into_future())?, runtime: self.runtime })
    }
}

impl Request<PredictRequest> {
    options! { PredictRequest:
        version(version: u64), deadline(deadline: Duration), priority(priority: u8), traceparent(traceparent: &str),
        top_k(count: u32), threshold(score: f64), heatmap(), part(number: &str),
    }
    blocks!(PredictRequest::send -> Result<Prediction, CallError>);
}

impl Request<EmbedRequest> {
    options! { EmbedRequest:
        version(version: u64), deadline(deadline: Duration), priority(priority: u8), traceparent(traceparent: &str),
        dimensions(count: u32), prompt_name(name: &str), truncate(truncate: bool),
    }
    blocks!(EmbedRequest::send -> Result<Embeddings, CallError>);
}

impl Request<RerankRequest> {
    options! { RerankRequest:
        version(version: u64), deadline(deadline: Duration), priority(priority: u8), traceparent(traceparent: &str),
        top_n(count: usize), max_tokens_per_doc(count: usize), truncate(truncate: bool), raw_scores(),
    }
    blocks!(RerankRequest::send -> Result<Vec<Ranked>, CallError>);
}

impl Request<TriggerRequest> {
    options! { TriggerRequest: part(number: &str), recipe(number: u16), deadline(deadline: Duration) }
    blocks!(TriggerRequest::send -> Result<Inspection, AskError>);
}

impl Request<InferRequest> {
    options! { InferRequest:
        version(version: u64), deadline(deadline: Duration), priority(priority: u8), traceparent(traceparent: &str),
        input(name: &str, shape: &[u64], elements: &[impl Element]),
        input_strings(name: &str, shape: &[u64], elements: &[impl AsRef<[u8]>]),
        tensor(tensor: Tensor), output(name: &str), parameter(name: &str, value: impl Into<ParameterValue>),
        task(task: Task), session(session: &str), affinity(key: &str), idempotency_key(key: &str),
    }
    #[cfg(feature = "ndarray")]
    options! { InferRequest: input_array(name: &str, array: &ndarray::ArrayRef<impl Element, impl ndarray::Dimension>) }
    blocks!(InferRequest::send -> Result<Answer, CallError>);
}

impl Request<TextRequest> {
    options! { TextRequest:
        version(version: u64), patience(patience: Duration), priority(priority: u8), affinity(key: &str),
        prompt(prompt: &str), ask(question: &str), message(message: ChatMessage), message_json(message: Value),
        max_tokens(max_tokens: u32), stop(text: &str), temperature(temperature: f32), top_p(top_p: f32),
        top_k(top_k: u32), min_p(min_p: f32), repetition_penalty(penalty: f32), seed(seed: u64),
        json_schema(schema: &Value), option(name: &str, value: impl Into<Value>),
    }
    blocks!(TextRequest::send -> Result<Text, CallError>);
    blocks!(TextRequest::complete -> Result<Completion, CallError>);

    /// Blocks on [`TextRequest::stream`], and then on each token. Dropping the iterator cancels the generation.
    pub fn stream(self) -> Result<impl Iterator<Item = Result<GeneratedItem, CallError>>, CallError> {
        let Self { inner, runtime } = self;
        let mut tokens = runtime.block_on(inner.stream())?;
        Ok(std::iter::from_fn(move || runtime.block_on(tokens.next()).transpose()).fuse())
    }
}

fn runtime() -> Arc<Runtime> {
    // A current-thread runtime would not be polled between calls, and its connections would time out.
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(1).thread_name("lineside-client").enable_all().build();
    Arc::new(runtime.expect("the process has a thread and file descriptors to spare"))
}
