//! The pinned wheels: one version, and one file with its hashes for each architecture and build.
//!
//! To upgrade, change [`VERSION`], download the wheels as [`manual_steps`] describes, and record their hashes and
//! lengths, and the hashes of the libraries inside.

use std::path::{Path, PathBuf};

use lineside_install::{Package, PackageFile, Wheel};

/// The version of ONNX Runtime that is installed where none is found.
pub const VERSION: &str = "1.32.0";

/// The Python version of the wheel. Any would do, since only the library inside is used. A fixed one means one hash per
/// architecture.
const PYTHON: (&str, &str) = ("3.12", "cp312");

/// The wheel's platform tag, which requires at least glibc 2.28.
const MANYLINUX: &str = "manylinux_2_28";

/// A build of ONNX Runtime, by its execution providers besides the CPU.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Build {
    /// The CPU only.
    #[default]
    Cpu,
    /// CUDA and TensorRT, for NVIDIA's GPUs.
    Cuda,
    /// OpenVINO, for CPUs and for Intel's GPUs and NPUs.
    OpenVino,
}

impl Build {
    /// Returns the build's name, as used with `--provider`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Cuda => "cuda",
            Self::OpenVino => "openvino",
        }
    }
}

/// The package's description for messages.
pub(super) static PACKAGE: Package = Package {
    title: "ONNX Runtime",
    kind: "library",
    name: "onnxruntime",
    version: VERSION,
    platforms: "it is made for Linux with glibc on x86_64 and aarch64, with CUDA or OpenVINO on x86_64 only",
    room: "70 MB are needed while it is installed, 630 MB with CUDA",
};

/// Intel publishes this build, which is a few versions behind.
static OPENVINO_PACKAGE: Package = Package {
    title: "ONNX Runtime with OpenVINO",
    kind: "library",
    name: "onnxruntime-openvino",
    version: "1.24.1",
    platforms: "it is made for Linux with glibc on x86_64",
    room: "250 MB are needed while it is installed",
};

/// A published wheel, and the libraries inside.
struct PinnedWheel {
    build: Build,
    /// The architecture, which has the same name in Rust and in wheel tags.
    machine: &'static str,
    /// SHA-256 of the wheel.
    sha256: &'static str,
    /// Length of the wheel.
    bytes: u64,
    /// SHA-256 of the library.
    library_sha256: &'static str,
    /// The names and SHA-256 of the execution providers, and of their dependencies, that the library loads from its own
    /// directory.
    providers: &'static [(&'static str, &'static str)],
}

const WHEELS: [PinnedWheel; 4] = [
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
    PinnedWheel {
        build: Build::OpenVino,
        machine: "x86_64",
        sha256: "d617fac2f59a6ab5ea59a788c3e1592240a129642519aaeaa774761dfe35150e",
        bytes: 84_433_207,
        library_sha256: "c7b0590c7825f7029ba17e20a5dea27f7f570d8241d60584caacd363648aa8e2",
        providers: &[
            (
                "libonnxruntime_providers_shared.so",
                "5e02c1ff90e7d71365264dbb6767c00f04a8b57a96cddbc0085c61fa1393250d",
            ),
            (
                "libonnxruntime_providers_openvino.so",
                "b19cae6eb713f35427a8427f141ffc8fc2471ae0532f57e52d84fa9a66799c30",
            ),
            ("libopenvino.so.2541", "ac9634b715a242a61644c77bc38f17508fe73f517e418027e2410f4bee004943"),
            (
                "libopenvino_onnx_frontend.so.2541",
                "f426710881d8c1a01d5ed6d7eaa076d923b19983d3ab3a18bb19d25dba7d8923",
            ),
            (
                "libopenvino_intel_cpu_plugin.so",
                "034df890550ae9199fe5f8608c0df8fd0fe355f303bad56bea10bae14c14c3cb",
            ),
            (
                "libopenvino_intel_gpu_plugin.so",
                "5575d03f4a168b257461b83089bc2d0ae7a41ebc1b5ab6b591d26f09c4a3635e",
            ),
            (
                "libopenvino_intel_npu_plugin.so",
                "5fad291a5cce9b0b5a7d73317ffcb811f6f93f029ce23eb679e9b6b3da88a1ae",
            ),
            (
                "libopenvino_auto_plugin.so",
                "1bf94263f5412bc8b392a93a0d37cbbf3ecdeed148eed2612d94503045e14a1f",
            ),
            (
                "libopenvino_hetero_plugin.so",
                "5bc208c13f7e13a46fff84c568759237e26ce0dd8dd7c761ba2fc72df02c99c5",
            ),
            ("libtbb.so.12", "6781dc6aa8b2ca237d0164258e70266a44667756c02a9a039782ec1d1a67b653"),
        ],
    },
];

