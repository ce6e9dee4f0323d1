"""Packaging of CAMAC-DRA. ``requirements.txt`` pins the exact versions that it is tested with."""

import re
import sys
from pathlib import Path
from runpy import run_path

from setuptools import find_packages, setup
from setuptools.command.egg_info import egg_info

if sys.version_info < (3, 14):  # noqa: UP036 (pip runs this file before it reads python_requires)
    sys.exit("CAMAC-DRA needs Python 3.14")

ROOT = Path(__file__).parent
VERSION = re.search(
    r'^__version__ = "(.+)"$', (ROOT / "camac_dra" / "__init__.py").read_text(), re.MULTILINE
)[1]

# Libraries of third-party environments, each an extra. environment/third_party/factory.py names them.
# A minor release of PettingZoo or mpe2 removes old versions of environments, which configurations name.
ENVIRONMENTS = {
    "pettingzoo": ["pettingzoo>=1.27,<1.29"],  # the first with make
    "mpe2": ["mpe2>=1.2,<1.3"],  # also installs pygame-ce, which PettingZoo's own environments need
    "lbforaging": ["lbforaging>=2.0"],
    "rware": ["rware>=2.0"],
    "vmas": ["vmas>=1.5.2"],
}
ONNX = ["onnx>=1.24", "onnxscript>=0.7", "onnxruntime>=1.32"]  # for the command export
TEST = [
    "pytest>=9",
    "pytest-timeout>=2.4",
    "pytest-cov>=7",
    "hypothesis>=6.100",
    "import-linter>=2.18",
    "simpy>=4.1",
    *ONNX,
    *(requirement for extra in ENVIRONMENTS.values() for requirement in extra),
]
DEV = [*TEST, "ruff>=0.15", "mypy>=1.18", "types-PyYAML", "pandas-stubs"]


class RecordCommit(egg_info):
    """Record the git commit in the package metadata, so that an installed package can report it."""

    def run(self):  # noqa: D102 (documented in the base class)
        super().run()
        sys.path.insert(0, str(ROOT))
        commit = run_path(str(ROOT / "camac_dra" / "utils" / "machine.py"))["commit_of"](ROOT / "setup.py")
        recorded = ROOT / "camac_dra.egg-info" / "commit.txt"
        if commit is None and (ROOT / "PKG-INFO").exists() and recorded.exists():  # a source distribution
            commit = recorded.read_text()
        if commit is not None:
            self.write_file("commit", str(Path(self.egg_info) / "commit.txt"), commit)


setup(
    name="camac-dra",
    version=VERSION,
    description="Cooperating agents that share scarce resources: training and coordination on Ray",
    long_description=(ROOT / "README.md").read_text(encoding="utf-8"),
    long_description_content_type="text/markdown",
    author="Mudd Sair Sharif and contributors",
    license="MIT",
    license_files=["LICENSE"],
    packages=[*find_packages(include=["camac_dra", "camac_dra.*"]), "camac_dra.configs"],
    package_dir={"camac_dra.configs": "rllib_configs"},
    package_data={
        "camac_dra": [
            "py.typed",
            "**/*.pyi",  # lazy_loader reads them
            "**/*.csv",
            "**/*.csv.gz",
            "**/*.json",
            "**/*.md",
            "**/*.npz",
            "**/LICENSE*",
            "**/*.html",
            "**/*.css",
            "**/*.svg",
            "models/pretrained/*/*",
        ],
        "camac_dra.configs": ["*.yaml", "*.json"],
    },
    # Ray has no build for Python 3.15 yet, and networkx excludes 3.14.1.
    python_requires=">=3.14,!=3.14.1,<3.15",
    install_requires=[
        # The versions that the tests pass with; before changing a range, see docs/development.md.
        "ray[rllib,default]>=2.61,<2.62",
        "torch>=2.9",
        "numpy>=2.3",
        "numba>=0.68,<0.69",  # utils/compilation*.py use private options and classes
        "scipy>=1.16",
        "cloudpickle>=3.0",
        "highspy>=1.16",
        "pandas>=3.0",
        "pyarrow>=22",
        "python-calamine>=0.12",
        "charset-normalizer>=3.4",
        "packaging>=24.2",
        "filelock>=3.30",  # the first with lock_descriptor
        "lazy-loader>=0.4",
        "networkx>=3.5",
        "h5py>=3.14",
        "pydantic>=2.12,<3",
        "pyyaml>=6.0",
        "jinja2>=3.1",
        "gymnasium==1.2.2",
        "tensorboard>=2.21",  # 2.20 imports pkg_resources, which setuptools no longer has
        "matplotlib>=3.10.7",  # older ones use names that pyparsing has deprecated
        "pillow>=10",
        "rich>=14",
        "psutil>=7",
        "urllib3>=2.2",  # the first with HTTPResponse.read1
    ],
    extras_require={**ENVIRONMENTS, "onnx": ONNX, "test": TEST, "dev": DEV},
    entry_points={"console_scripts": ["camac-dra = camac_dra.run:command"]},
    classifiers=[
        "Development Status :: 3 - Alpha",
        "Intended Audience :: Science/Research",
        "Programming Language :: Python :: 3 :: Only",
        "Programming Language :: Python :: 3.14",
        "Topic :: Scientific/Engineering :: Artificial Intelligence",
        "Typing :: Typed",
    ],
    cmdclass={"egg_info": RecordCommit},
    zip_safe=False,
)
