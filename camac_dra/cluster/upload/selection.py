"""Choose the files of the user's folders that are uploaded; git applies the ignore files."""

import math
import os
import re
import subprocess
import tempfile
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Set
from dataclasses import dataclass, field
from enum import Enum
from fnmatch import fnmatchcase
from pathlib import Path

from camac_dra.utils.errors import ConfigurationError, format_some_names
from camac_dra.utils.upload.manifest import is_readable
from camac_dra.utils.upload.user_code import OWN_PACKAGE

MAX_BYTES = 90 * 2**20  # they pass through the memory of Ray's head
BLOCK_BYTES = 4096  # the least that a file counts, which also limits their number
UNNEEDED_NAMES = (".git", ".gitignore", ".rayignore", ".*_cache", "__pycache__", "*.pyc")
# Besides hidden files. Ray's launcher leaves its private key and configuration in the home folder.
# .rsync-exclude, cluster/job.yaml and cluster/Dockerfile.dockerignore repeat these names.
CREDENTIAL_NAMES = (
    *("*.pem", "*.pem.*", "*.key", "*.key.*", "*.p8", "*.p12", "*.pfx", "*.ppk", "*.jks", "*.keystore"),
    *("*.keytab", "*.kdbx", "id_rsa*", "id_dsa*", "id_ecdsa*", "id_ed25519*", "*_key", "*private?key*"),
    *("*api?key*", "*apikey*", "key.json", "*credentials*", "secret", "secret.*", "secrets.*", "_netrc"),
    *("client?secret*", "token", "token.*", "*_token", "*_token.txt", "*_token.json", "password*.txt"),
    *("*.env", "*.env.*", "service*account*.json", "*accesskeys.csv", "rootkey.csv", "kaggle.json"),
    *("*kubeconfig*", "kube?config*", "*.tfstate*", "*.tfvars", "ray_bootstrap_*"),
)
CREDENTIAL_FOLDERS = ("secrets", "credentials")  # each of their files is a credential
PRIVATE_KEY = re.compile(
    rb"BEGIN [A-Z0-9 ]*PRIVATE KEY"  # PEM, OpenSSH and PGP, also inside JSON or YAML
    rb"|PuTTY-User-Key-File-|AGE-SECRET-KEY-1|client-key-data|\ncurrent-context:"  # and kubeconfigs
    rb"|\A\x30(?:[\x20-\x7f]|\x81.|\x82..)\x02\x01[\x00\x01\x03][\x02\x04\x30]",  # DER: a sequence, a version
    re.DOTALL,
)
KEY_SEARCH_BYTES = 2**18  # at the start of a file
RUNS = "runs"  # in the current folder
# The contents that mark a run, a virtual environment and a conda environment.
GENERATED_CONTENTS = (("provenance.json", "config.yaml"), ("pyvenv.cfg",), ("conda-meta",))
_UNPORTABLE = re.compile(r"[\\\ud800-\udfff]")  # Ray's archives hold no backslash, and only valid UTF-8


class Omission(Enum):
    """Why a file or folder stays behind, in words for the user."""

    UNNEEDED = "as unneeded"
    PRIVATE = "as hidden files or credentials"
    GENERATED = "as runs or virtual environments"
    IGNORED = "because of .gitignore or .rayignore"
    TOO_LARGE = "because of the size limit"


@dataclass
class Selection:
    """Files with their sizes in bytes, the folders that hold them, and the outermost paths left out.

    ``data`` has the data files that are uploaded apart from any folder.
    """

    files: dict[Path, int] = field(default_factory=dict)
    folders: set[Path] = field(default_factory=set)
    omitted: dict[Path, Omission] = field(default_factory=dict)
    data: dict[Path, int] = field(default_factory=dict)

    def __contains__(self, path: Path) -> bool:
        return path in self.files or path in self.folders

    def describe_omitted(self) -> list[str]:
        """Return a line for each reason for which files are left out that a worker might need."""
        lines = []
        for reason in Omission:
            paths = [
                str(path) for path, why in self.omitted.items() if why is reason and path not in self.data
            ]
            if paths and reason is not Omission.UNNEEDED:
                lines.append(f"Not uploaded, {reason.value}: {format_some_names(paths)}")
        return lines


