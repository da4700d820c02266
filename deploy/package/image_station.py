"""Fills a directory with the layer that the image for stations adds: ffmpeg, Aravis and the libraries that they load.

    image_station.py MACHINE ARCHITECTURE CACHE DIRECTORY      for example: image_station.py x86_64 amd64 target/apt layer

The files are those of Debian's newest packages, which are downloaded into CACHE. Nothing is installed, and none of them
is run, so this needs neither root nor a machine of that architecture.
"""

import pathlib
import re
import shutil
import subprocess
import sys
import tempfile

APT = pathlib.Path(__file__).with_name("apt")
PACKAGES = ["ffmpeg", "aravis-tools-cli"]
# The second one loads Aravis's library, as Lineside does.
PROGRAMS = ["ffmpeg", "arv-tool-0.8"]


def main(machine: str, architecture: str, cache: pathlib.Path, tree: pathlib.Path) -> None:
    """As image-base does, it names each file's package in /var/lib/dpkg/status.d."""
    archives = download(architecture, cache)
    # One directory that the loader searches: no script has made Debian's alternatives, or the loader's cache.
    libraries = f"lib/{machine}-linux-gnu"
    with tempfile.TemporaryDirectory(dir=tree.parent) as work:
        root = pathlib.Path(work)
        owners = {root / name: archive for archive in archives for name in unpack(archive, root)}
        by_name = {path.name: path for path in owners if f"/{libraries}/" in str(path)}
        files = {f"usr/bin/{name}": root / "usr/bin" / name for name in PROGRAMS}
        unread = list(files.values())
        while unread:
            for name in re.findall(r"\(NEEDED\).*\[(.+)\]", output("readelf", "--dynamic", unread.pop())):
                if f"{libraries}/{name}" not in files:
                    files[f"{libraries}/{name}"] = by_name[name]
                    unread.append(by_name[name])
        # The C library replaces the base's, which may be older, and works only with its own loader.
        (loader,) = re.findall(r"interpreter: /(.+)\]", output("readelf", "--program-headers", files["usr/bin/ffmpeg"]))
        files[loader] = by_name[pathlib.Path(loader).name]

        for archive in {owners[path] for path in files.values()}:
            package = archive.name.partition("_")[0]
            files[f"usr/share/doc/{package}/copyright"] = root / f"usr/share/doc/{package}/copyright"
            write(tree / "var/lib/dpkg/status.d" / package, output("dpkg-deb", "--field", archive))
        for name, path in files.items():
            if not path.resolve().is_relative_to(root.resolve()):
                sys.exit(f"error: {name} of Debian's packages is a link to this machine's {path.resolve()}")
            (tree / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(path, tree / name)
    # The copyright files refer to them.
    shutil.copytree("/usr/share/common-licenses", tree / "usr/share/common-licenses")


def download(architecture: str, cache: pathlib.Path) -> list[pathlib.Path]:
    """The files of PACKAGES and of all that they depend on."""
    apt = [APT, cache, architecture, "apt-get", "-qq", "-o", "Acquire::Retries=5"]
    install = [*apt, "install", "--download-only", "--no-install-recommends", *PACKAGES]
    output(*apt, "update")
    # With an empty cache, apt lists all files, and not only those that it lacks.
    (cache / "empty/partial").mkdir(parents=True, exist_ok=True)
    listed = output(*install, "--print-uris", "-o", f"Dir::Cache::Archives={cache.resolve()}/empty")
    output(*install)
    return sorted(cache / "cache/archives" / line.split()[1] for line in listed.splitlines())


def unpack(archive: pathlib.Path, root: pathlib.Path) -> list[str]:
    """Returns the paths of the package's files."""
    return [name for name in output("dpkg-deb", "--vextract", archive, root).splitlines() if not name.endswith("/")]


def write(file: pathlib.Path, text: str) -> None:
    """Also makes the file's directory."""
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)


def output(*command: object) -> str:
    """What a command prints that has to succeed."""
    return subprocess.check_output([str(word) for word in command], text=True)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], pathlib.Path(sys.argv[3]), pathlib.Path(sys.argv[4]))
