"""Starting Ray, connecting to a cluster, checking its nodes, and uploading a run's files."""
