# `make` alone lists the commands. Needs make and Python 3.14, nothing else; everything is installed into
# VENV (.venv by default), and reinstalled only when the requirements change.

VENV ?= .venv
SERVERS ?= $(VENV)/servers
ARGS ?=
CONFIG ?=
TESTS ?= tests
# cpu or gpu; auto installs the GPU build of torch only if there is an NVIDIA driver.
TORCH_BUILD ?= auto
# The whole suite runs in several processes: more in the slow tier, where many tests wait for other processes.
# tests/conftest.py forms and orders the groups. Sorted by size, the files with few but long tests would come last.
PROCESSES ?= $(if $(filter test,$@),2,3)
BESIDE ?= $(if $(filter tests,$(TESTS)),-n $(PROCESSES) --dist loadgroup --no-loadscope-reorder --durations=25)
# Tests named in TESTS run regardless of their tier.
fast_tier := $(if $(filter tests,$(TESTS)),-m "smoke or not slow")

# Ray has no build for Python 3.15 yet. `make PYTHON=/path/to/python3.14 train` chooses the interpreter.
supported := 'import sys; sys.exit(sys.version_info[:2] != (3, 14))'
PYTHON ?= $(shell for p in python3.14 python3; do $$p -c $(supported) 2>/dev/null && { echo $$p; break; }; done)

bin := $(VENV)/bin
pip := $(bin)/python -m pip install -qq --disable-pip-version-check
installed_torch := $(VENV)/.installed-torch-$(TORCH_BUILD)
libraries := $(VENV)/.installed
dev_libraries := $(VENV)/.installed-dev
installed := $(VENV)/.compiled
installed_dev := $(installed) $(dev_libraries)
code := camac_dra examples tests docs/generate_api.py setup.py install_torch.py $(wildcard experiments)

.DEFAULT_GOAL := help
.PHONY: help install install-dev install-servers debian-servers conda-servers train run doctor test test-slow test-cluster check lint format layers bench measurements configs docs clean distclean

help:  ## list these commands
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-16s %s\n", $$1, $$2 }' $(firstword $(MAKEFILE_LIST))

$(bin)/python:
	@test -n "$(PYTHON)" || { echo "Python 3.14 was not found. Install it, or: make PYTHON=/path/to/python3.14" >&2; exit 2; }
	@$(PYTHON) -c $(supported) || { echo "$(PYTHON) is not Python 3.14" >&2; exit 2; }
	@echo "Creating $(VENV) with $$($(PYTHON) --version)"
	@$(PYTHON) -m venv $(VENV)

$(installed_torch): requirements.txt | $(bin)/python
	@$(bin)/python -c $(supported) || { echo "$(VENV) has another Python than 3.14. Remove it with: make distclean" >&2; exit 2; }
	@$(bin)/python install_torch.py --build $(TORCH_BUILD)
	@touch $@

# __init__.py has the version, which a cluster compares with the installed one.
$(libraries): requirements.txt setup.py camac_dra/__init__.py $(installed_torch)
	@echo "Installing into $(VENV); once, this takes a few minutes"
	@$(pip) -r requirements.txt
	@$(pip) --no-deps --no-build-isolation --editable .
	@touch $@

