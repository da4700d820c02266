//! This member's copy of what `lineside apply` last applied. The command reads and writes it at every member, and no
//! member looks inside.

use std::path::{Path, PathBuf};

use lineside_certs::roles;
use lineside_disk::{FileWorker, StateFile};
use lineside_mesh::{Incoming, Served};
use lineside_wire::{Fault, FaultCode, PayloadBuilder, decode_part};
use serde::{Deserialize, Serialize};

/// In the state directory.
const FILE: &str = "applied.json";

/// Four times what the most models, keys and settings take.
const DOCUMENT_BYTES_MAX: usize = 4 << 20;

/// The params of `applied.put`, and the result of both methods. The document follows as the payload.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct AppliedCounter {
    /// Grows with each write; 0 before the first.
    pub counter: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Stored {
    counter: u64,
    document: String,
}

/// Serves `applied.get` and `applied.put`.
#[derive(Clone, Debug)]
pub struct LastApplied {
    file: PathBuf,
    files: FileWorker,
}

impl LastApplied {
    pub fn new(state_directory: &Path) -> Self {
        Self { file: state_directory.join(FILE), files: FileWorker::default() }
    }

    pub fn serve(&self, call: Incoming) -> Served {
        let Self { file, files } = self.clone();
        Served::Later(Box::pin(async move {
            let new = (call.method == roles::APPLIED_PUT).then(|| decode(&call)).transpose();
            let exchange = async move {
                let (new, file) = (new?, StateFile::<Stored>::new(file, 2 * DOCUMENT_BYTES_MAX as u64));
                let work = move || {
                    let stored = file.read_or_reset()?;
                    let Some(new) = new else { return Ok(Some(stored)) };
                    // Of two commands that have read one counter, only the first may go on.
                    let is_next = stored.counter < new.counter;
                    is_next
                        .then(|| file.write(&new).map(|()| Stored { document: String::new(), ..new }))
                        .transpose()
                };
                let done = files.run(move || work().map_err(|error: std::io::Error| error.to_string())).await;
                done.map_err(|error| {
                    Fault::new(FaultCode::Internal, format!("cannot use state/{FILE}: {error}"))
                })?
                .ok_or_else(|| Fault::new(FaultCode::InvalidRequest, "another apply ran meanwhile"))
            };
            match exchange.await {
                Ok(Stored { counter, document }) => {
                    let mut payload = PayloadBuilder::new();
                    payload.push(document.into_bytes().into());
                    call.reply.answer(&AppliedCounter { counter }, None, payload);
                }
                Err(fault) => call.reply.fail(&fault, None),
            }
        }))
    }
}

fn decode(call: &Incoming) -> Result<Stored, Fault> {
    let AppliedCounter { counter } = decode_part(&call.params)?;
    let document = str::from_utf8(&call.payload).ok().filter(|text| text.len() <= DOCUMENT_BYTES_MAX);
    let invalid = || Fault::new(FaultCode::InvalidParams, "the document must be text of at most 4 MiB");
    Ok(Stored { counter, document: document.ok_or_else(invalid)?.to_owned() })
}
