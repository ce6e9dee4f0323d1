# yaml-language-server: $schema=schema.json
# Orders with releases and due dates bid for a choice of machines with set-ups, and RLlib's PPO learns from who won.
# Training and test use different random shops. This run made builtin:order_book. See docs/apps/shops.md.

environment:
  agent_prefix: bidder
  dynamics:
    kind: order_book
    options:
      sizes: [120]  # operations; in short episodes, one decision shows in the result
      makespan_share: 0.2
      evaluation:
        sizes: [300]
        makespan_share: 0.0
  observation_type: field

model:
  hidden_sizes: [32, 16]
  activation: relu
  learning_rate: 0.006
  gamma: 1.0

training:
  trainer: rllib
  algorithm: AuctionPPO
  normalize_observations: false  # the features are scaled by design
  num_episodes: 107520
  total_envs: 384
  batch_size: 16384
  num_epochs: 1
  entropy_coeff: 0.02
  evaluation_interval: 28
  evaluation_episodes: 200  # random shops per validation and in the test
  evaluation_time_limit: 900
