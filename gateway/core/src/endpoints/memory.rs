//! Operations on memory that clients on this machine share with the gateway.

use super::{Endpoint, JSON, MemoryAction, Operation};
use crate::admission::auth::Permission;

const STATUS: Endpoint = Endpoint::SharedMemory(MemoryAction::Status);
const REGISTER: Endpoint = Endpoint::SharedMemory(MemoryAction::Register);
const UNREGISTER: Endpoint = Endpoint::SharedMemory(MemoryAction::Unregister);

pub(super) const OPERATIONS: &[Operation] = &[
    Operation::get(
        STATUS,
        "shared_memory",
        "Server",
        "sharedMemory",
        &["/v2/systemsharedmemory/status", "/v2/systemsharedmemory/region/{region}/status"],
    )
    .describe(
        "List shared memory regions",
        "For clients on the gateway's machine, with `gateway.shared_memory`.",
    )
    .needs(Permission::Infer)
    .checks_itself()
    .gives(&[(JSON, "SharedMemoryRegions")])
    .errors(&[404]),
    Operation::post(
        REGISTER,
        "shared_memory_register",
        "Server",
        "registerSharedMemory",
        &["/v2/systemsharedmemory/region/{region}/register"],
    )
    .describe(
        "Register a shared memory region",
        "Requests can then pass `shared_memory_region` instead of data.",
    )
    .needs(Permission::Infer)
    .checks_itself()
    .takes(&[(JSON, "SharedMemory")])
    .gives(&[(JSON, "Nothing")])
    .errors(&[404]),
    Operation::post(
        UNREGISTER,
        "shared_memory_unregister",
        "Server",
        "unregisterSharedMemory",
        &["/v2/systemsharedmemory/unregister", "/v2/systemsharedmemory/region/{region}/unregister"],
    )
    .describe("Unregister one or all shared memory regions", "")
    .needs(Permission::Infer)
    .checks_itself()
    .gives(&[(JSON, "Nothing")])
    .errors(&[404]),
];
