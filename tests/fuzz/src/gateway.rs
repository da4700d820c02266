//! The targets of `lineside-gateway`. Its tests include this file. What they look at is the crate's own affair, so they are
//! there, in a module that is no part of its interface.

/// A body of `POST /rpc`, or a message of `/rpc/ws`.
pub fn jsonrpc(bytes: &[u8]) {
    lineside_gateway::fuzzing::jsonrpc(bytes);
}

/// A body of an inference, led by two bytes with the length of its JSON.
pub fn oip(bytes: &[u8]) {
    lineside_gateway::fuzzing::oip(bytes);
}

/// A body of `POST /v1/responses`. It is part of the target `openai`.
pub fn responses(bytes: &[u8]) {
    lineside_gateway::fuzzing::responses(bytes);
}

/// A body of `POST /v1/chat/completions` or `/v1/completions`. It is part of the target `openai`.
pub fn completions(bytes: &[u8]) {
    lineside_gateway::fuzzing::completions(bytes);
}

/// A body of `POST /api/generate`. It is part of the target `openai`.
pub fn ollama(bytes: &[u8]) {
    lineside_gateway::fuzzing::ollama(bytes);
}

/// Any body that may leave the cluster. It is part of the targets `openai` and `bmp`.
pub fn egress(bytes: &[u8]) {
    lineside_gateway::fuzzing::egress(bytes);
}

/// The input file of a batch. It is part of the target `openai`.
pub fn batch_file(bytes: &[u8]) {
    lineside_gateway::fuzzing::batch_file(bytes);
}
