# yaml-language-server: $schema=schema.json
# The default problem with evolution strategies: 32 variants of a small policy run the same episodes, and its weights
# move towards the best ones. Scenarios with long-delayed rewards use this method: cloud, manufacturing and
# supply_chain. Other settings keep their defaults (docs/settings.md).

model:
  type: evolution
  hidden_sizes: [16]
  learning_rate: 0.03

training:
  num_episodes: 12800
