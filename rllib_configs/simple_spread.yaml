# yaml-language-server: $schema=schema.json
# A third-party environment: simple_spread of mpe2, the multi-particle environments, where three agents
# have 25 steps to cover three landmarks without colliding. About seven minutes on one core, and 1 GB.
#
#     pip install 'mpe2>=1.2,<1.3'
#     python -m camac_dra.run --config rllib_configs/simple_spread.yaml
#
# Returns per agent (mean of 200 episodes): random actions -26, a central assignment -8.
# vmas_simple_spread.yaml has a much faster, batched version of the task.
# Other settings keep their defaults (docs/settings.md).

environment:
  # Any PettingZoo ParallelEnv by its dotted path. It is imported: name only what you trust.
  factory: mpe2.simple_spread_v4.parallel_env
  # factory_options: {N: 3, local_ratio: 0.5, continuous_actions: false}
  max_episode_length: 25  # the environment's own; episodes are cut off there

model:
  type: actor_critic
  hidden_sizes: [64, 64]
  gamma: 0.95
  learning_rate: 0.007

training:
  num_episodes: 30000
  total_envs: 256
  fragment_length: 25  # a whole episode
  batch_size: 2400
  num_epochs: 3
  evaluation_interval: 12
  evaluation_episodes: 100
