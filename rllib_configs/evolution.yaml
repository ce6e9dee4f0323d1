# yaml-language-server: $schema=schema.json
# The default problem with evolution strategies: 32 variants of a small policy run the same episodes, and its weights
# move towards the best ones. Scenarios with long-delayed rewards use this method: cloud, manufacturing and
# supply_chain. Other settings keep their defaults (docs/settings.md).

model:
  type: evolution
  hidden_sizes: [16]
  learning_rate: 0.06

training:
  num_episodes: 5120
  total_envs: 128
  evaluation_interval: 10
