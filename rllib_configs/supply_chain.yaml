# yaml-language-server: $schema=schema.json
# Three stages of a supply chain order from each other, and the last one from the factory: or-gym's published problem
# InvManagement-v1, in which unmet demand is lost. See docs/scenarios.md.

about:
  problem: Stages of a supply chain order from each other, long before they know what customers will buy.
  data: or-gym's published problem
  minutes: 0.5  # of training, on one core

environment:
  agent_names: [retailer, distributor, manufacturer]
  num_resources: 1
  resource_limits: {transport: 270}  # units that all suppliers together can send per period: their total production capacity
  max_episode_length: 30  # periods
  dynamics:
    kind: supply_chain
    options:
      lost_sales: true
      demand: 20  # customers' mean demand per period, Poisson
      # One entry per stage, from the retailer upstream.
      stock: [100, 100, 200]  # at the start
      lead_time: [3, 5, 10]  # periods
      capacity: [100, 90, 80]  # the supplier's maximum shipment per period
      holding_cost: [0.15, 0.10, 0.05]  # per unit and period
      shortage_cost: 0.10
      price: 2.00
      material_cost: 0.50
      discount: 0.97
  # The objective is profit: costs are already in money.
  holding_cost: 1.0
  loss_cost: 0.0
  contention: 0.0
  observation_type: field
  action_type: continuous  # a share of the supplier's stock
  max_multiple: null

model:
  type: evolution  # orders are sold weeks later, so whole episodes are scored
  hidden_sizes: [16]
  learning_rate: 0.05

training:
  num_episodes: 46080
  total_envs: 512
  population: 64
  spread: 0.05
  normalize_observations: false  # already on a unit scale
  evaluation_interval: 15
  evaluation_episodes: 64

rllib:  # with --training.trainer rllib, which has no evolution
  environment:
    credit: team  # an order affects the other stages only later, which marginal credit does not see
    dynamics: {options: {terminates: true}}  # stock is worthless after the last period
  model: {type: actor_critic, hidden_sizes: [32, 32], learning_rate: 0.01, gamma: 1.0}
  training:
    num_episodes: 25600
    total_envs: 128
    fragment_length: 30
    batch_size: 2048
    gae_lambda: 1.0  # a stage's critic does not see the other stages
    entropy_coeff: 0.0
    normalize_observations: true
    evaluation_interval: 10
    population: null
    spread: null

sizes:
  backlog:  # InvManagement-v0: unmet demand is backlogged
    environment: {dynamics: {options: {lost_sales: false}}}
    # The short training above is tuned for lost sales only.
    model: {learning_rate: 0.03}
    training: {num_episodes: 102400, population: null, spread: 0.1, evaluation_interval: 20}
