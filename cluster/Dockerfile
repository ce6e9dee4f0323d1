# The image for KubeRay and for kubernetes-plant.yaml. Run this from the project's folder:
#
#   docker build -f cluster/Dockerfile -t REGISTRY/camac-dra:0.6.0 . && docker push REGISTRY/camac-dra:0.6.0
#
# For GPUs, add --build-arg PLATFORM=gpu. If your simulator needs more packages, install them before the last step.
# The image is untested. It has no git, compiler or cloud SDK.

# Not Ray's image: its cloud libraries conflict with requirements.txt, and its shells put conda first on the PATH.
# Ray comes from requirements.txt, and the GPU build of torch brings its own CUDA libraries.
FROM python:3.14-slim-bookworm

# The same settings as in env.sh; KubeRay sets the token and its mode.
ENV RAY_USAGE_STATS_ENABLED=0 \
    RAY_USAGE_STATS_REPORT_URL=none \
    RAY_enable_metrics_collection=0 \
    RAY_grpc_client_keepalive_time_ms=5000 \
    RAY_grpc_client_keepalive_timeout_ms=5000 \
    RAY_health_check_failure_threshold=20

# NVIDIA's container runtime mounts the parts of the driver that are named here. GKE mounts it at /usr/local/nvidia.
ENV NVIDIA_DRIVER_CAPABILITIES=compute,utility \
    LD_LIBRARY_PATH=/usr/local/nvidia/lib64 \
    PATH=/opt/venv/bin:$PATH:/usr/local/nvidia/bin

# Login shells reset the PATH, and KubeRay can be configured to use them.
RUN echo "export PATH=$PATH" > /etc/profile.d/camac-dra.sh

# The user and group of Ray's images, whose numbers the manifests in this folder use.
RUN useradd --create-home --shell /bin/bash --uid 1000 --gid 100 ray \
    && install -d -o ray -g users /opt/venv /home/ray/camac-dra
USER 1000
ENV HOME=/home/ray
WORKDIR /home/ray/camac-dra

# A virtual environment hides the base image's packages.
RUN python -m venv /opt/venv

COPY --chown=ray:users requirements.txt install_torch.py ./
# PLATFORM decides the build of torch, whether or not the building machine has a GPU.
ARG PLATFORM=cpu
RUN case "$PLATFORM" in cu[0-9]*) build=gpu ;; *) build=$PLATFORM ;; esac; \
    PIP_NO_CACHE_DIR=1 python install_torch.py --build "$build"
RUN pip install --no-cache-dir -r requirements.txt

COPY --chown=ray:users setup.py pyproject.toml README.md LICENSE ./
COPY --chown=ray:users camac_dra camac_dra
COPY --chown=ray:users rllib_configs rllib_configs
RUN pip install --no-cache-dir --no-deps --no-build-isolation --editable .

# Without this file, Ray's head queries the metadata addresses of three clouds.
RUN echo '{}' > "$HOME/ray_bootstrap_config.yaml"

# Fail the build unless both trainers import. With -P, they must come from the installation, not from this folder.
RUN python -P -c "import camac_dra.run, camac_dra.training.experiment, camac_dra.rllib.runs"

CMD ["bash"]
