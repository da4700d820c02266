//! Operations that list and change models.

use super::{BINARY, Endpoint, JSON, Operation};
use crate::admission::auth::Permission;

pub(super) const OPERATIONS: &[Operation] = &[
    Operation::get(Endpoint::Models, "models", "Models", "models", &["/v2/models"])
        .describe("List models", "`/v2/repository/index` also returns versions and states.")
        .needs(Permission::Models)
        .gives(&[(JSON, "Models")]),
    Operation::get(
        Endpoint::ModelMetadata,
        "model_metadata",
        "Models",
        "modelMetadata",
        &["/v2/models/{model}", "/v2/models/{model}/versions/{version}"],
    )
    .describe("Get model metadata", "-1 in a shape is a dynamic dimension.")
    .needs(Permission::Models)
    .gives(&[(JSON, "ModelMetadata")])
    .errors(&[404, 503]),
    Operation::get(
        Endpoint::ModelReady,
        "model_ready",
        "Models",
        "modelReady",
        &["/v2/models/{model}/ready", "/v2/models/{model}/versions/{version}/ready"],
    )
    .describe(
        "Check whether a model is ready",
        "200 when at least one node serves it, 503 with the reason when none does.",
    )
    .needs(Permission::Models)
    .gives(&[(JSON, "ModelReady")])
    .errors(&[404, 503]),
    Operation::get(
        Endpoint::ModelConfig,
        "model_config",
        "Models",
        "modelConfig",
        &["/v2/models/{model}/config", "/v2/models/{model}/versions/{version}/config"],
    )
    .describe("Get model configuration", "In the format of Triton's model configuration.")
    .needs(Permission::Models)
    .gives(&[(JSON, "ModelConfig")])
    .errors(&[404, 503]),
    Operation::get(
        Endpoint::Statistics,
        "statistics",
        "Models",
        "statistics",
        &["/v2/models/stats", "/v2/models/{model}/stats", "/v2/models/{model}/versions/{version}/stats"],
    )
    .describe("Get model statistics", "Summed over the nodes that respond in time, since each node started.")
    .needs(Permission::Statistics)
    .gives(&[(JSON, "Statistics")])
    .errors(&[404, 503, 504]),
    Operation::post(
        Endpoint::RepositoryIndex,
        "repository_index",
        "Repository",
        "repositoryIndex",
        &["/v2/repository/index", "/v2/repository/{repository}/index"],
    )
    .describe("List models and versions", "There is one repository: the name in the path is ignored.")
    .needs(Permission::Models)
    .optional_body(&[(JSON, "IndexRequest")])
    .gives(&[(JSON, "Index")]),
    Operation::post(
        Endpoint::RepositoryLoad,
        "repository_load",
        "Repository",
        "repositoryLoad",
        &["/v2/repository/models/{model}/load", "/v2/repository/{repository}/models/{model}/load"],
    )
    .describe(
        "Load a model",
        "On every node that has it in its repository. The response has the result for each node. Needs an \
         API key with this permission, unless the setting `model_control` says otherwise.",
    )
    .needs(Permission::Load)
    .optional_body(&[(JSON, "ChangeRequest")])
    .gives(&[(JSON, "Change")])
    .errors(&[404, 503, 504]),
    Operation::post(
        Endpoint::RepositoryUnload,
        "repository_unload",
        "Repository",
        "repositoryUnload",
        &["/v2/repository/models/{model}/unload", "/v2/repository/{repository}/models/{model}/unload"],
    )
    .describe("Unload a model", "On every node; running requests finish first. Needs an API key, like loading.")
    .needs(Permission::Unload)
    .optional_body(&[(JSON, "ChangeRequest")])
    .gives(&[(JSON, "Change")])
    .errors(&[404, 503, 504]),
    Operation::put(
        Endpoint::RepositoryPush,
        "repository_push",
        "Repository",
        "repositoryPush",
        &["/v2/repository/models/{model}", "/v2/repository/models/{model}/versions/{version}"],
    )
    .describe(
        "Push a model",
        "The body is an ONNX file, a GGUF file of llama.cpp, a WebAssembly module, or the `model.toml` of a \
         pipeline, which needs the right to every step's model. It becomes the next version of the model, or \
         the version in the path, and is distributed to the nodes that should have a replica. Needs an API \
         key with the method `repository.push`, which `models.*` does not include. It inherits the settings, \
         labels and tokenizer of the serving version, unless the query has `inherit=false`. A version that \
         does not load, or loses a task, is rejected unless the query has `force=true`, and one that \
         passes known bad parts unless it has `accept=true`. With \
         `with=NAME:BYTES` in the query, the body begins with a settings or labels file of that name and length; \
         repeat it for each, in the order of the body.",
    )
    .needs(Permission::Push)
    .takes(&[(BINARY, "Binary")])
    .gives(&[(JSON, "PushedModel")])
    .errors(&[408, 413, 503]),
];
