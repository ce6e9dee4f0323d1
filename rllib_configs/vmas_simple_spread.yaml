# yaml-language-server: $schema=schema.json
# simple_spread.yaml's task in VMAS, which steps all worlds as one batch. Needs: pip install vmas
# Its forces and rewards differ from mpe2's, so the returns do too. experiments/benchmarks/simple_spread.py times it.

environment:
  factory: vmas.make_env
  factory_options: {scenario: simple_spread, continuous_actions: false}
  max_episode_length: 25

model:
  hidden_sizes: [64, 64]
  gamma: 0.9
  learning_rate: 0.005

training:
  num_episodes: 25600
  total_envs: 256
  fragment_length: 25  # a whole episode
  batch_size: 2400
  num_epochs: 3
  gae_lambda: 0.8
  evaluation_interval: 25
  evaluation_episodes: 256
