# Installs the project on Ray's official image, for KubeRay. Run this from the project's folder:
#
#   docker build -f cluster/Dockerfile -t REGISTRY/camac-dra:0.3.0 . && docker push REGISTRY/camac-dra:0.3.0
#
# For GPUs, add --build-arg PLATFORM=gpu. The image's Ray version must match requirements.txt.
ARG PLATFORM=cpu
FROM rayproject/ray:2.60.0-py312-${PLATFORM}

# The same settings as in env.sh; KubeRay sets the token and its mode.
ENV RAY_USAGE_STATS_ENABLED=0 \
    RAY_grpc_client_keepalive_time_ms=5000 \
    RAY_grpc_client_keepalive_timeout_ms=5000 \
    RAY_health_check_failure_threshold=20

COPY --chown=ray:users requirements.txt install_torch.py /home/ray/camac-dra/
WORKDIR /home/ray/camac-dra
# The image's platform decides the build of torch, whether or not the building machine has a GPU.
ARG PLATFORM
RUN if [ "$PLATFORM" = cpu ]; then build=cpu; else build=gpu; fi; \
    PIP_NO_CACHE_DIR=1 python install_torch.py --build "$build"
RUN pip install --no-cache-dir -r requirements.txt

COPY --chown=ray:users setup.py pyproject.toml README.md LICENSE ./
COPY --chown=ray:users camac_dra camac_dra
COPY --chown=ray:users rllib_configs rllib_configs
RUN pip install --no-cache-dir --no-deps --no-build-isolation --editable .
