//! Stops the build of a member on other systems than Linux, with one message.
//!
//! This crate has no dependencies, and in such a build nearly every other crate of the workspace depends on it. So
//! cargo compiles it early, and never reaches the crates whose errors would bury the message.

#[cfg(not(target_os = "linux"))]
compile_error!(
    "A Lineside member runs only on Linux. A Windows PC or a Mac takes part as a client (`cargo build -p \
     lineside-client`), or as a node in WSL2 or a container: see docs/operations/windows-and-macos.md"
);
