"""The places that outside programs come from. Each can install a program, and locate it."""

from __future__ import annotations

import asyncio
import fcntl
import os
import shutil
import sys
import tempfile
import tomllib
from dataclasses import dataclass
from pathlib import Path

from ops.soft_roce.fault import RigError, run
from ops.soft_roce.packages import INSTALL_LIMIT_S, download, install_missing, unpack_source

_ROOT = Path(__file__).resolve().parents[1]
FOLDER = _ROOT / "build" / "programs"
CHANNEL = "conda-forge"


class MissingProgramError(Exception):
    """A program is not installed, or cannot be installed. The message says how to get it."""


@dataclass(frozen=True)
class CondaForge:
    """A package of conda-forge, in an environment of its own."""

    package: str
    version: str
    companions: tuple[str, ...] = ()
    """Further packages, as `name=version`, or as `name` for the same version."""

    def __str__(self) -> str:
        return f"{self.package} {self.version} from conda-forge"

    def locate(self, name: str) -> Path | None:
        """Returns the pinned build. A second version of a program is named `PROGRAM@VERSION`."""
        program = self._prefix() / "bin" / name.partition("@")[0]
        return program if (self._prefix() / "installed").exists() else None

    def install(self) -> None:
        """Creates the environment, replacing one whose installation was interrupted."""
        shutil.rmtree(self._prefix(), ignore_errors=True)
        try:
            asyncio.run(asyncio.wait_for(self._create(), INSTALL_LIMIT_S))
        except Exception as error:  # The errors of rattler have no narrower base class.
            raise MissingProgramError(" ".join(str(error).split()) or repr(error)) from error
        (self._prefix() / "installed").touch()

    async def _create(self) -> None:
        import rattler  # It is large, and tests import this module only to find programs.

        cache = FOLDER / "cache"
        records = await rattler.solve(
            [CHANNEL],
            [
                it if "=" in it else f"{it}={self.version}"
                for it in (self.package, *self.companions)
            ],
            gateway=rattler.Gateway(cache_dir=cache / "index"),
            virtual_packages=rattler.VirtualPackage.detect(),
        )
        await rattler.install(records, self._prefix(), cache / "packages", show_progress=False)

    def _prefix(self) -> Path:
        return FOLDER.resolve() / f"{self.package}-{self.version}"


@dataclass(frozen=True)
class Debian:
    """A package of Debian. Choose one that starts no service."""

    package: str

    def __str__(self) -> str:
        return f"Debian's package {self.package}"

    def locate(self, name: str) -> Path | None:
        """Returns the program on PATH, wherever it came from."""
        return _on_path(name)

    def install(self) -> None:
        """Installs the package, which needs root."""
        if _on_path("apt-get") is None:
            raise MissingProgramError("this machine has no apt-get")
        install_missing((self.package,), lambda _: None)


@dataclass(frozen=True)
class UnpackedDebian:
    """A package of Debian that would start a service, and is therefore only unpacked."""

    package: str
    folder: str = "usr/bin"

    def __str__(self) -> str:
        return f"the programs in Debian's package {self.package}"

    def locate(self, name: str) -> Path | None:
        """Returns the unpacked program, or any on PATH."""
        unpacked = FOLDER.resolve() / self.package / self.folder / name
        return unpacked if unpacked.exists() else _on_path(name)

    def install(self) -> None:
        """Downloads and unpacks the package, which needs no root."""
        if _on_path("apt-get") is None:
            raise MissingProgramError("this machine has no apt-get")
        with tempfile.TemporaryDirectory(dir=FOLDER) as scratch:
            archive, files = download(self.package, Path(scratch)), Path(scratch) / "files"
            run(("dpkg-deb", "--extract", str(archive), str(files)), INSTALL_LIMIT_S)
            files.rename(FOLDER / self.package)


@dataclass(frozen=True)
class DebianSource:
    """A source package of Debian, for the test suite that its binary packages lack."""

    package: str
    build: tuple[str, ...] = ()
    """A command to run in its folder."""
    build_needs: tuple[str, ...] = ()
    """The packages that this command needs."""

    def __str__(self) -> str:
        return f"Debian's source package {self.package}"

    def locate(self, name: str) -> Path | None:
        """Returns the folder."""
        return self._folder() if (self._folder() / "installed").exists() else None

    def install(self) -> None:
        """Unpacks and builds the package, replacing one whose installation was interrupted."""
        install_missing(("dpkg-dev", *self.build_needs), lambda _: None)
        shutil.rmtree(self._folder(), ignore_errors=True)
        unpack_source(self.package, self._folder())
        if self.build:
            run(self.build, INSTALL_LIMIT_S, self._folder())
        (self._folder() / "installed").touch()

    def _folder(self) -> Path:
        return FOLDER.resolve() / f"{self.package}-source"


