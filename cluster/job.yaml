# For `ray job submit --runtime-env`: uploads the current folder, which may hold up to 100 MiB.
# Ray itself leaves out .venv, venv and what the folder's .gitignore and .rayignore files list.
working_dir: .
excludes:
  - ".?*"  # hidden files; ".*" would match the folder itself
  - /runs/
  - site-packages/  # the bulk of any other virtual environment
