# yaml-language-server: $schema=schema.json
# Adapts the shipped order book agents to one shop: python -m camac_dra.run --config own_shop --data history.csv
# Training and validation use variations of the history's earlier half, and the test its later half. See docs/apps/shops.md.

environment:
  agent_prefix: bidder
  dynamics:
    kind: order_book
    options:
      half: earlier
      sizes: [200]  # operations per training episode, at most
      evaluation:
        half: later
  observation_type: field

model:
  hidden_sizes: [32, 16]  # as in the initial checkpoint
  activation: relu
  learning_rate: 0.004
  gamma: 1.0

training:
  trainer: rllib
  algorithm: AuctionPPO
  initial_checkpoint: builtin:order_book
  normalize_observations: false
  num_episodes: 7680
  total_envs: 128
  batch_size: 4096
  num_epochs: 1
  entropy_coeff: 0.0
  evaluation_interval: 10
  evaluation_episodes: 96  # variations per validation
  evaluation_time_limit: 900
