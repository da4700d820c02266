//! What libraries find in the environment.
//!
//! They look for it before this program can tell them anything, and a process cannot safely change its own environment. So it
//! begins anew with it: same process id, same arguments, some milliseconds.

use std::{env, os::unix::process::CommandExt as _, process::Command};

/// Has ONNX Runtime report nothing to anybody. The library in its published packages carries a client that writes an identity
/// below the temporary directory, and may report to its maker. Lineside asks for silence when it loads the library, which is
/// too late for the identity.
const NO_TELEMETRY: (&str, &str) = ("ORT_DISABLE_TELEMETRY", "1");

/// Has the system's allocator ask for huge pages, which hold the weights of models: runs take 1 to 21 % less time.
///
/// It also fixes the allocator's thresholds. They would rise to 32 MiB while a model is optimised, and the heap would
/// then keep the freed copies of its weights.
const ALLOCATOR: (&str, &str) = (
    "GLIBC_TUNABLES",
    "glibc.malloc.hugetlb=1:glibc.malloc.mmap_threshold=1048576:glibc.malloc.trim_threshold=4194304",
);

/// Makes sure that the variables are there. Whoever has set one, to whatever, has decided. Where the program cannot begin anew,
/// it goes on as it is.
pub(crate) fn complete() {
    // Not the other one: the system takes that away from a program with capabilities, which would begin anew for ever.
    if env::var_os(NO_TELEMETRY.0).is_some() {
        return;
    }
    let Ok(program) = env::current_exe() else { return };
    let mut arguments = env::args_os();
    let mut anew = Command::new(program);
    if let Some(own_name) = arguments.next() {
        anew.arg0(own_name);
    }
    let missing = [NO_TELEMETRY, ALLOCATOR].into_iter().filter(|(name, _)| env::var_os(name).is_none());
    let _not_begun = anew.args(arguments).envs(missing).exec();
}

/// Turns huge pages off, for a process without models. Each thread's first allocation would take 2 MiB.
pub(crate) fn use_small_pages() {
    // Where the system refuses, the process only takes more memory.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}