/// Describes this binary's platform: operating system, C library and architecture.
pub(super) fn platform(build: Build) -> String {
    let with = match build {
        Build::Cpu => "",
        Build::Cuda => ", with CUDA",
        Build::OpenVino => ", with OpenVINO",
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

/// Returns the wheel of this build for this binary's platform, if there is one.
pub(super) fn wheel(build: Build) -> Option<Wheel> {
    let glibc = cfg!(all(target_os = "linux", target_env = "gnu"));
    let machine = std::env::consts::ARCH;
    WHEELS
        .iter()
        .find(|wheel| glibc && wheel.build == build && wheel.machine == machine)
        .map(PinnedWheel::wheel)
}

/// Returns the library's file name, both in the wheel and in the cache.
fn library_name(package: &Package) -> String {
    format!("libonnxruntime.so.{}", package.version)
}

/// Returns the library's directory in a cache. It is per architecture, since different machines may share a home
/// directory.
pub(super) fn directory(cache: &Path, build: Build) -> PathBuf {
    let machine = std::env::consts::ARCH;
    cache.join("onnxruntime").join(match build {
        Build::Cpu => machine.to_owned(),
        Build::Cuda | Build::OpenVino => format!("{machine}-{}", build.name()),
    })
}

/// Returns the file that names the selected build, for caches with several.
pub(super) fn selection_file(cache: &Path) -> PathBuf {
    directory(cache, Build::Cpu).with_extension("selected")
}

/// Returns the build to use: the selected one, or else an installed CUDA or OpenVINO build, or else the CPU build.
pub(super) fn selected(cache: &Path) -> Build {
    let builds = [Build::Cuda, Build::OpenVino, Build::Cpu];
    let name = std::fs::read_to_string(selection_file(cache)).unwrap_or_default();
    // A failed download leaves an empty directory.
    let is_installed =
        |build: &Build| directory(cache, *build).read_dir().is_ok_and(|mut files| files.next().is_some());
    let named = builds.into_iter().find(|build| build.name() == name.trim());
    named.or_else(|| builds.into_iter().find(is_installed)).unwrap_or_default()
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
        let is_openvino = self.build == Build::OpenVino;
        let package = if is_openvino { &OPENVINO_PACKAGE } else { &PACKAGE };
        Wheel {
            package,
            build: (self.build == Build::Cuda).then_some("onnxruntime-gpu"),
            python: PYTHON,
            tags: format!("{abi}-{abi}-{platform}"),
            platform,
            sha256: self.sha256,
            bytes: self.bytes,
            // Enough space for two copies of the wheel, since pip copies it, or for the wheel and its extracted files.
            room: if is_openvino { self.bytes * 3 } else { self.bytes / 2 * 5 },
            files: providers.chain([file(library_name(package), self.library_sha256)]).collect(),
        }
    }
}

/// Returns the steps for downloading the library on another machine and copying it here.
pub(super) fn manual_steps(wheel: &Wheel, directory: Option<&Path>) -> String {
    let target = directory.map_or_else(
        || "a file of your choice, and name it with --onnxruntime".to_owned(),
        |directory| format!("{}/ (or name it with --onnxruntime)", directory.display()),
    );
    // The CUDA and OpenVINO builds load other libraries from their directory.
    let library = if wheel.files.len() > 1 { "lib*".to_owned() } else { library_name(wheel.package) };
    wheel.manual(&format!("onnxruntime/capi/{library}"), &target)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wheels() -> [Wheel; 4] {
        WHEELS.each_ref().map(PinnedWheel::wheel)
    }

    #[test]
    fn the_hashes_are_in_pip_s_format() {
        for wheel in wheels() {
            for hash in wheel.files.iter().map(|file| file.sha256).chain([wheel.sha256]) {
                assert_eq!(hash.len(), 64);
                assert!(hash.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')));
            }
        }
    }

    #[test]
    fn the_library_is_the_last_file_and_the_disk_space_suffices() {
        let [cpu, _, cuda, openvino] = wheels();
        assert_eq!(cpu.name(), "onnxruntime-1.32.0-cp312-cp312-manylinux_2_28_x86_64.whl");
        assert_eq!(cuda.name(), "onnxruntime_gpu-1.32.0-cp312-cp312-manylinux_2_28_x86_64.whl");
        for wheel in [&cpu, &cuda] {
            assert_eq!(wheel.files.last().unwrap().name, "libonnxruntime.so.1.32.0");
        }
        // The wheel's largest library has 282 MB.
        assert!(cuda.room > cuda.bytes + 317_000_000);
        assert_eq!(openvino.files.last().unwrap().name, "libonnxruntime.so.1.24.1");
        assert!(openvino.room > openvino.bytes + 159_000_000);
    }

    #[test]
    fn the_selected_build_is_used_or_else_an_installed_accelerated_one() {
        let cache = tempfile::tempdir().unwrap();
        let cache = cache.path();
        let put = |build| std::fs::create_dir_all(directory(cache, build).join("library")).unwrap();
        std::fs::create_dir_all(directory(cache, Build::Cuda)).unwrap();
        assert_eq!(selected(cache), Build::Cpu);
        put(Build::OpenVino);
        assert_eq!(selected(cache), Build::OpenVino);
        put(Build::Cuda);
        assert_eq!(selected(cache), Build::Cuda);
        let places = super::super::SearchPaths { cache: Some(cache.to_owned()), ..Default::default() };
        for build in [Build::OpenVino, Build::Cpu, Build::Cuda] {
            places.select(build).unwrap();
            assert_eq!(selected(cache), build);
        }
    }

    #[test]
    fn the_manual_steps_name_the_wheel_the_file_and_the_place() {
        let [_, wheel, cuda, _] = wheels();
        let steps = manual_steps(&wheel, Some(Path::new("/var/cache/lineside/onnxruntime/aarch64")));
        for part in [
            "--python-version 3.12 --platform manylinux_2_28_aarch64 onnxruntime==1.32.0\n",
            "onnxruntime-1.32.0-cp312-cp312-manylinux_2_28_aarch64.whl",
            "onnxruntime/capi/libonnxruntime.so.1.32.0 to /var/cache/lineside/onnxruntime/aarch64/",
        ] {
            assert!(steps.contains(part), "{part} in {steps}");
        }
        assert!(manual_steps(&wheel, None).contains("--onnxruntime"));
        let steps = manual_steps(&cuda, None);
        assert!(steps.contains("onnxruntime-gpu==1.32.0\n") && steps.contains("capi/lib* to"), "{steps}");
    }
}
