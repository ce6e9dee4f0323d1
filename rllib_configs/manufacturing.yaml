# yaml-language-server: $schema=schema.json
# A job shop: 15 orders go through 10 machines, each on its own route, and bid for the next machine on it.
# Routes and times are redrawn in every episode; the trained policy is evaluated on published instances with known
# optima. See docs/scenarios.md.
# For shorter makespans, and for your own orders, use job_shop.yaml.

about:
  problem: Orders bid for the machines on their routes, to minimise the makespan.
  data: drawn; compared on 20 published job shops
  minutes: 1  # of training, on one core

environment:
  num_agents: 15
  agent_prefix: order
  num_resources: 10
  resource_limits:  # orders that a machine works on at a time
    machine_0: 1
    machine_1: 1
    machine_2: 1
    machine_3: 1
    machine_4: 1
    machine_5: 1
    machine_6: 1
    machine_7: 1
    machine_8: 1
    machine_9: 1
  max_episode_length: 150  # decisions; at most one per operation, plus a few if machines fail
  dynamics:
    kind: manufacturing
    options:
      evaluation:
        orders: builtin:job_shop/instances.csv.gz
        instances:
          [
            la01, la02, la03, la04, la05, la06, la07, la08, la09, la10,
            la16, la17, la18, la19, la20, la21, la22, la23, la24, la25,
          ]
  mechanism: highest_bid
  contention: 0.0
  holding_cost: 0.0  # waiting only matters if it increases the makespan
  observation_type: field
  action_type: share  # a bid
  max_multiple: null

model:
  type: evolution  # the makespan is known only at the end, so whole episodes are scored
  hidden_sizes: []  # a bid is a weighted sum of an order's features
  learning_rate: 0.15

training:
  num_episodes: 7680
  total_envs: 256
  spread: 0.2
  normalize_observations: false  # already on a unit scale
  evaluation_interval: 5
  evaluation_episodes: 20

rllib:  # with --training.trainer rllib, which has no evolution
  environment: {action_type: priority}
  model: {type: actor_critic, learning_rate: 0.2, gamma: 1.0}
  training:
    algorithm: AuctionPPO
    num_episodes: 5120
    total_envs: 128
    batch_size: 4096
    num_epochs: 1
    entropy_coeff: 0.0
    spread: null

sizes:
  full:  # la21 to la40, which have up to 30 orders and 15 machines
    environment:
      num_agents: 30
      num_resources: 15
      resource_limits: {machine_10: 1, machine_11: 1, machine_12: 1, machine_13: 1, machine_14: 1}
      max_episode_length: 450
      dynamics:
        options:
          evaluation:
            instances:
              [
                la21, la22, la23, la24, la25, la26, la27, la28, la29, la30,
                la31, la32, la33, la34, la35, la36, la37, la38, la39, la40,
              ]
    # The short training above is tuned for the small shop only.
    model: {learning_rate: 0.1}
    training: {num_episodes: 20480, evaluation_interval: 10}
    rllib:
      training: {num_episodes: 10240, batch_size: 16384}
