"""Starting and joining Ray, and checks of a cluster's nodes."""
