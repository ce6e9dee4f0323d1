# yaml-language-server: $schema=schema.json
# The job shop with orders that know only their own routes. Each posts learned notes on the boards of its
# machines, and reads the boards before it bids. The test is Taillard's 80 shops. See docs/apps/shops.md.

environment:
  agent_prefix: order
  dynamics:
    kind: job_shop
    options:
      observation: own_route
      shapes: [[12, 12], [12, 12], [14, 9], [16, 7], [20, 5]]  # small shops teach faster; the tall ones prepare for large ones
      bottleneck_share: 0.1
      evaluation:
        orders: builtin:job_shop/taillard.csv.gz
  mechanism: highest_bid
  contention: 0.0
  holding_cost: 0.0
  observation_type: field

model:
  type: timelines
  hidden_sizes: [48, 64, 32]
  activation: relu
  learning_rate: 0.008
  gamma: 1.0

training:
  trainer: rllib
  algorithm: AuctionPPO
  optimizer: muon
  scale_by_problem: true
  normalize_observations: false
  num_episodes: 33280
  total_envs: 256
  update_share: 0.6
  message_dropout: 0.2
  batch_size: 1536
  num_epochs: 1
  entropy_coeff: 0.1
  evaluation_interval: null  # keeps the last weights: small shops would select some that fail in large ones
  evaluation_episodes: 80  # random shops per point of the curves, and the most shops of the test
  evaluation_time_limit: 900  # tabu search replans thousands of times if sigma is set

coordination:
  message_timeout: 30.0  # notes are awaited for 8 % of it, which many actors on few cores need
  sync_interval: 1000000  # orders share nothing but their notes

sizes:
  full:
    model: {learning_rate: 0.006}
    training:
      num_episodes: 172800
      batch_size: 2048
