# yaml-language-server: $schema=schema.json
# The carbon job: 16 real GPU teams move their large jobs to the hours with the least carbon. Agents train on May,
# then run through twelve weeks of summer. docs/apps/carbon.md has the assumptions.

environment:
  # An agent is one team's jobs of one size. Two teams have jobs of one size only.
  agent_names: [
    vc3sl / large, vc3sl / small, vc6YE / large, vc6YE / small, vc8Sj / large, vc8Sj / small, vcJLV / large,
    vcJLV / small, vcJkd / small, vcLJZ / large, vcLJZ / small, vcMod / large, vcMod / small, vcSoL / large,
    vcSoL / small, vcTJs / large, vcTJs / small, vccaA / large, vccaA / small, vcdI0 / large, vcdI0 / small,
    vcgkz / large, vcgkz / small, vchbv / large, vchbv / small, vcira / large, vcpDC / large, vcpDC / small,
    vcvlY / large, vcvlY / small]
  # ASSUMED: large jobs must run within 12 hours, small ones immediately.
  patience: {
    vc3sl / large: 12, vc3sl / small: 1, vc6YE / large: 12, vc6YE / small: 1, vc8Sj / large: 12,
    vc8Sj / small: 1, vcJLV / large: 12, vcJLV / small: 1, vcJkd / small: 1, vcLJZ / large: 12,
    vcLJZ / small: 1, vcMod / large: 12, vcMod / small: 1, vcSoL / large: 12, vcSoL / small: 1,
    vcTJs / large: 12, vcTJs / small: 1, vccaA / large: 12, vccaA / small: 1, vcdI0 / large: 12,
    vcdI0 / small: 1, vcgkz / large: 12, vcgkz / small: 1, vchbv / large: 12, vchbv / small: 1,
    vcira / large: 12, vcpDC / large: 12, vcpDC / small: 1, vcvlY / large: 12, vcvlY / small: 1}
  num_resources: 1
  resource_limits:
    gpus: 856
  # A GPU-hour is worth its average carbon in May, in kg per kWh. ASSUMED: the penalty for a late one is ten times that.
  weights: [
    0.21, 0.21, 0.21, 0.21, 0.21, 0.21, 0.21, 0.21, 0.21, 0.21, 0.21, 0.21, 0.21, 0.21, 0.21, 0.21, 0.21,
    0.21, 0.21, 0.21, 0.21, 0.21, 0.21, 0.21, 0.21, 0.21, 0.21, 0.21, 0.21, 0.21]
  loss_cost: 9.0
  holding_cost: 0.0
  contention: 0.0
  max_episode_length: 168  # hours
  dynamics:
    kind: gpu_carbon
    options:
      year: 2021  # of the carbon data; or 2019
      watts: 400  # ASSUMED, for a busy GPU
      evaluation:  # twelve weeks from 1 June, with held-out days of demand
        first_day: 31
        days: 84
        episode_length: 2016
        demand_days: odd

model:
  type: market
  bidding: forecast
  learning_rate: 0.0001

training:
  num_episodes: 10
  evaluation_interval: 5
  evaluation_episodes: 1

coordination:
  protocol: distributed_consensus  # deployed agents exchange their bids over the message bus
