"""Networks, conflict resolution and fast env runners for use with RLlib's algorithms.

See ``docs/rllib.md`` for how to use them in an RLlib configuration.
"""

from camac_dra.cluster.ray_settings import start_ray
from camac_dra.environment.adapters.rllib import RLlibEnvironment
from camac_dra.rllib.arrays import APPOArrays, IMPALAArrays, PPOArrays
from camac_dra.rllib.auctions import PPOAuctions
from camac_dra.rllib.conflicts import ConflictResolution
from camac_dra.rllib.modules import network_spec
from camac_dra.rllib.policies import policies, save_policies
from camac_dra.rllib.sampling_learners import on_env_runners
from camac_dra.rllib.scaling import ObservationScaling

__all__ = [
    "APPOArrays",
    "ConflictResolution",
    "IMPALAArrays",
    "ObservationScaling",
    "PPOArrays",
    "PPOAuctions",
    "RLlibEnvironment",
    "network_spec",
    "on_env_runners",
    "policies",
    "save_policies",
    "start_ray",
]