def select_files(roots: Collection[Path], code: Set[Path], wanted: Set[Path], data: Set[Path]) -> Selection:
    """Return the files to upload. One that is listed itself stays behind if it does not fit.

    Args:
        roots: the folders to search.
        code: the files of the user's modules, which no rule excludes. The folders around them stay excluded.
        wanted: the files and whole folders to upload from the roots, unless a rule excludes them. A hidden
            file or a credential is uploaded only if it is listed itself.
        data: the scenario's data files, which are uploaded from anywhere.

    Raises:
        ConfigurationError: the home folder is wanted, the folders exceed `MAX_BYTES`, or git is missing.
    """
    selection = Selection(folders=set(roots))
    listed = (wanted | data) - code
    room = MAX_BYTES
    for root in roots:
        inner = [other for other in roots if other != root and other.is_relative_to(root)]
        own_code = {path for path in code if not any(map(path.is_relative_to, inner))}
        for path, omission in _walk(root, own_code, wanted):
            if omission is not None:
                selection.omitted[path] = omission
            elif path.is_dir():
                selection.folders.add(path)
            elif path not in selection.files:
                selection.files[path] = path.stat().st_size
                room -= 0 if path in listed else max(selection.files[path], BLOCK_BYTES)
                if room < 0:
                    raise _too_large(selection, root)
    selection.data = {file: file.stat().st_size for file in data if file not in selection}
    sizes = selection.files | selection.data
    for file in sorted(sizes.keys() & listed, key=lambda file: (sizes[file], file)):
        if (room := room - sizes[file]) < 0:
            del (selection.data if file in selection.data else selection.files)[file]
            selection.omitted[file] = Omission.TOO_LARGE
    return selection


def _too_large(selection: Selection, root: Path) -> ConfigurationError:
    totals: Counter[str] = Counter()
    for file, size in selection.files.items():
        name = file.relative_to(root).parts[0] if file.is_relative_to(root) else str(file)
        totals[name] += max(size, BLOCK_BYTES)
    largest = format_some_names(name for name, _ in totals.most_common())
    return ConfigurationError(
        f"The upload exceeds {size_text(MAX_BYTES)}. The largest parts in {root} are {largest}. List them in "
        "its .rayignore. Other nodes can then read them from a shared folder, or from their own copy at a "
        "path that the settings name"
    )


def holds_home(folder: Path) -> bool:
    """Return whether ``folder`` is the home folder or encloses it."""
    return Path(os.path.realpath(os.path.expanduser("~"))).is_relative_to(os.path.realpath(folder))


def is_private(path: Path) -> bool:
    """Return whether ``path`` is hidden, is named like a credential, or is a file with a private key."""
    target = path.resolve()
    names = {path.name, *({*target.parts} - {*path.parent.resolve().parts})}  # a link may lead into ~/.ssh
    if any(name[:1] == "." for name in names) or _has_credential_name(path) or _has_credential_name(target):
        return True
    if not is_readable(path):
        return False
    with path.open("rb") as file:
        return PRIVATE_KEY.search(file.read(KEY_SEARCH_BYTES)) is not None


def _has_credential_name(path: Path) -> bool:
    name = path.name.lower()
    is_searched = name in CREDENTIAL_FOLDERS and os.path.isdir(path)  # the settings may name a file in it
    is_usual = not is_searched and any(fnmatchcase(name, pattern) for pattern in CREDENTIAL_NAMES)
    return is_usual or path.parent.name.lower() in CREDENTIAL_FOLDERS


def standard_omission(path: Path) -> Omission | None:
    """Return why ``path`` stays behind by default in any project, or None if it may be uploaded."""
    if any(map(path.match, UNNEEDED_NAMES)) or path == OWN_PACKAGE:
        return Omission.UNNEEDED
    if is_private(path) or (path.is_symlink() and holds_home(path)):
        return Omission.PRIVATE
    is_generated = os.path.isdir(path) and (
        path == Path.cwd() / RUNS
        or any(all(os.path.exists(path / name) for name in names) for names in GENERATED_CONTENTS)
    )
    return Omission.GENERATED if is_generated else None


def size_text(size: int) -> str:
    """Return a number of bytes in KiB or MiB, rounded up."""
    return f"{math.ceil(size / 2**20):,} MiB" if size >= 2**23 else f"{math.ceil(size / 2**10):,} KiB"


def _walk(root: Path, code: Set[Path], wanted: Set[Path]) -> Iterator[tuple[Path, Omission | None]]:
    """Yield the paths below ``root``, following links, each with any reason why it stays behind."""
    homes = set(filter(holds_home, wanted))
    if any(home.is_relative_to(root) for home in homes):
        raise ConfigurationError(
            f"The settings name {min(homes)}, but the home folder is never uploaded whole. Move the files "
            "that the run needs to a subfolder, and name that"
        )
    wanted = code | (wanted - homes)
    towards_code, towards_wanted = _with_parents(code), _with_parents(wanted)
    if root not in towards_wanted and wanted.isdisjoint(root.parents):
        return
    with tempfile.TemporaryDirectory() as mirror:
        rules = IgnoreRules(root, Path(mirror))
        folders: dict[Path, Omission | None] = {root: None}  # of one depth, so that git is asked once for all
        while paths := [path for folder in folders for path in _children(folder, root)]:
            ignored, included = rules.match(paths)
            parents, folders = folders, {}
            for path in paths:
                is_wanted = path in towards_wanted or not wanted.isdisjoint(path.parents)
                omission = standard_omission(path) if is_wanted else Omission.UNNEEDED
                if omission is Omission.PRIVATE and (path in included or (path in wanted and path.is_file())):
                    omission = None
                omission = omission or (Omission.IGNORED if path in ignored else parents[path.parent])
                yield path, None if path in towards_code else omission
                if path.is_dir() and (omission is None or path in towards_code):
                    rules.enter(path)
                    folders[path] = omission


