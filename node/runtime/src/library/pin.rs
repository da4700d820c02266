//! Which wheel is installed: one version, one file per processor and build, with its hashes.
//!
//! To take a newer version, change [`VERSION`], download the wheels as [`manual`] says, and write down their hashes,
//! lengths, and those of the libraries inside.

use std::path::{Path, PathBuf};

use lineside_install::{Package, PackageFile, Wheel};

/// The version of ONNX Runtime that is installed where none is found.
pub const VERSION: &str = "1.32.0";

/// The Python whose wheel is taken. Any would do, as only the library inside counts; one for all machines gives
/// one hash per processor.
const PYTHON: (&str, &str) = ("3.12", "cp312");

/// The C library that the wheel needs at least, in the words of wheel names: glibc 2.28.
const MANYLINUX: &str = "manylinux_2_28";

/// A build of ONNX Runtime, by what it computes with beside the CPU.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Build {
    /// Nothing else.
    #[default]
    Cpu,
    /// NVIDIA's GPUs, by CUDA and TensorRT.
    Cuda,
}

/// What is told of it.
pub(super) static PACKAGE: Package = Package {
    title: "ONNX Runtime",
    kind: "library",
    name: "onnxruntime",
    version: VERSION,
    platforms: "it is made for Linux with glibc on x86_64 and aarch64, with CUDA on x86_64 only",
    room: "70 MB are needed while it is installed, 630 MB with CUDA",
};

/// A published wheel, and the libraries inside.
struct PinnedWheel {
    build: Build,
    /// The processor, as both Rust and wheel names call it.
    machine: &'static str,
    /// SHA-256 of the wheel.
    sha256: &'static str,
    /// Length of the wheel.
    bytes: u64,
    /// SHA-256 of the library.
    library_sha256: &'static str,
    /// The execution providers that the library loads from files beside it, and their SHA-256.
    providers: &'static [(&'static str, &'static str)],
}

const WHEELS: [PinnedWheel; 3] = [
    PinnedWheel {
        build: Build::Cpu,
        machine: "x86_64",
        sha256: "99e1074c4b2197accd5073052a465361be17b89c093b8ffb6e6bd8f986c52df8",
        bytes: 27_780_211,
        library_sha256: "6c1585d1bbf45b0712ea4a21b705c5fcb4ba04ff2e30f1fbf81a49faf658638f",
        providers: &[],
    },
    PinnedWheel {
        build: Build::Cpu,
        machine: "aarch64",
        sha256: "e36c187006e7a7c8b8d6d57f1a209dd63f52430dca6c282b177718ad6b841054",
        bytes: 23_196_724,
        library_sha256: "49852228a93995158b2a813d4df487d47a1b76b0eaa894507ef49e91b6d7954a",
        providers: &[],
    },
    PinnedWheel {
        build: Build::Cuda,
        machine: "x86_64",
        sha256: "09637f3e38a1addc308dec5ef825a36eeb786e9615f45ec76aa29909df5cdd36",
        bytes: 251_396_935,
        library_sha256: "61fa9201253ff6365ffc7a32e3f2a7ff1b26eefa39c57f0896b39c41b87f9b10",
        providers: &[
            (
                "libonnxruntime_providers_shared.so",
                "8ef51f6bf2c621fc129f625b22241fa6f9a5870bc08eaf2fdd279169ec40d09a",
            ),
            (
                "libonnxruntime_providers_cuda.so",
                "153af023ac7d5d8213a315fbdb0b14f9c3ef56f121b5890387bfad8bbbea9644",
            ),
            (
                "libonnxruntime_providers_tensorrt.so",
                "6b6a80a768657736c8aee227de75916f54149652d36edcc25ae32cf14bea2135",
            ),
        ],
    },
];

/// The platform of this binary: system, C library, processor.
pub(super) fn platform(build: Build) -> String {
    let with = match build {
        Build::Cpu => "",
        Build::Cuda => ", with CUDA",
    };
    let library = if cfg!(target_env = "gnu") {
        "glibc"
    } else if cfg!(target_env = "musl") {
        "musl"
    } else {
        "another C library"
    };
    format!("{} with {library} on {}{with}", std::env::consts::OS, std::env::consts::ARCH)
}

