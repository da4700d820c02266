//! What is installed: one version, one wheel, with its hashes.

use std::{ffi::OsString, path::Path, time::Duration};

/// The slowest line that a download is waited for on.
const BYTES_PER_SECOND_MIN: u64 = 50_000;

/// How long any download may take.
const PATIENCE_MIN: Duration = Duration::from_secs(600);

/// A package of the index, and what people are told of it.
#[derive(Debug, PartialEq, Eq)]
pub struct Package {
    /// What people call it.
    pub title: &'static str,
    /// What its file is: a library, a program.
    pub kind: &'static str,
    /// Its name in the index.
    pub name: &'static str,
    /// The one version that is taken.
    pub version: &'static str,
    /// For which machines there is a wheel.
    pub platforms: &'static str,
    /// How much room installing takes.
    pub room: &'static str,
}

/// The wheel of a package for one machine.
#[derive(Debug, PartialEq, Eq)]
pub struct Wheel {
    /// The package.
    pub package: &'static Package,
    /// Its name in the index where it is not the package's own: a build of the same thing.
    pub build: Option<&'static str>,
    /// The Python that pip is told: its version, and its ABI, `none` for any.
    pub python: (&'static str, &'static str),
    /// The platform that pip is told, in the words of wheel names.
    pub platform: String,
    /// The end of its file's name: for which Pythons and platforms it is.
    pub tags: String,
    /// SHA-256 of the wheel.
    pub sha256: &'static str,
    /// Length of the wheel.
    pub bytes: u64,
    /// Room that the cache's disk must have while it is installed.
    pub room: u64,
    /// What is taken out of it. The last file is the one that is asked for: where it is, all are.
    pub files: Vec<PackageFile>,
}

/// A file of a wheel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackageFile {
    /// Where it lies in the wheel.
    pub member: String,
    /// Its name in the cache.
    pub name: String,
    /// Its SHA-256.
    pub sha256: &'static str,
    /// Whether it is a program.
    pub is_executable: bool,
}

impl Wheel {
    /// Its name in the index.
    pub fn package_name(&self) -> &'static str {
        self.build.unwrap_or(self.package.name)
    }

    /// Its file's name.
    pub fn name(&self) -> String {
        let name = self.package_name().replace('-', "_");
        format!("{name}-{}-{}.whl", self.package.version, self.tags)
    }

    /// How long the download may take.
    pub(crate) fn patience(&self) -> Duration {
        PATIENCE_MIN.max(Duration::from_secs(self.bytes / BYTES_PER_SECOND_MIN))
    }

    /// What a requirements file says, so that pip takes this file and no other.
    pub(crate) fn requirement(&self) -> String {
        format!("{}=={} --hash=sha256:{}\n", self.package_name(), self.package.version, self.sha256)
    }

    /// The arguments for pip: fetch the wheel of the requirements file into a directory.
    ///
    /// Where from is pip's business: the machine's own index, mirror, proxy and certificates count.
    pub(crate) fn arguments(&self, requirements: &Path, into: &Path) -> Vec<OsString> {
        let (python, abi) = self.python;
        let fixed =
            ["download", "--quiet", "--no-input", "--disable-pip-version-check", "--progress-bar", "off"];
        // Two more tries bear a weak line, and a machine without a network knows it soon.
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

    /// What a person does on a machine with a network, to bring the files that match `files` here, to `target`.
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
    fn pip_is_told_one_file_and_where_it_goes_and_no_host() {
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
    fn a_large_wheel_has_more_time() {
        let mut wheel = tool();
        assert_eq!(wheel.patience(), PATIENCE_MIN);
        wheel.bytes = 250_000_000;
        assert_eq!(wheel.patience(), Duration::from_secs(5000));
    }
}
