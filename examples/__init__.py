"""Examples to run and to copy; see README.md. As a regular package, it hides any installed ``examples``."""
