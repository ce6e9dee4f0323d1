"""The carbon job, in which GPU teams move their work to hours with cleaner power."""
