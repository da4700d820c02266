//! Triton's system shared memory: a client on this machine passes inputs and receives outputs in named memory regions.
//! Only the names are sent.
//!
//! Regions are files in `/dev/shm`. They are accessed with file I/O and never mapped, so a region that its owner
//! truncates fails one request instead of crashing the process.

use std::{
    collections::BTreeMap,
    fs::{File, OpenOptions},
    io,
    net::IpAddr,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::Path,
    sync::Arc,
};

use bytes::Bytes;
use http::HeaderMap;
use lineside_wire::{AlignedBuffer, Executed, Fault, FaultCode, Limits};
use parking_lot::Mutex;
use rustix::fs::OFlags;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::proxies::is_from_here;
use crate::{
    config::GatewayConfig,
    errors::{excerpt, invalid},
};

/// The directory of the objects that `shm_open` creates.
const DIRECTORY: &str = "/dev/shm";

/// Maximum number of regions, each of which holds a file open.
const REGIONS_MAX: usize = 256;

/// Longest name of a region, in bytes.
const NAME_BYTES_MAX: usize = 256;

/// Bytes that are copied at a time.
const PIECE_BYTES: usize = 64 << 10;

const OFF: &str = "shared memory is not supported by this gateway: send the tensor with the request, or set \
                   gateway.shared_memory = true";
const ELSEWHERE: &str =
    "shared memory is not supported for clients on other machines: send the tensor with the request";

/// The regions that clients have registered.
#[derive(Debug, Default)]
pub struct Regions(Mutex<BTreeMap<String, Arc<Region>>>);

#[derive(Debug)]
struct Region {
    key: String,
    offset: u64,
    byte_size: u64,
    file: File,
}

/// A request to register a shared memory region.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[schemars(rename = "SharedMemory", extend("examples" = [{"key": "/lineside-example", "byte_size": 8}]))]
pub struct Registration {
    /// The name that was passed to `shm_open`.
    pub key: String,
    /// The region's offset in the shared memory object, in bytes.
    #[serde(default)]
    pub offset: u64,
    /// The region's size, in bytes.
    pub byte_size: u64,
}

/// A registered shared memory region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "SharedMemoryRegion")]
pub struct RegionStatus {
    /// The region's name in requests.
    pub name: String,
    /// The name that was passed to `shm_open`.
    pub key: String,
    /// The region's offset in the shared memory object, in bytes.
    pub offset: u64,
    /// The region's size, in bytes.
    pub byte_size: u64,
}

/// The regions, or the reason why the caller may not use them.
pub type Access = Result<Arc<Regions>, &'static str>;

/// The location of a tensor in a region, as given in a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    pub region: String,
    pub offset: u64,
    pub byte_size: u64,
}

/// The validated location for an output.
#[derive(Clone, Debug)]
pub struct Destination {
    region: Arc<Region>,
    pub place: Place,
}

/// Returns the regions, or the fault that explains why they are unavailable.
pub fn served(access: &Access) -> Result<&Arc<Regions>, Fault> {
    access.as_ref().map_err(|why| Fault::new(FaultCode::MethodNotFound, *why))
}

impl Regions {
    /// Returns the shared memory that a request from this address may use. Only programs on this machine share the
    /// gateway's memory.
    pub(crate) fn access(
        self: &Arc<Self>,
        config: &GatewayConfig,
        from: IpAddr,
        headers: &HeaderMap,
    ) -> Access {
        if !config.shared_memory {
            Err(OFF)
        } else if is_from_here(config, from, headers) {
            Ok(Arc::clone(self))
        } else {
            Err(ELSEWHERE)
        }
    }

    /// Registers a region of a client's shared memory.
    ///
    /// # Errors
    /// The name is taken, or the memory does not exist.
    pub fn register(&self, name: &str, registration: &Registration) -> Result<(), Fault> {
        self.register_in(Path::new(DIRECTORY), name, registration)
    }

