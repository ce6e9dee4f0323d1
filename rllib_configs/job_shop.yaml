# yaml-language-server: $schema=schema.json
# Orders bid for machines, and RLlib's PPO learns from who won. Training sees only random shops; the test is
# Taillard's 80 published ones. The shops decide the numbers of agents, resources and steps. See docs/job_shop.md.

environment:
  agent_prefix: order
  dynamics:
    kind: job_shop
    options:
      shapes: [[13, 13], [15, 12], [18, 10], [24, 8]]  # orders and machines; the tall one prepares for large shops
      evaluation:
        orders: builtin:job_shop/taillard.csv.gz
  mechanism: highest_bid
  contention: 0.0
  holding_cost: 0.0  # waiting only matters if it increases the makespan
  observation_type: field

model:
  hidden_sizes: [64, 32]
  activation: elu
  learning_rate: 0.008
  gamma: 1.0

training:
  trainer: rllib
  algorithm: AuctionPPO
  num_episodes: 15360
  total_envs: 256
  batch_size: 4096
  num_epochs: 2
  entropy_coeff: 0.06
  evaluation_interval: 6
  evaluation_episodes: 128  # random shops per validation, and the most shops of the test
  evaluation_time_limit: 900  # tabu search replans thousands of times if sigma is set

sizes:
  full:
    model: {hidden_sizes: [96, 48], learning_rate: 0.005}
    training: {num_episodes: 57600, total_envs: 384, evaluation_interval: 15, evaluation_episodes: 256}
