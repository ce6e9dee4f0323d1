"""Where the driver's files are in a worker's working directory."""

from dataclasses import dataclass
from pathlib import Path, PurePosixPath

from camac_dra.cluster.upload.selection import holds_home, standard_omission
from camac_dra.utils.job_paths import job_folder
from camac_dra.utils.upload.user_code import UserCode

OTHER_FOLDERS = "_camac_dra_folders"  # holds the code that is outside the current folder


@dataclass(frozen=True)
class Layout:
    """The folders that make up the working directory.

    Attributes:
        targets: the place of each folder in it. The first is the working directory itself.
        whole: the folders, at or below those, that are uploaded with all their files. None of them
            is the home folder, or encloses it.
        is_jobs: whether a Ray job has uploaded the working directory already.
    """

    targets: dict[Path, PurePosixPath]
    whole: set[Path]
    is_jobs: bool = False

    @classmethod
    def of(cls, code: UserCode) -> Layout:
        """Return the layout that holds the current folder and ``code``."""
        here = Path.cwd()
        uploaded = job_folder()
        if uploaded is not None and all(root.is_relative_to(uploaded) for root in code.import_roots):
            return cls({uploaded: PurePosixPath()}, set(), is_jobs=True)
        targets = {here: PurePosixPath()}
        whole = set()
        for root in sorted(code.import_roots, key=lambda root: len(root.parts)):
            if not any(_is_reachable(root, folder) for folder in targets):
                targets[root] = PurePosixPath(OTHER_FOLDERS, str(len(targets)))
            if not holds_home(here) and _is_reachable(root, here):
                whole.add(here)
            elif not holds_home(root):
                whole.add(root)
            else:  # only the packages that are imported from it
                whole |= {path for path in code.packages if path.parent == root and not holds_home(path)}
        return cls(targets, whole)

    def targets_of(self, path: Path) -> list[PurePosixPath]:
        """Return the places of a path in the working directory; two if a folder encloses the current one."""
        folders = sorted(filter(path.is_relative_to, self.targets), key=lambda folder: -len(folder.parts))
        return [
            self.targets[folder].joinpath(*path.relative_to(folder).parts)
            for folder in folders
            if _is_reachable(folders[0], folder)
        ]


def _is_reachable(path: Path, folder: Path) -> bool:
    """Return whether ``path`` is in ``folder``, and not inside a virtual environment or the like there."""
    between = (path, *path.parents)[: len(path.parts) - len(folder.parts)]
    return path.is_relative_to(folder) and not any(map(standard_omission, between))
