# yaml-language-server: $schema=schema.json
# A cluster that shares its GPUs: 32 hosts bid for every pod that arrives, and the highest bid that fits gets it. The
# trained policy works on clusters of any size. See docs/scenarios.md.

about:
  problem: Hosts bid for every pod that arrives, so that the cluster's GPUs do not become fragmented.
  data: drawn with the published statistics of Alibaba's GPU cluster
  minutes: 1  # of training, on one core

environment:
  num_agents: 32
  agent_prefix: host
  num_resources: 3
  resource_limits:  # of 32 hosts, on average
    cpu: 2800  # cores
    memory: 12900  # GiB
    gpu: 163
  max_episode_length: 270  # pods, enough to request all GPUs
  dynamics:
    kind: cloud
    options:
      variety: 1.0  # each training episode has a different mix of pods
      evaluation: {variety: 0.0}
  mechanism: highest_bid  # bids are levels from 0 to 9
  contention: 0.0
  holding_cost: 0.0
  loss_cost: 0.0
  observation_type: field
  max_multiple: null

model:
  type: evolution  # the cost of a bad placement comes much later, so whole episodes are scored
  hidden_sizes: []  # a bid is a weighted sum of a host's features
  learning_rate: 0.15

training:
  num_episodes: 1920
  total_envs: 96
  spread: 0.2
  normalize_observations: false  # already on a unit scale
  evaluation_interval: 5
  evaluation_episodes: 40

rllib:  # with --training.trainer rllib, which has no evolution
  model: {type: actor_critic, learning_rate: 0.2, gamma: 1.0}
  training:
    algorithm: AuctionPPO
    num_episodes: 768
    total_envs: 64
    batch_size: 8192
    num_epochs: 1
    entropy_coeff: 0.0
    evaluation_interval: 3
    spread: null

sizes:
  full:  # the published cluster
    environment:
      num_agents: 1213
      resource_limits: {cpu: 107018, memory: 492020, gpu: 6212}
      max_episode_length: 8800
    # The short training above is tuned for the small cluster only.
    model: {learning_rate: 0.1}
    training: {num_episodes: 7680, total_envs: 256, evaluation_interval: 10}
    rllib:  # an episode has millions of bids, which are all kept until it ends. Better train small, and evaluate here
      training: {num_episodes: 96, total_envs: 2, rollouts_per_problem: 2, batch_size: 262144}
  # Hosts learn the value of winning a pod, which is nearly as good. `spread` applies only to evolution, so it
  # is reset to its default.
  auction:
    model: {type: auction, hidden_sizes: [32], learning_rate: 0.001, gamma: 1.0}
    training: {num_episodes: 1280, total_envs: 128, gae_lambda: 1.0, spread: 0.1, evaluation_interval: 10}
    rllib: null  # only this project's trainer has this algorithm
