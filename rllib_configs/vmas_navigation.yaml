# yaml-language-server: $schema=schema.json
# Three agents steer to their goals without colliding, as in BenchMARL's task. Needs: pip install vmas
# Results: docs/results.md.

environment:
  factory: vmas.make_env
  factory_options: {scenario: navigation, n_agents: 3, shared_rew: false}
  max_episode_length: 100

model:
  gamma: 0.97
  learning_rate: 0.002

training:
  num_episodes: 3600
  total_envs: 150
  fragment_length: 100  # a whole episode
  evaluation_interval: 4
  evaluation_episodes: 300
