# The checks of `make lint`, in the versions that `make install-dev` puts into .venv.
repos:
  - repo: local
    hooks:
      - id: ruff-format
        name: format
        entry: .venv/bin/ruff format --check --force-exclude
        language: system
        types: [python]
      - id: ruff-check
        name: lint
        entry: .venv/bin/ruff check --force-exclude
        language: system
        types: [python]
      - id: mypy
        name: types
        entry: .venv/bin/mypy
        language: system
        files: (\.py|^pyproject\.toml)$
        pass_filenames: false
      - id: lint-imports
        name: layers
        entry: .venv/bin/lint-imports --no-cache
        language: system
        files: (^camac_dra/.*\.py|^pyproject\.toml)$
        pass_filenames: false
