//! Describes a pinned package: one version, one wheel, and its hashes.

use std::{ffi::OsString, path::Path, time::Duration};

/// The slowest download rate that the timeout allows for.
const BYTES_PER_SECOND_MIN: u64 = 50_000;

/// The shortest download timeout.
const DOWNLOAD_TIMEOUT_MIN: Duration = Duration::from_secs(600);

/// A package in the index, and the texts that describe it in messages.
#[derive(Debug, PartialEq, Eq)]
pub struct Package {
    /// The display name.
    pub title: &'static str,
    /// The kind of file that it provides, such as "library" or "program".
    pub kind: &'static str,
    /// The package's name in the index.
    pub name: &'static str,
    /// The pinned version.
    pub version: &'static str,
    /// A sentence that names the platforms with a wheel.
    pub platforms: &'static str,
    /// A sentence that states the disk space needed to install it.
    pub room: &'static str,
}

/// The wheel of a package for one machine.
#[derive(Debug, PartialEq, Eq)]
pub struct Wheel {
    /// The package.
    pub package: &'static Package,
    /// The name in the index, if this is a variant build that is published under another name than the package.
    pub build: Option<&'static str>,
    /// The Python version and ABI that are passed to pip. The ABI `none` matches any.
    pub python: (&'static str, &'static str),
    /// The platform tag that is passed to pip.
    pub platform: String,
    /// The compatibility tags at the end of the wheel's file name.
    pub tags: String,
    /// SHA-256 of the wheel.
    pub sha256: &'static str,
    /// The size of the wheel.
    pub bytes: u64,
    /// The free space that the cache's disk needs during installation, in bytes.
    pub room: u64,
    /// The files to extract. The last is the main file: if it exists, so do all others.
    pub files: Vec<PackageFile>,
}

/// A file of a wheel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackageFile {
    /// The file's path within the wheel.
    pub member: String,
    /// The file's name in the cache.
    pub name: String,
    /// The file's SHA-256 hash.
    pub sha256: &'static str,
    /// Whether the file is executable.
    pub is_executable: bool,
}

impl Wheel {
    /// Returns the wheel's package name in the index.
    pub(crate) fn package_name(&self) -> &'static str {
        self.build.unwrap_or(self.package.name)
    }

    /// Returns the wheel's file name.
    pub fn name(&self) -> String {
        let name = self.package_name().replace('-', "_");
        format!("{name}-{}-{}.whl", self.package.version, self.tags)
    }

    /// Returns the download timeout, which grows with the wheel's size.
    pub(crate) fn download_timeout(&self) -> Duration {
        DOWNLOAD_TIMEOUT_MIN.max(Duration::from_secs(self.bytes / BYTES_PER_SECOND_MIN))
    }

    /// Returns the requirements file's line, which pins the version and the hash.
    pub(crate) fn requirement(&self) -> String {
        format!("{}=={} --hash=sha256:{}\n", self.package_name(), self.package.version, self.sha256)
    }

    /// Returns the pip arguments that download the wheel in `requirements` to the directory `into`.
    ///
    /// The arguments name no source, so the machine's own index, mirror, proxy and certificates apply.
    pub(crate) fn arguments(&self, requirements: &Path, into: &Path) -> Vec<OsString> {
        let (python, abi) = self.python;
        let fixed =
            ["download", "--quiet", "--no-input", "--disable-pip-version-check", "--progress-bar", "off"];
        // Two retries tolerate a flaky link, and still fail quickly on a machine without a network.
        let bounded = ["--retries", "2"];
        let exact = ["--no-deps", "--only-binary", ":all:", "--require-hashes", "--implementation", "cp"];
        let mut arguments: Vec<OsString> =
            [&fixed[..], &bounded, &exact].concat().into_iter().map(Into::into).collect();
        let machine = ["--python-version", python, "--abi", abi, "--platform", &self.platform];
        arguments.extend(machine.map(OsString::from));
        let paths = [("--dest", into), ("--requirement", requirements)];
        arguments.extend(paths.into_iter().flat_map(|(flag, path)| [flag.into(), path.into()]));
        arguments
    }

    /// Returns instructions to download the wheel on another machine, and copy the files that match `files` to
    /// `target`.
    pub fn manual(&self, files: &str, target: &str) -> String {
        format!(
            "by hand, with a machine that has a network:\n\
             1. python3 -m pip download --no-deps --only-binary :all: --python-version {} --platform {} {}=={}\n\
             2. python3 -m zipfile -e {} unpacked\n\
             3. copy unpacked/{files} to {target}",
            self.python.0,
            self.platform,
            self.package_name(),
            self.package.version,
            self.name(),
        )
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    static TOOL: Package = Package {
        title: "Tool",
        kind: "program",
        name: "tool-bin",
        version: "1.2.3",
        platforms: "it is made for Linux",
        room: "3 MB are needed",
    };

    pub(crate) fn tool() -> Wheel {
        Wheel {
            package: &TOOL,
            build: None,
            python: ("3.12", "none"),
            platform: "manylinux_2_28_x86_64".into(),
            tags: "py3-none-manylinux_2_28_x86_64.musllinux_1_2_x86_64".into(),
            sha256: "abcd",
            bytes: 1_000_000,
            room: 0,
            files: vec![PackageFile {
                member: "scripts/tool".into(),
                name: "tool-1.2.3".into(),
                sha256: "ef01",
                is_executable: true,
            }],
        }
    }

    #[test]
    fn pip_arguments_pin_one_wheel_and_name_no_host() {
        let wheel = tool();
        let arguments = wheel.arguments(Path::new("/w/requirements.txt"), Path::new("/w/wheel"));
        let line = arguments.iter().map(|argument| argument.to_str().unwrap()).collect::<Vec<_>>().join(" ");
        assert_eq!(
            line,
            "download --quiet --no-input --disable-pip-version-check --progress-bar off --retries 2 --no-deps \
             --only-binary :all: --require-hashes --implementation cp --python-version 3.12 --abi none --platform \
             manylinux_2_28_x86_64 --dest /w/wheel --requirement /w/requirements.txt"
        );
        assert!(!line.contains("://") && !wheel.requirement().contains("://"));
        assert_eq!(wheel.requirement(), "tool-bin==1.2.3 --hash=sha256:abcd\n");
        assert_eq!(wheel.name(), "tool_bin-1.2.3-py3-none-manylinux_2_28_x86_64.musllinux_1_2_x86_64.whl");
    }

    #[test]
    fn large_wheel_has_a_longer_timeout() {
        let mut wheel = tool();
        assert_eq!(wheel.download_timeout(), DOWNLOAD_TIMEOUT_MIN);
        wheel.bytes = 250_000_000;
        assert_eq!(wheel.download_timeout(), Duration::from_secs(5000));
    }
}
