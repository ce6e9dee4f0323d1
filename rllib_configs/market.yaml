# yaml-language-server: $schema=schema.json
# The default problem with agents that learn the value of waiting, and trade: docs/algorithms.md. Other settings keep their
# defaults (docs/settings.md).

model:
  type: market
  hidden_sizes: [64, 64]
  learning_rate: 0.004

training:
  num_episodes: 180
  total_envs: 10
  batch_size: 768
  num_epochs: 2

coordination:
  protocol: distributed_consensus  # how deployed agents exchange their bids
