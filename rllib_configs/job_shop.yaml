# yaml-language-server: $schema=schema.json
# Orders bid for machines, and RLlib's PPO learns from who won. Training sees only random shops; the test is
# Taillard's 80 published ones. The shops decide the numbers of agents, resources and steps. See docs/apps/shops.md.

environment:
  agent_prefix: order
  dynamics:
    kind: job_shop
    options:
      shapes: [[15, 15], [18, 15], [22, 12], [26, 10]]  # orders and machines; the tall one prepares for large shops
      bottleneck_share: 0.2  # without such shops, the agents lose to a rule wherever one machine dominates
      evaluation:
        orders: builtin:job_shop/taillard.csv.gz
  mechanism: highest_bid
  contention: 0.0
  holding_cost: 0.0  # waiting only matters if it increases the makespan
  observation_type: field

model:
  hidden_sizes: [64, 32]
  activation: relu
  learning_rate: 0.008
  gamma: 1.0

training:
  trainer: rllib
  algorithm: AuctionPPO
  num_episodes: 9600
  total_envs: 192
  batch_size: 8192
  num_epochs: 1
  entropy_coeff: 0.05
  evaluation_interval: 5
  evaluation_episodes: 128  # random shops per validation, and the most shops of the test
  evaluation_time_limit: 900  # tabu search replans thousands of times if sigma is set

sizes:
  full:
    model: {hidden_sizes: [96, 48], learning_rate: 0.005}
    training:
      num_episodes: 53760
      total_envs: 384
      batch_size: 16384
      num_epochs: 2
      evaluation_interval: 14
      evaluation_episodes: 384
