# yaml-language-server: $schema=schema.json
# A small problem for tests and first experiments: a few seconds on one core. Other settings keep their defaults
# (docs/settings.md).

environment:
  num_agents: 3
  num_resources: 2
  resource_limits: {cpu: 100.0, memory: 50.0}
  max_episode_length: 20
  action_size: 4

model:
  hidden_sizes: [16]

training:
  num_episodes: 16
  num_envs: 4
  fragment_length: 20
  batch_size: 60
  num_epochs: 2
  evaluation_interval: 2
  evaluation_episodes: 2
  checkpoint_interval: 2
  keep_checkpoints: 2
  report: false
