# For `ray job submit --runtime-env`: uploads the current folder, which may hold up to 100 MiB.
# Ray itself leaves out .venv, venv and what the folder's .gitignore and .rayignore files list.
working_dir: .
excludes: [
  ".?*",  # hidden files; ".*" would match the folder itself
  /runs/,
  site-packages/,  # the bulk of any other virtual environment
  # Keys and credentials. To send one, add "!NAME" at the end.
  "*.pem", "*.key", "*.p8", "*.p12", "*.pfx", "*.ppk", "*.jks", "*.keystore", "*.keytab", "*.kdbx", "id_rsa*",
  "id_dsa*", "id_ecdsa*", "id_ed25519*", "ray_bootstrap_*", "*.env", "_netrc", "kubeconfig", "credentials",
  "*credentials*.json", "credentials.y*ml", "client_secret*.json", "token.json", "secrets.json",
  "secrets.y*ml", "secrets.toml", "service*account*.json", "auth_token", "credentials.csv",
  "*accesskeys.csv", "api_key*.txt", "token.txt", "secret.txt", "secrets.txt", "key.json",
  "**/secrets/*", "**/credentials/*",
]
