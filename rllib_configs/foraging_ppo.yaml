# yaml-language-server: $schema=schema.json
# Level-Based Foraging: two agents must lift each of two items together. Needs: pip install lbforaging
# Results: docs/results.md.

environment:
  factory: Foraging-8x8-2p-2f-coop-v3
  max_episode_length: 50

model:
  gamma: 0.9
  learning_rate: 0.002

training:
  num_episodes: 20000  # 1 million steps
  learning_rate_schedule: constant
  batch_size: 800
  entropy_coeff: 0.02
  entropy_coeff_end: 0.02
  team_reward: true
  evaluation_interval: 50
  evaluation_episodes: 100
