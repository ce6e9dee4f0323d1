# yaml-language-server: $schema=schema.json
# The most commonly changed settings, at their defaults. Your own file needs only the ones that differ.
# docs/settings.md has every setting, with its default and its allowed values.

about:
  problem: Ten teams share a cluster; demand and prices change with the hour, and queues are short.
  data: drawn
  minutes: 2  # of training, on one core

environment:  # the agents and the resources that they share
  num_agents: 10
  num_resources: 5
  resource_limits:  # capacity per step, in any unit; resources not listed here get 1000
    cpu: 1000.0
    memory: 500.0
    bandwidth: 10000.0
  max_episode_length: 200  # steps

  # Where demand comes from: synthetic, replay (your own trace) or sessions (jobs with deadlines). For a trace:
  #   dynamics: {kind: replay, replay: {demand: my.csv}}
  dynamics:
    kind: synthetic
    synthetic:
      load: 0.85  # mean demand as a fraction of capacity

  mechanism: proportional  # how scarce capacity is divided; also max_min, priority, whole, ...
  contention: 1.0  # capacity lost per unit of overload; 0: none, which suits a trace
  reward_function: efficiency  # or fairness, hybrid, weighted (several objectives)

  observation_type: partial  # own state plus sums over neighbours; graph: each neighbour; full: all agents
  # topology: ring  # the communication graph, by default fully_connected; also grid, random, star, tree, ...
  action_type: discrete  # one level for all resources; multi_discrete: one for each; continuous: any amount

model:
  # Learned by PPO: actor_critic, attention, gnn, communication, or the path of your own class.
  # Others: policy_gradient, dqn, sac; and market, the best one here: see market.yaml.
  type: actor_critic
  hidden_sizes: [128, 128]  # units per layer
  learning_rate: 0.001
  gamma: 0.95  # discount factor per step

training:
  num_episodes: 1600
  time_limit: null  # seconds; null: none
  seed: 0
  num_workers: 0  # processes that sample and learn; 0: the main process does both
  num_gpus: 0  # for learning; 0: use the CPU
  batch_size: 2048  # agent-steps per update
  evaluation_interval: 20  # iterations
  evaluation_episodes: 20  # held out from training
  output_dir: runs
  name: null  # of the run's folder; null: date, time and seed

coordination:
  # How agents agree on their requests: distributed_consensus, gossip or centralized; none: they do not.
  protocol: none
  message_timeout: 5.0  # seconds allowed per decision in a deployment
