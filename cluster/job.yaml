# For `ray job submit --runtime-env`: uploads the current folder, which may hold up to 100 MiB.
# Ray itself leaves out .venv, venv and what the folder's .gitignore and .rayignore files list.
working_dir: .
excludes: [
  # Keys and credentials. To send one, add "!NAME" at the end.
  "*.pem", "*.key", "*.key.*", "*.p8", "*.p12", "*.pfx", "*.ppk", "*.jks", "*.keystore", "*.keytab", "*.kdbx",
  "id_rsa*", "id_dsa*", "id_ecdsa*", "id_ed25519*", "*_key", "*private_key*", "api_key*", "key.json",
  "*credentials*", "secret.*", "secrets.*", "client_secret*", "token.*", "auth_token", "*.env", "_netrc",
  "service*account*.json", "*accesskeys.csv", "rootkey.csv", "kaggle.json", "kubeconfig*", "*.tfstate*",
  "ray_bootstrap_*",
  "!*.py",  # modules with such names
  "**/secrets/*", "**/credentials/*",
  ".?*",  # hidden files; ".*" would match the folder itself
  /runs/,
  site-packages/,  # the bulk of any other virtual environment
]
