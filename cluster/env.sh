# Ray's settings for every node of a cluster. The launcher's files and slurm.sh source this; the Dockerfile repeats it.

# Only holders of the token can run code on the cluster.
export RAY_AUTH_MODE=token

# Without the second line, the head reports that the statistics are off.
export RAY_USAGE_STATS_ENABLED=0
export RAY_USAGE_STATS_REPORT_URL=none

# A node's metrics would open a port to the network: Ray cannot bind it to loopback. Set 1 for Prometheus.
export RAY_enable_metrics_collection=0

# With Ray's defaults, a node that is cut off for 30 s is declared dead 25 s after it reconnects, because TCP is still backing off.
# These settings drop a dead connection within 10 s, and give the node a minute to return.
export RAY_grpc_client_keepalive_time_ms=5000
export RAY_grpc_client_keepalive_timeout_ms=5000
export RAY_health_check_failure_threshold=20