    fn register_in(&self, directory: &Path, name: &str, registration: &Registration) -> Result<(), Fault> {
        if name.is_empty() || name.len() > NAME_BYTES_MAX {
            return Err(invalid(format!("the name of a region has 1 to {NAME_BYTES_MAX} bytes")));
        }
        let Registration { key, offset, byte_size } = registration.clone();
        let about = |problem: String| invalid(format!("the shared memory {:?}: {problem}", excerpt(&key)));
        let file = open(directory, &key).map_err(|error| about(error.to_string()))?;
        let length = file.metadata().map_err(|error| about(error.to_string()))?.len();
        if offset.checked_add(byte_size).is_none_or(|end| length < end) {
            return Err(about(format!(
                "it has {length} bytes, but {byte_size} were requested at offset {offset}"
            )));
        }
        let mut regions = self.0.lock();
        if regions.contains_key(name) {
            return Err(invalid(format!(
                "the region {:?} is registered already: unregister it first",
                excerpt(name)
            )));
        }
        if regions.len() >= REGIONS_MAX {
            let text = format!("the limit of {REGIONS_MAX} regions is reached: unregister one");
            return Err(Fault::new(FaultCode::LimitExceeded, text));
        }
        regions.insert(name.to_owned(), Arc::new(Region { key, offset, byte_size, file }));
        Ok(())
    }

    /// Unregisters one region, or all. An unknown name is ignored.
    pub fn unregister(&self, name: Option<&str>) {
        match name {
            Some(name) => drop(self.0.lock().remove(name)),
            None => self.0.lock().clear(),
        }
    }

    /// Returns the status of one region, or of all.
    ///
    /// # Errors
    /// No region has this name.
    pub fn status(&self, name: Option<&str>) -> Result<Vec<RegionStatus>, Fault> {
        let regions = self.0.lock();
        let status_of = |(name, region): (&String, &Arc<Region>)| {
            let Region { key, offset, byte_size, .. } = &**region;
            RegionStatus { name: name.clone(), key: key.clone(), offset: *offset, byte_size: *byte_size }
        };
        match name {
            None => Ok(regions.iter().map(status_of).collect()),
            Some(name) => Ok(vec![status_of(regions.get_key_value(name).ok_or_else(|| unknown(name))?)]),
        }
    }

    /// Reads a tensor from a region.
    ///
    /// # Errors
    /// The region is unknown or too short, or its memory is no longer available.
    pub fn read(&self, place: &Place) -> Result<Bytes, Fault> {
        let region = self.region(place)?;
        let max = u64::from(Limits::default().payload_bytes_max);
        let length = usize::try_from(place.byte_size).ok().filter(|_| place.byte_size <= max);
        let length = length.ok_or_else(|| {
            Fault::new(FaultCode::LimitExceeded, format!("a tensor of more than {max} bytes is not accepted"))
        })?;
        let mut tensor = AlignedBuffer::with_length(length);
        let mut piece = vec![0; PIECE_BYTES.min(length)];
        let mut at = region.offset + place.offset;
        while tensor.missing() > 0 {
            let piece = &mut piece[..PIECE_BYTES.min(tensor.missing())];
            region.file.read_exact_at(piece, at).map_err(|error| unavailable(place, &error))?;
            at += tensor.fill(piece) as u64;
        }
        Ok(tensor.freeze())
    }

    /// Validates the location for an output.
    ///
    /// # Errors
    /// The region is unknown or too short.
    pub fn destination(&self, place: Place) -> Result<Destination, Fault> {
        Ok(Destination { region: self.region(&place)?, place })
    }

    fn region(&self, place: &Place) -> Result<Arc<Region>, Fault> {
        let region = self.0.lock().get(&place.region).cloned().ok_or_else(|| unknown(&place.region))?;
        if place.offset.checked_add(place.byte_size).is_none_or(|end| region.byte_size < end) {
            let (offset, size, length) = (place.offset, place.byte_size, region.byte_size);
            let name = excerpt(&place.region);
            return Err(invalid(format!(
                "the region {name:?} has {length} bytes, but {size} were requested at offset {offset}"
            )));
        }
        Ok(region)
    }
}

