//! Sets the environment variables that libraries read.
//!
//! The libraries read the variables before this program can configure them, and a process cannot safely change its own
//! environment. So the program re-executes itself with the variables set. That keeps the process id and the arguments,
//! and takes a few milliseconds.

use std::{env, os::unix::process::CommandExt as _, process::Command};

/// Disables ONNX Runtime's telemetry. Its published packages contain a client that writes an identifier below the
/// temporary directory, and may report to the vendor. Lineside also disables telemetry when it loads the library, but
/// by then the identifier is written.
const NO_TELEMETRY: (&str, &str) = ("ORT_DISABLE_TELEMETRY", "1");

/// Makes glibc's allocator use huge pages, which hold the models' weights: runs take 1 to 21 % less time.
///
/// The setting also fixes the allocator's thresholds. They would rise to 32 MiB while a model is optimised, and the
/// heap would then keep the freed copies of its weights.
const ALLOCATOR: (&str, &str) = (
    "GLIBC_TUNABLES",
    "glibc.malloc.hugetlb=1:glibc.malloc.mmap_threshold=1048576:glibc.malloc.trim_threshold=4194304",
);

/// Re-executes the program with the missing variables set. A variable that is already set keeps its value. If `exec`
/// fails, the program continues without them.
pub(crate) fn reexec_with_defaults() {
    // Do not test GLIBC_TUNABLES: the system removes it for a program with capabilities, which would re-execute
    // forever.
    if env::var_os(NO_TELEMETRY.0).is_some() {
        return;
    }
    let Ok(program) = env::current_exe() else { return };
    let mut arguments = env::args_os();
    let mut command = Command::new(program);
    if let Some(own_name) = arguments.next() {
        command.arg0(own_name);
    }
    let missing = [NO_TELEMETRY, ALLOCATOR].into_iter().filter(|(name, _)| env::var_os(name).is_none());
    let _exec_error = command.args(arguments).envs(missing).exec();
}

/// Turns huge pages off, for a process without models. Each thread's first allocation would take 2 MiB.
pub(crate) fn use_small_pages() {
    // If the system rejects this, the process only uses more memory.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}
