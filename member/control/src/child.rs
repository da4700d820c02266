//! Runs users' models outside a node in child processes, so that they cannot take the member down.

use std::{io, path::absolute, process::Stdio};

use lineside_member_config::Config;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    process::Command,
};

use crate::{data_dir::UPLOADS_DIRECTORY, models::on_thread};

/// Most bytes of a child's result: 64 recipes with 300 parts each.
const OUTPUT_BYTES_MAX: u64 = 32 << 20;

/// One line of the child's standard error.
#[derive(Clone, Default, Deserialize, Serialize)]
pub struct Progress {
    step: String,
    done: u64,
    total: u64,
}

/// Returns what the order gives. Dropping the future kills the child.
pub async fn replay<T: DeserializeOwned>(
    subcommand: &str,
    order: &(impl Serialize + Sync),
    config: &Config,
    report: impl Fn(Progress),
) -> io::Result<T> {
    let mut command = models(subcommand, config)?;
    // The child copies models there, and cannot delete them when it is killed.
    let parent = absolute(config.data_dir())?.join(UPLOADS_DIRECTORY);
    let create = move || {
        lineside_disk::make_private_subdirectory(&parent).and_then(|()| tempfile::tempdir_in(&parent))
    };
    let directory = on_thread(create).await??;
    command.env("TMPDIR", directory.path()).arg("--").arg(serde_json::to_string(order)?);
    Ok(serde_json::from_slice(&run(command, "the model's run", report).await?)?)
}

/// Prepares a subcommand of `lineside models` for this member.
pub fn models(subcommand: &str, config: &Config) -> io::Result<Command> {
    let mut command = Command::from(lineside_disk::own_command("models")?);
    command.args([subcommand, "--data-dir"]).arg(absolute(config.data_dir())?);
    if let Some(library) = &config.node.onnxruntime {
        command.arg("--onnxruntime").arg(absolute(library)?);
    }
    // Its path may be relative.
    command.env_remove("LINESIDE_CONFIG");
    Ok(command)
}

/// Returns the child's standard output. Dropping the future kills the child.
pub async fn run(mut command: Command, what: &str, report: impl Fn(Progress)) -> io::Result<Vec<u8>> {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    // The child ends when this is closed, as it is when the member is killed.
    let _lifeline = child.stdin.take();
    let (stdout, stderr) =
        (child.stdout.take().expect("it is piped"), child.stderr.take().expect("it is piped"));
    let read_output = async move {
        let mut output = Vec::new();
        stdout.take(OUTPUT_BYTES_MAX).read_to_end(&mut output).await?;
        io::Result::Ok(output)
    };
    let read_progress = async move {
        let mut lines = BufReader::new(stderr).lines();
        while let Some(line) = lines.next_line().await? {
            // ONNX Runtime writes there too.
            if let Ok(progress) = serde_json::from_str(&line) {
                report(progress);
            }
        }
        Ok(())
    };
    let (output, ()) = tokio::try_join!(read_output, read_progress)?;
    let status = child.wait().await?;
    if status.success() {
        return Ok(output);
    }
    let killed = |_| format!("{what} ended ({status}): the machine may lack memory");
    Err(io::Error::other(serde_json::from_slice(&output).unwrap_or_else(killed)))
}