def _children(folder: Path, root: Path) -> list[Path]:
    """Return the readable files and folders in ``folder``, except links that lead in a circle."""
    around = {os.path.realpath(path) for path in (folder, *folder.parents) if path.is_relative_to(root)}
    return [
        path
        for path in sorted(folder.iterdir() if os.access(folder, os.R_OK) else ())
        if (os.path.isfile(path) or (os.path.isdir(path) and os.path.realpath(path) not in around))
        and os.access(path, os.R_OK)
        and not _UNPORTABLE.search(path.name)
    ]


def _with_parents(paths: Iterable[Path]) -> set[Path]:
    return {parent for path in paths for parent in (path, *path.parents)}


class IgnoreRules:
    """The rules for the paths below ``root``, mirrored in the empty folder ``mirror``.

    Git reads no ``.rayignore``, follows no link and needs a repository, so it is asked about the mirror.
    Rules of an enclosing repository count, unless they ignore the current folder, which the user has chosen.
    """

    def __init__(self, root: Path, mirror: Path) -> None:
        self._mirror = mirror
        self._git_lines: dict[Path, int] = {}  # in each file of the mirror, before those of .rayignore
        top = next((path for path in (root, *root.parents) if os.path.exists(path / ".git")), root)
        for folder in reversed([path for path in (root, *root.parents) if path.is_relative_to(top)]):
            if Path.cwd().is_relative_to(folder) and self.match([folder])[0]:
                while self._git_lines:
                    self._git_lines.popitem()[0].unlink()
            self.enter(folder)

    def enter(self, folder: Path) -> None:
        """Add the rules that ``folder`` states. Its ``.rayignore`` overrides git's."""
        of_git = [line for file in _git_files(folder) for line in _read_lines(folder / file)]
        if lines := of_git + _read_lines(folder / ".rayignore"):
            file = self._mirrored(folder) / ".gitignore"
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(b"\n".join(lines))
            self._git_lines[file] = len(of_git)

    def match(self, paths: Iterable[Path]) -> tuple[set[Path], set[Path]]:
        """Return the ignored ``paths``, and those that a ``.rayignore`` takes back in by their exact name."""
        ignored: set[Path] = set()
        included: set[Path] = set()
        if not self._git_lines:
            return ignored, included
        originals = {str(self._mirrored(path)): path for path in paths}
        for mirrored, path in originals.items():
            if os.path.isdir(path):  # some patterns match only folders
                os.makedirs(mirrored, exist_ok=True)
        repository = "--git-dir=.git", "--work-tree=.", "-c", f"core.excludesFile={os.devnull}"
        _git(self._mirror, *repository, "init", "--template=")
        query = "check-ignore", "--no-index", "--verbose", "--stdin", "-z"
        fields = _git(self._mirror, *repository, *query, stdin="\0".join(originals)).split("\0")
        for start in range(0, len(fields) - 1, 4):
            file, line, pattern, mirrored = fields[start : start + 4]
            path = originals[mirrored]
            if not pattern.startswith("!"):
                ignored.add(path)
            elif Path(pattern[1:]).name == path.name and int(line) > self._git_lines[self._mirror / file]:
                included.add(path)
        return ignored, included

    def _mirrored(self, path: Path) -> Path:
        return self._mirror.joinpath("root", *path.parts[1:])


def _git_files(folder: Path) -> list[str]:
    """Return git's ignore files for ``folder``. A later one overrides an earlier one."""
    if not os.path.exists(folder / ".git"):
        return [".gitignore"]
    settings = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    personal = _git(folder, "config", "--path", "core.excludesFile", check=False).strip()
    local = _git(folder, "rev-parse", "--git-path", "info/exclude", check=False).strip()
    return [personal or f"{settings}/git/ignore", local or ".git/info/exclude", ".gitignore"]


def _git(folder: Path, *arguments: str, stdin: str = "", check: bool = True) -> str:
    """Return git's output. The exit code 1, which means that nothing was found, passes the ``check``."""
    command, names = ["git", *arguments], os.fsencode(stdin)
    try:
        done = subprocess.run(command, cwd=folder, input=names, capture_output=True, check=False, timeout=30)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise ConfigurationError(f"Install git, which the upload needs for ignore files: {error}") from None
    if check and done.returncode not in (0, 1):
        raise ConfigurationError(f"git check-ignore failed: {os.fsdecode(done.stderr).strip()}")
    return os.fsdecode(done.stdout)


def _read_lines(file: Path) -> list[bytes]:
    return file.read_bytes().removeprefix(b"\xef\xbb\xbf").splitlines() if is_readable(file) else []