/// The wheel with this build for this binary's platform, if there is one.
pub(super) fn wheel(build: Build) -> Option<Wheel> {
    let glibc = cfg!(all(target_os = "linux", target_env = "gnu"));
    let machine = std::env::consts::ARCH;
    WHEELS
        .iter()
        .find(|wheel| glibc && wheel.build == build && wheel.machine == machine)
        .map(PinnedWheel::wheel)
}

/// The library's file name, in the wheel and in the cache.
pub(super) fn library_name() -> String {
    format!("libonnxruntime.so.{VERSION}")
}

/// The directory with the library, in a cache: by processor, as a home may be shared by unlike machines.
pub(super) fn directory(cache: &Path, build: Build) -> PathBuf {
    let machine = std::env::consts::ARCH;
    cache.join("onnxruntime").join(match build {
        Build::Cpu => machine.to_owned(),
        Build::Cuda => format!("{machine}-cuda"),
    })
}

impl PinnedWheel {
    fn wheel(&self) -> Wheel {
        let (_, abi) = PYTHON;
        let platform = format!("{MANYLINUX}_{}", self.machine);
        let file = |name: String, sha256| {
            let member = format!("onnxruntime/capi/{name}");
            PackageFile { member, name, sha256, is_executable: false }
        };
        let providers = self.providers.iter().map(|(name, sha256)| file((*name).to_owned(), *sha256));
        Wheel {
            package: &PACKAGE,
            build: (self.build == Build::Cuda).then_some("onnxruntime-gpu"),
            python: PYTHON,
            tags: format!("{abi}-{abi}-{platform}"),
            platform,
            sha256: self.sha256,
            bytes: self.bytes,
            // For the wheel twice, as pip copies it, or for the wheel and its files.
            room: self.bytes / 2 * 5,
            files: providers.chain([file(library_name(), self.library_sha256)]).collect(),
        }
    }
}

/// What a person does on a machine with a network, to bring the library here.
pub(super) fn manual(wheel: &Wheel, directory: Option<&Path>) -> String {
    let target = directory.map_or_else(
        || "a file of your choice, and name it with --onnxruntime".to_owned(),
        |directory| format!("{}/ (or name it with --onnxruntime)", directory.display()),
    );
    // The one for GPUs loads others from beside it.
    let library = if wheel.files.len() > 1 { "libonnxruntime*".to_owned() } else { library_name() };
    wheel.manual(&format!("onnxruntime/capi/{library}"), &target)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wheels() -> [Wheel; 3] {
        WHEELS.each_ref().map(PinnedWheel::wheel)
    }

    #[test]
    fn the_hashes_are_written_as_pip_writes_them() {
        for wheel in wheels() {
            for hash in wheel.files.iter().map(|file| file.sha256).chain([wheel.sha256]) {
                assert_eq!(hash.len(), 64);
                assert!(hash.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')));
            }
        }
    }

    #[test]
    fn the_library_comes_last_and_has_room() {
        let [cpu, _, cuda] = wheels();
        assert_eq!(cpu.name(), "onnxruntime-1.32.0-cp312-cp312-manylinux_2_28_x86_64.whl");
        assert_eq!(cuda.name(), "onnxruntime_gpu-1.32.0-cp312-cp312-manylinux_2_28_x86_64.whl");
        for wheel in [&cpu, &cuda] {
            assert_eq!(wheel.files.last().unwrap().name, "libonnxruntime.so.1.32.0");
        }
        // Its largest library has 282 MB.
        assert!(cuda.room > cuda.bytes + 317_000_000);
    }

    #[test]
    fn the_manual_steps_name_the_wheel_the_file_and_the_place() {
        let [_, wheel, cuda] = wheels();
        let steps = manual(&wheel, Some(Path::new("/var/cache/lineside/onnxruntime/aarch64")));
        for part in [
            "--python-version 3.12 --platform manylinux_2_28_aarch64 onnxruntime==1.32.0\n",
            "onnxruntime-1.32.0-cp312-cp312-manylinux_2_28_aarch64.whl",
            "onnxruntime/capi/libonnxruntime.so.1.32.0 to /var/cache/lineside/onnxruntime/aarch64/",
        ] {
            assert!(steps.contains(part), "{part} in {steps}");
        }
        assert!(manual(&wheel, None).contains("--onnxruntime"));
        let steps = manual(&cuda, None);
        assert!(
            steps.contains("onnxruntime-gpu==1.32.0\n") && steps.contains("capi/libonnxruntime* to"),
            "{steps}"
        );
    }
}
