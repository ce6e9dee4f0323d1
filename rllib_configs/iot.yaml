# yaml-language-server: $schema=schema.json
# Radio channels: every 15 minutes, each node of a sensor network chooses a channel and how much of its time
# to ask for. See docs/scenarios.md. --size full has 50 nodes.

about:
  problem: Battery-powered sensors choose radio channels on which their packets neither collide nor fade.
  data: drawn like a testbed in Grenoble
  minutes: 0.5  # of training, on one core

environment:
  num_agents: 13
  agent_prefix: node
  num_resources: 4
  resource_limits:
    channel_0: 1000.0  # packets per 15 minutes, the same on every channel
  max_episode_length: 96  # a day
  dynamics:
    kind: iot
    options:
      load: 0.7  # mean demand as a share of all channels' time
      battery: 30.0  # battery life, in 15-minute steps
  contention: 1.0  # channel time lost to collisions, per unit of overload
  holding_cost: 0.0
  loss_cost: 0.0
  observation_type: field
  action_size: 9  # silence, and a quarter or half of each channel

model:
  type: choice
  hidden_sizes: [32, 32]
  learning_rate: 0.008
  gamma: 0.6  # queued packets are sent soon; later rewards are mostly noise from other nodes

training:
  num_episodes: 512
  total_envs: 32
  fragment_length: 16
  batch_size: 1024
  num_epochs: 2
  entropy_coeff: 0.003
  evaluation_interval: 24

sizes:
  full: &full
    environment: {num_agents: 50, num_resources: 16, action_size: 33}
    training:
      switch_cost: 0.3  # without it, nodes may settle on hopping at random
      num_episodes: 64
      total_envs: 8
      fragment_length: 8
      batch_size: 512
      evaluation_episodes: 4
      evaluation_time_limit: 900.0  # mostly spent on finding the best schedule
  testbed: *full  # named after the 50 nodes in Grenoble