impl Destination {
    /// Writes an output to the region.
    ///
    /// # Errors
    /// The output does not fit, or the memory is no longer available. The fault reports that the model has run.
    pub fn write(&self, output: &str, bytes: &[u8]) -> Result<(), Fault> {
        let Self { region, place } = self;
        let written = if place.byte_size < bytes.len() as u64 {
            let (needed, size) = (bytes.len(), place.byte_size);
            Err(invalid(format!(
                "the output {:?} needs {needed} bytes, but only {size} are reserved for it in shared memory",
                excerpt(output)
            )))
        } else {
            let at = region.offset + place.offset;
            region.file.write_all_at(bytes, at).map_err(|error| unavailable(place, &error))
        };
        written.map_err(|fault| Fault { executed: Executed::Yes, ..fault })
    }
}

/// Opens the file that `shm_open` would open for `key`: directly in `directory`, and without following symbolic links.
fn open(directory: &Path, key: &str) -> io::Result<File> {
    let name = key.trim_prefix('/');
    if name.is_empty() || name.contains(['/', '\0']) || [".", ".."].contains(&name) {
        return Err(io::Error::other("a key is a name without slashes, such as \"/input_data\""));
    }
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let file = OpenOptions::new().read(true).write(true).custom_flags(flags).open(directory.join(name))?;
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(io::Error::other("it is not a shared memory object"))
    }
}

fn unknown(name: &str) -> Fault {
    let name = excerpt(name);
    invalid(format!(
        "there is no region {name:?}: register it at /v2/systemsharedmemory/region/NAME/register"
    ))
}

fn unavailable(place: &Place, error: &io::Error) -> Fault {
    invalid(format!("the memory of the region {:?} is no longer available: {error}", excerpt(&place.region)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn place(region: &str, offset: u64, byte_size: u64) -> Place {
        Place { region: region.to_owned(), offset, byte_size }
    }

    fn registration(key: &str, offset: u64, byte_size: u64) -> Registration {
        Registration { key: key.to_owned(), offset, byte_size }
    }

    #[test]
    fn tensors_come_from_and_go_to_where_the_client_says() {
        let directory = tempfile::tempdir().expect("a directory");
        let memory = directory.path().join("part");
        fs::write(&memory, (0..200_u8).collect::<Vec<_>>()).expect("written");
        let regions = Regions::default();
        regions.register_in(directory.path(), "r", &registration("/part", 100, 100)).expect("registered");
        assert_eq!(regions.read(&place("r", 5, 3)).expect("read")[..], [105, 106, 107]);
        let destination = regions.destination(place("r", 99, 1)).expect("a place");
        destination.write("y", &[7]).expect("written");
        assert_eq!(fs::read(&memory).expect("read")[198..], [198, 7]);
        let fault = destination.write("y", &[7, 7]).expect_err("too long");
        assert_eq!(fault.executed, Executed::Yes);
        assert_eq!(regions.status(None).expect("all").len(), 1);
        // The owner truncates the memory.
        fs::write(&memory, [0; 10]).expect("written");
        assert!(regions.read(&place("r", 0, 1)).expect_err("gone").message.contains("no longer available"));
        regions.unregister(Some("r"));
        assert!(regions.status(Some("r")).is_err());
    }

    #[test]
    fn what_is_no_memory_or_lies_beyond_its_end_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        fs::write(directory.path().join("part"), [0; 8]).expect("written");
        std::os::unix::fs::symlink("/etc/hostname", directory.path().join("link")).expect("linked");
        fs::create_dir(directory.path().join("folder")).expect("made");
        let regions = Regions::default();
        let refused = |key: &str, offset, size| {
            regions.register_in(directory.path(), "r", &registration(key, offset, size)).expect_err(key)
        };
        for key in ["", "/", "..", "/../etc/hostname", "nobody", "link", "folder"] {
            refused(key, 0, 1);
        }
        refused("part", 0, 9);
        refused("part", u64::MAX, 9);
        regions.register_in(directory.path(), "r", &registration("part", 0, 8)).expect("registered");
        refused("part", 0, 8);
        for (offset, size) in [(0, 9), (8, 1), (u64::MAX, 1)] {
            assert!(regions.read(&place("r", offset, size)).is_err());
            assert!(regions.destination(place("r", offset, size)).is_err());
        }
    }
}
