//! Runs this program again as a child process.

use std::{
    io,
    path::PathBuf,
    process::{Command, Stdio},
};

/// Returns a path to the running executable, even if an update has replaced its file.
///
/// # Errors
/// The operating system does not report the path.
pub fn own_program() -> io::Result<PathBuf> {
    let own = PathBuf::from("/proc/self/exe");
    if own.exists() { Ok(own) } else { std::env::current_exe() }
}

/// Returns a command that runs this program with `subcommand`, and without standard input.
///
/// # Errors
/// As [`own_program`].
pub fn own_command(subcommand: &str) -> io::Result<Command> {
    let mut command = Command::new(own_program()?);
    // Process lists would otherwise show the path under `/proc`.
    #[cfg(unix)]
    std::os::unix::process::CommandExt::arg0(&mut command, "lineside");
    command.arg(subcommand).stdin(Stdio::null());
    Ok(command)
}
