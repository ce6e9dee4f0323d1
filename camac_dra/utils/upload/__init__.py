"""The workers' side of `camac_dra.cluster.upload`, which every layer that opens a user's file needs."""
