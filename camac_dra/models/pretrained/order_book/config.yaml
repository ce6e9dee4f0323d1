environment:
  num_agents: 16
  agent_prefix: bidder
  num_resources: 1
  resource_limits:
    machine: 1.0
  max_episode_length: 120
  dynamics:
    kind: order_book
    options:
      sizes:
      - 120
      makespan_share: 0.2
      evaluation:
        sizes:
        - 300
        makespan_share: 0.0
  contention: 0.0
  mechanism: highest_bid
  weights:
  - 1.0
  - 1.0
  - 1.0
  - 1.0
  - 1.0
  - 1.0
  - 1.0
  - 1.0
  - 1.0
  - 1.0
  - 1.0
  - 1.0
  - 1.0
  - 1.0
  - 1.0
  - 1.0
  holding_cost: 0.0
  credit: individual
  observation_type: field
  action_type: priority
model:
  type: actor_critic
  state_size: 64
  action_size: 10
  learning_rate: 0.006
  gamma: 1.0
  hidden_sizes:
  - 32
  - 16
  activation: relu
  convolution: null
  body: null
  bidding: null
  recurrent_size: null
  num_heads: 4
  attention_width: 64
  aggregation: attention
  message_size: 8
  options: {}
  double: true
  dueling: true
  by_resource: null
  target_update_freq: 1
  target_update_rate: null
training:
  num_episodes: 107520
  total_envs: 384
  trainer: rllib
  algorithm: AuctionPPO
  batch_size: 16384
  num_epochs: 1
  entropy_coeff: 0.02
  normalize_observations: false
  evaluation_interval: 28
  evaluation_episodes: 200
  evaluation_time_limit: 900.0
