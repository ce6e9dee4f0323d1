# Trains the orders of workshop.py: python -m camac_dra.run --config examples/workshop.yaml

environment:
  num_agents: 10
  agent_prefix: order
  num_resources: 1
  resource_limits: {machines: 2.0}
  max_episode_length: 40  # hours; enough to finish all orders
  dynamics:
    kind: examples.workshop.Workshop
    options: {longest: 6}
  mechanism: highest_bid  # the highest bidders get a whole machine hour each
  action_type: priority  # an action is a bid
  contention: 0.0
  holding_cost: 1.0  # per late order and hour, as a share of a machine hour's value
  observation_type: field  # an order sees only its `Offer.features`
model:
  hidden_sizes: [32]
  learning_rate: 0.02
  gamma: 1.0
training:
  trainer: rllib
  algorithm: AuctionPPO
  num_episodes: 1920
  total_envs: 128
  batch_size: 4096
  num_epochs: 1
  evaluation_interval: 5
  evaluation_episodes: 100
