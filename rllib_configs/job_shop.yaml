# yaml-language-server: $schema=schema.json
# Orders bid for machines, and RLlib's PPO learns from who won. Training sees only random shops; the test is
# Taillard's 80 published ones. The shops decide the numbers of agents, resources and steps. See docs/job_shop.md.

environment:
  agent_prefix: order
  dynamics:
    kind: job_shop
    options:
      shapes: [[12, 12], [15, 10], [14, 11], [20, 7]]  # orders and machines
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
  num_episodes: 25600
  total_envs: 256
  batch_size: 4096
  num_epochs: 2
  entropy_coeff: 0.04
  evaluation_interval: 10
  evaluation_episodes: 128  # random shops per validation; the test plays each published shop once
