# yaml-language-server: $schema=schema.json
# Edge computing: every second, each user sends its tasks to one of the servers in range. Scenario and
# data: docs/scenarios.md. This is a small part of a city; --size full is Melbourne's centre.

about:
  problem: Users who move through a city choose servers that are close and not overloaded.
  data: drawn like the centre of Melbourne
  minutes: 1  # of training, on one core

environment:
  num_agents: 208
  agent_prefix: user
  num_resources: 32  # servers
  resource_limits:
    server_0: 1000.0  # ms of CPU time per second; the others have the same on average
  max_episode_length: 100  # seconds
  dynamics:
    kind: edge
    options:
      load: 0.8  # mean demand as a share of total server capacity
      reach: 200.0  # metres
      upload_cost: 0.3  # fraction of a task's value, at the maximum distance
  contention: 0.5  # capacity lost to task switching, per unit of overload
  holding_cost: 0.0  # there are no queues: tasks not finished within the second are dropped
  loss_cost: 0.0
  observation_type: field
  action_size: 6  # a user chooses one of this many nearest servers

model:
  type: choice
  hidden_sizes: [32, 32]
  learning_rate: 0.008
  gamma: 0.0  # actions have little effect on later steps

training:
  num_episodes: 64
  total_envs: 4
  fragment_length: 10
  batch_size: 1024
  num_epochs: 1
  entropy_coeff: 0.003
  evaluation_interval: 80

sizes:
  full:
    environment: {num_agents: 816, num_resources: 125}
    # The short training above is tuned for the small city only.
    model: {learning_rate: 0.004}
    training:
      num_episodes: 80
      fragment_length: null
      batch_size: 2048
      num_epochs: null
      evaluation_interval: 20
      evaluation_episodes: 10
      evaluation_time_limit: 900.0