@dataclass(frozen=True)
class Wheel:
    """A Python package without its dependencies, in a folder to put on a child's PYTHONPATH."""

    package: str
    version: str
    is_built_here: bool = False
    """Whether its makers publish only a source archive."""
    python: str = ""
    """The version of Python to install it for, if it has no build for this one."""

    def __str__(self) -> str:
        return f"{self.package} {self.version} from PyPI"

    def locate(self, name: str) -> Path | None:
        """Returns the folder."""
        return self._folder() if (self._folder() / "installed").exists() else None

    def install(self) -> None:
        """Unpacks the wheel into the folder."""
        pip = (sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--upgrade")
        form = "--no-binary" if self.is_built_here else "--only-binary"
        wheel = (form, self.package, f"{self.package}=={self.version}")
        python = ("--python-version", self.python) if self.python else ()
        run((*pip, *python, "--target", str(self._folder()), *wheel), INSTALL_LIMIT_S)
        (self._folder() / "installed").touch()

    def _folder(self) -> Path:
        return FOLDER.resolve() / f"{self.package}-{self.version}"


@dataclass(frozen=True)
class SourceArchive:
    """One folder of a Python package's source archive, for files that its wheel lacks."""

    package: str
    version: str
    part: str
    """The folder's path within the archive's own top folder."""

    def __str__(self) -> str:
        return f"the source of {self.package} {self.version} from PyPI"

    def locate(self, name: str) -> Path | None:
        """Returns the folder."""
        return self._folder() / self._path() if (self._folder() / "installed").exists() else None

    def install(self) -> None:
        """Downloads the archive, and unpacks the folder."""
        pip = (sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", "--no-binary")
        with tempfile.TemporaryDirectory() as place:
            wanted = (self.package, f"{self.package}=={self.version}")
            run((*pip, *wanted, "--dest", place), INSTALL_LIMIT_S)
            self._folder().mkdir(exist_ok=True)
            unpack = ("tar", "--extract", "--file", str(next(Path(place).iterdir())), self._path())
            run(unpack, INSTALL_LIMIT_S, self._folder())
        (self._folder() / "installed").touch()

    def _path(self) -> str:
        return f"{self.package}-{self.version}/{self.part}"

    def _folder(self) -> Path:
        return FOLDER.resolve() / f"{self.package}-{self.version}-source"


@dataclass(frozen=True)
class Extra:
    """An environment with this one's packages, and one of Holdfast's extras as users get it."""

    extra: str
    pin: str
    """The release of one of its libraries, as `name==version`."""
    base: str = sys.prefix
    """The environment with the packages. An old release may need that of an older Python."""

    @property
    def package(self) -> str:
        """Names the folder."""
        return self.pin.replace("==", "-")

    def __str__(self) -> str:
        return f"the extra {self.extra} with {self.pin} from PyPI"

    def locate(self, name: str) -> Path | None:
        """Returns its Python."""
        folder = FOLDER.resolve() / self.package
        return folder / "bin" / "python" if (folder / "installed").exists() else None

    def install(self) -> None:
        """Creates the environment, and installs what pyproject.toml lists for the extra."""
        folder = FOLDER.resolve() / self.package
        base = _ROOT / self.base
        create = (str(base / "bin" / "python"), "-m", "venv", "--clear", "--without-pip")
        run((*create, str(folder)), INSTALL_LIMIT_S)
        (packages,), (ours,) = (it.glob("lib/python3*/site-packages") for it in (folder, base))
        (packages / "project.pth").write_text(f"import site; site.addsitedir({str(ours)!r})\n")
        project = tomllib.loads((_ROOT / "pyproject.toml").read_text())["project"]
        pip = (sys.executable, "-m", "pip", "--python", str(folder), "install", "--quiet")
        wanted = (self.pin, *project["optional-dependencies"][self.extra])
        run((*pip, "--no-compile", *wanted), INSTALL_LIMIT_S)
        (folder / "installed").touch()


@dataclass(frozen=True)
class Maven:
    """Jars of Maven Central with their dependencies, in a folder for `java -cp 'FOLDER/*'`."""

    package: str
    """Names the folder."""
    artifacts: tuple[str, ...]
    """Each is `group:artifact:version`."""

    def __str__(self) -> str:
        return f"{', '.join(self.artifacts)} from Maven Central"

    def locate(self, name: str) -> Path | None:
        """Returns the folder."""
        folder = FOLDER.resolve() / self.package
        return folder if (folder / "installed").exists() else None

    def install(self) -> None:
        """Copies the jars into the folder. It installs Maven and a JDK if they are missing."""
        if _on_path("mvn") is None or _on_path("javac") is None:
            install_missing(("maven", "default-jdk-headless"), lambda _: None)
        folder = FOLDER.resolve() / self.package
        folder.mkdir(exist_ok=True)
        names = "<groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version>".format
        needed = (f"<dependency>{names(*one.split(':'))}</dependency>" for one in self.artifacts)
        (folder / "pom.xml").write_text(
            f"<project><modelVersion>4.0.0</modelVersion>{names('holdfast', 'programs', 1)}"
            f"<dependencies>{''.join(needed)}</dependencies></project>"
        )
        copy = ("dependency:copy-dependencies", "-DoutputDirectory=.", "-DincludeScope=runtime")
        run(("mvn", "--batch-mode", "--quiet", *copy), INSTALL_LIMIT_S, folder)
        (folder / "installed").touch()


@dataclass(frozen=True)
class GoModules:
    """A module that requires packages of Go. Run `go build FILE` in its folder to import them."""

    package: str
    """Names the folder."""
    imports: tuple[str, ...]
    """Each is `path@version`."""

    def __str__(self) -> str:
        return f"the Go packages {', '.join(self.imports)}"

    def locate(self, name: str) -> Path | None:
        """Returns the folder."""
        folder = FOLDER.resolve() / self.package
        return folder if (folder / "installed").exists() else None

    def install(self) -> None:
        """Creates the module and compiles what it requires, with the Go toolchain on PATH."""
        folder = FOLDER.resolve() / self.package
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        run(("go", "mod", "init", "programs"), INSTALL_LIMIT_S, folder)
        run(("go", "get", *self.imports), INSTALL_LIMIT_S, folder)
        # This fills Go's cache. The first compilation takes longer than a test may wait.
        paths = (it.partition("@")[0] for it in self.imports)
        run(("go", "build", *paths), INSTALL_LIMIT_S, folder)
        (folder / "installed").touch()


@dataclass(frozen=True)
class Npm:
    """A package of npm with its dependencies, in a folder to put on a child's NODE_PATH."""

    package: str
    version: str

    def __str__(self) -> str:
        return f"{self.package} {self.version} from npm"

    def locate(self, name: str) -> Path | None:
        """Returns the folder."""
        return self._prefix() / "node_modules" if (self._prefix() / "installed").exists() else None

    def install(self) -> None:
        """Installs the package with the npm on PATH, without running its scripts."""
        npm = ("npm", "install", "--ignore-scripts", "--no-audit", "--no-update-notifier")
        wanted = f"{self.package}@{self.version}"
        run((*npm, "--prefix", str(self._prefix()), wanted), INSTALL_LIMIT_S)
        (self._prefix() / "installed").touch()

    def _prefix(self) -> Path:
        return FOLDER.resolve() / f"{self.package}-{self.version}"


@dataclass(frozen=True)
class Crate:
    """A program of crates.io."""

    package: str
    version: str

    def __str__(self) -> str:
        return f"{self.package} {self.version} from crates.io"

    def locate(self, name: str) -> Path | None:
        """Returns the program."""
        program = self._prefix() / "bin" / name
        return program if program.exists() else None

    def install(self) -> None:
        """Compiles the program, with the Rust toolchain on PATH."""
        wanted = ("--locked", "--quiet", f"{self.package}@{self.version}")
        run(("cargo", "install", "--root", str(self._prefix()), *wanted), INSTALL_LIMIT_S)

    def _prefix(self) -> Path:
        return FOLDER.resolve() / f"{self.package}-{self.version}"


Source = (
    CondaForge
    | Crate
    | Debian
    | DebianSource
    | Extra
    | GoModules
    | Maven
    | Npm
    | SourceArchive
    | UnpackedDebian
    | Wheel
)


def install_once(name: str, source: Source) -> None:
    """Installs a program unless it is there, also if several processes ask at once."""
    if source.locate(name):
        return
    FOLDER.mkdir(parents=True, exist_ok=True)
    with (FOLDER / f"{source.package}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # The holder's installation has a time limit.
        if source.locate(name):
            return
        print(f"installing {source}", flush=True)
        try:
            source.install()
        except (MissingProgramError, RigError) as error:
            raise MissingProgramError(f"cannot install {name} ({source}): {error}") from error


def _on_path(name: str) -> Path | None:
    found = shutil.which(name, path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin")
    return Path(found) if found else None
