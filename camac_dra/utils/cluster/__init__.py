"""Ray startup, cluster connection and node checks."""
