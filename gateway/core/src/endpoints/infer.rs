//! Inference operations.

use super::{BINARY, EVENTS, Endpoint, FORM, JSON, Operation, RPC, RPC_SOCKET, RerankApi, TEXT};
use crate::admission::auth::Permission;

pub(super) const OPERATIONS: &[Operation] = &[
    Operation::post(
        Endpoint::Infer,
        "infer",
        "Inference",
        "infer",
        &["/v2/models/{model}/infer", "/v2/models/{model}/versions/{version}/infer"],
    )
    .describe(
        "Run a model on tensors",
        "Tensors are JSON, or raw little-endian bytes after the JSON (the binary tensor data extension; \
         Inference-Header-Content-Length gives the length of the JSON). If that header is 0, the whole body \
         is the data of the only input. FP16 and BF16 are sent as bytes only. Without `outputs`, all outputs \
         are returned.",
    )
    .needs(Permission::Infer)
    .works()
    .with(&["InferenceHeaderContentLength"])
    .takes(&[(JSON, "InferRequest"), (BINARY, "Binary")])
    .gives(&[(JSON, "InferResponse"), (BINARY, "Binary")])
    .errors(&[404]),
    Operation::post(
        Endpoint::Predict,
        "predict",
        "Inference",
        "predict",
        &["/v2/models/{model}/predict", "/v2/models/{model}/versions/{version}/predict"],
    )
    .describe(
        "Run a model on an image, a text or a table",
        "The body is what the model takes, or a form that contains it: a JPEG, PNG, BMP or TIFF file; plain \
         text or JSON for a text classifier; CSV or JSON records for a tabular model. The files beside the \
         model define preprocessing and postprocessing. With `?verdict` or `Accept: text/plain` the response is \
         only the verdict, one word such as OK or NOK and a newline: `curl --data-binary @part.jpg \
         'http://HOST:8080/v2/models/MODEL/predict?verdict'`.",
    )
    .needs(Permission::Infer)
    .works()
    .with(&["TopK", "Threshold", "Heatmap", "Verdict", "Part", "PartHeader"])
    .takes(&[("image/jpeg", "Binary"), ("image/png", "Binary"), (BINARY, "Binary"), (JSON, "PredictDocument"), (TEXT, "PredictText"), ("text/csv", "PredictCsv"), (FORM, "PredictForm")])
    .gives(&[(JSON, "Prediction"), (TEXT, "VerdictWord")])
    .errors(&[404]),
    Operation::post(
        Endpoint::Generate,
        "generate",
        "Inference",
        "generate",
        &["/v2/models/{model}/generate", "/v2/models/{model}/versions/{version}/generate"],
    )
    .describe(
        "Run a model on JSON fields",
        "Inputs and outputs are named fields of one object: the shortest format for a model that takes \
         strings or a few numbers. Use infer for tensors that JSON cannot represent.",
    )
    .needs(Permission::Infer)
    .works()
    .takes(&[(JSON, "GenerateRequest")])
    .gives(&[(JSON, "GenerateResponse")])
    .errors(&[404]),
    Operation::post(
        Endpoint::GenerateStream,
        "generate_stream",
        "Inference",
        "generateStream",
        &["/v2/models/{model}/generate_stream", "/v2/models/{model}/versions/{version}/generate_stream"],
    )
    .describe(
        "Run a model on JSON fields, streaming",
        "One event `data: {...}` per response, in the format of generate. An error after the first event is \
         sent as `data: {\"error\": ...}`.",
    )
    .needs(Permission::Infer)
    .works()
    .takes(&[(JSON, "GenerateRequest")])
    .gives(&[(EVENTS, "GenerateEvents")])
    .errors(&[404]),
    Operation::post(Endpoint::Embeddings, "embeddings", "OpenAI", "createEmbedding", &["/v1/embeddings"])
        .describe(
            "Create embeddings",
            "For text embedding models. Unknown fields are ignored. Each item of `input` \
             counts as one request for rate limits.",
        )
        .needs(Permission::Infer)
        .checks_itself()
        .works()
        .takes(&[(JSON, "EmbeddingsRequest")])
        .gives(&[(JSON, "EmbeddingsResponse")])
        .errors(&[404]),
    rerank(RerankApi::CohereV1, "rerank", "rerank", &["/v1/rerank"])
        .describe("Rerank documents", "In the format of Cohere's v1 API and of Jina's. Each document counts as one request for rate limits.")
        .takes(&[(JSON, "RerankRequest")])
        .gives(&[(JSON, "RerankResponse")]),
    rerank(RerankApi::CohereV2, "rerank_v2", "rerankV2", &["/v2/rerank"])
        .describe("Rerank documents (Cohere v2)", "The same as /v1/rerank, at the path of Cohere's v2 API.")
        .takes(&[(JSON, "RerankRequest")])
        .gives(&[(JSON, "RerankResponse")]),
    rerank(RerankApi::Tei, "rerank_tei", "rerankTei", &["/rerank"])
        .describe(
            "Rerank texts (TEI)",
            "In the format of Hugging Face's Text Embeddings Inference. Errors also have its `error_type`. Each \
             text counts as one request for rate limits.",
        )
        .takes(&[(JSON, "TeiRerankRequest")])
        .gives(&[(JSON, "TeiRerankResponse")]),
    Operation::post(
        Endpoint::ChatCompletions,
        "chat_completions",
        "OpenAI",
        "createChatCompletion",
        &["/v1/chat/completions"],
    )
    .describe(
        "Create a chat completion",
        "For language models. With `stream` the response is sent token by token, as events `data: {...}`, \
         and ends with `data: [DONE]`. The timeout applies to the first token, then between tokens. Each of \
         the `n` choices counts as one request for rate limits.",
    )
    .needs(Permission::Infer)
    .checks_itself()
    .works()
    .takes(&[(JSON, "ChatRequest")])
    .gives(&[(JSON, "ChatCompletion"), (EVENTS, "ChatEvents")])
    .errors(&[404]),
    Operation::post(Endpoint::Completions, "completions", "OpenAI", "createCompletion", &["/v1/completions"])
        .describe(
            "Create a completion",
            "Like chat completions, but for a raw prompt: no chat template is applied.",
        )
        .needs(Permission::Infer)
        .checks_itself()
        .works()
        .takes(&[(JSON, "CompletionRequest")])
        .gives(&[(JSON, "Completion"), (EVENTS, "ChatEvents")])
        .errors(&[404]),
    Operation::post(Endpoint::Tokenize, "tokenize", "OpenAI", "tokenize", &["/tokenize"])
        .describe("Tokenize a text or a conversation", "For language models, in the format of llama.cpp and vLLM.")
        .needs(Permission::Infer)
        .checks_itself()
        .takes(&[(JSON, "TokenizeRequest")])
        .gives(&[(JSON, "Tokens")])
        .errors(&[404]),
    Operation::post(Endpoint::Tokenize, "detokenize", "OpenAI", "detokenize", &["/detokenize"])
        .describe("Turn tokens into a text", "")
        .needs(Permission::Infer)
        .checks_itself()
        .takes(&[(JSON, "DetokenizeRequest")])
        .gives(&[(JSON, "DetokenizedText")])
        .errors(&[404]),
    Operation::post(Endpoint::Responses, "responses", "OpenAI", "createResponse", &["/v1/responses"])
        .describe(
            "Create a response",
            "OpenAI's Responses API for language models, with function tools, structured output and reasoning. \
             Unless `store` is false, this gateway keeps a response in memory for its caller's next turn.",
        )
        .needs(Permission::Infer)
        .checks_itself()
        .works()
        .takes(&[(JSON, "ResponsesRequest")])
        .gives(&[(JSON, "OpenAiResponse"), (EVENTS, "ResponseEvents")])
        .errors(&[404]),
    Operation::get(Endpoint::OpenAiModels, "openai_models", "OpenAI", "listModels", &["/v1/models"])
        .describe("List models", "Each model is listed once, however many versions it has.")
        .needs(Permission::Models)
        .gives(&[(JSON, "OpenAiModels")]),
    Operation::get(Endpoint::OpenAiModel, "openai_model", "OpenAI", "retrieveModel", &["/v1/models/{model}"])
        .describe("Get a model", "")
        .needs(Permission::Models)
        .checks_itself()
        .gives(&[(JSON, "OpenAiModel")])
        .errors(&[404]),
    Operation::post(Endpoint::Rpc, RPC, "JSON-RPC", "rpc", &["/rpc"])
        .describe(
            "Call JSON-RPC 2.0 methods",
            "One call or a batch. A failed call returns status 200 with the field `error`; `rpc.discover` \
             describes the methods. Each call needs the permission for its method. Rate limits count each \
             entry of a batch.",
        )
        .works()
        .takes(&[(JSON, "RpcRequest")])
        .gives(&[(JSON, "RpcResponse")])
        .also(&[(204, "The request contained only notifications, so there is no response body.")]),
    Operation::get(Endpoint::RpcSocket, RPC_SOCKET, "JSON-RPC", "rpcSocket", &["/rpc/ws"])
        .upgrades()
        .describe(
            "Call JSON-RPC 2.0 methods over a WebSocket",
            "The same methods, with responses in order of completion, `$/cancelRequest` and streamed \
             results.",
        )
        .also(&[(101, "The connection is upgraded to a WebSocket.")])
        .errors(&[426, 503]),
];

const fn rerank(
    api: RerankApi,
    label: &'static str,
    id: &'static str,
    paths: &'static [&'static str],
) -> Operation {
    Operation::post(Endpoint::Rerank(api), label, "Inference", id, paths)
        .needs(Permission::Infer)
        .checks_itself()
        .works()
        .with(&["RerankModel"])
        .errors(&[404])
}