$(installed): $(libraries) $(wildcard $(patsubst %,camac_dra/%/*.py,apps/planning apps/holding models/forecasting environment/observations environment/scenarios/job_shop environment/scenarios/job_shop/order_book utils))
	@echo "Compiling the inner loops; once, this takes a minute or two"
	@$(bin)/python -m camac_dra.precompile
	@touch $@

$(dev_libraries): requirements-dev.txt $(libraries)
	@echo "Installing what tests and linters need into $(VENV)"
	@$(pip) -r requirements-dev.txt
	@touch $@

install: $(installed)  ## install the runtime dependencies into .venv; TORCH_BUILD=cpu or gpu selects the torch build
install-dev: $(installed_dev)  ## also install the test and lint dependencies

install-servers: debian-servers conda-servers  ## as root, install the servers that tests need; put SERVERS/bin on PATH
debian-servers:
	@apt-get -qq update && DEBIAN_FRONTEND=noninteractive apt-get -qq install -y --no-install-recommends \
		iproute2 procps openssh-client openssh-server rsync redis-server slurm-wlm munge slurmdbd mariadb-server-core mariadb-client-core > /dev/null
conda-servers:
	@micromamba create -y -q -p $(abspath $(SERVERS)) -c conda-forge kubernetes-server kubernetes-client etcd seaweedfs

train: $(installed)  ## train orders that talk, run them as Ray actors and compare them; CONFIG=job_shop uses central features instead; ARGS="--size full" trains longer
	@$(bin)/python -m camac_dra.run --config "$(or $(CONFIG),talking_shop)" --deploy $(ARGS)

run: $(installed)  ## run the carbon job; CONFIG=edge or my.yaml trains that instead, and ARGS="--training.seed 1" without CONFIG trains market
	@$(bin)/python -m camac_dra.run $(if $(CONFIG)$(ARGS),--config "$(or $(CONFIG),market)" $(ARGS),carbon)

doctor: $(installed)  ## check this machine for problems and suggest fixes
	@$(bin)/python -m camac_dra.run doctor

test: $(installed_dev)  ## run the fast tests; TESTS=tests/utils runs all tests there, ARGS=-x is passed to pytest
	@$(bin)/python -m pytest $(BESIDE) $(fast_tier) $(TESTS) $(ARGS)

test-slow: $(installed_dev)  ## run the tests that start Ray, servers or interpreters, or train for longer
	@$(bin)/python -m pytest $(BESIDE) -m "slow and not smoke" $(nodes) $(TESTS) $(ARGS)

test-cluster: $(installed_dev)  ## run the tests on real nodes; they need root and install-servers
	@$(bin)/python -m pytest --durations=15 --cluster -m cluster tests/cluster $(ARGS)

# The tests on real nodes join the slow tier, and the linters use the cores that it leaves idle. Their output comes last.
check: $(installed_dev) test  ## run all tests, and check format, lint, types and layers
	@failed=0; log=$$(mktemp); \
	nice -n 19 $(MAKE) --no-print-directory lint > "$$log" 2>&1 & \
	$(MAKE) --no-print-directory test-slow nodes=--cluster || failed=1; \
	wait $$! || failed=1; \
	cat "$$log"; rm "$$log"; \
	exit $$failed

lint: $(installed_dev)  ## check format, lint, types and layers; all four run even if one fails
	@failed=0; \
	$(bin)/ruff format --check $(code) || failed=1; \
	$(bin)/ruff check $(code) || failed=1; \
	$(bin)/mypy || failed=1; \
	$(bin)/lint-imports --no-cache || failed=1; \
	exit $$failed

layers: $(installed_dev)  ## check that imports run one way
	@$(bin)/lint-imports --no-cache

format: $(installed_dev)  ## format the code and apply the linter's automatic fixes
	@$(bin)/ruff check --fix-only $(code)
	@$(bin)/ruff format $(code)

bench: $(installed_dev)  ## run a short version of each benchmark
	@for f in experiments/benchmarks/[a-z]*.py experiments/benchmarks/scenarios/*.py; do echo "== $$f"; $(bin)/python $$f --quick || exit 1; done

measurements: $(installed_dev)  ## as root, rerun every measurement in the docs, into runs/measurements; resumes if stopped
	@PATH="$$PATH:$(abspath $(SERVERS))/bin" $(MAKE) --no-print-directory \
		-f experiments/benchmarks/measurements.mk PYTHON=$(bin)/python

configs: $(installed)  ## regenerate docs/settings.md and the editors' JSON schema from the typed schema
	@$(bin)/python -m camac_dra.utils settings --output docs/settings.md
	@$(bin)/python -m camac_dra.utils schema --output rllib_configs/schema.json

docs: $(installed_dev)  ## regenerate the API reference in docs/api from the docstrings
	@$(bin)/python docs/generate_api.py

clean:  ## remove caches and build outputs; keep runs and .venv
	@rm -rf build dist *.egg-info .pytest_cache .mypy_cache .ruff_cache .hypothesis .import_linter_cache .coverage htmlcov
	@find . -name __pycache__ -type d -not -path './$(VENV)/*' -prune -exec rm -rf {} +

distclean: clean  ## remove .venv too
	@rm -rf $(VENV)
