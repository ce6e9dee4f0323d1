# Blind cars that talk to the nearest cars: python -m camac_dra.run --config examples/junction.yaml --deploy
environment:
  factory: examples.junction.Junction
  max_episode_length: 40
  topology: simulator  # each car hears those in infos[car]["neighbors"]
  max_neighbors: 6
  baselines: [examples.junction.give_way]
  metrics: {safe: last, passed: last}
  score_metric: safe
  score_mode: max
model:
  type: communication
  message_size: 16
  hidden_sizes: [64, 64]
  activation: relu
  learning_rate: 0.002  # at 0.006, the cars can stop exploring too early
  gamma: 0.92  # a lower one makes the cars more careful, and slower
training:
  num_episodes: 8960
  total_envs: 64
  fragment_length: 40
  batch_size: 1024
  num_epochs: 2
  gae_lambda: 0.7
  entropy_coeff: 0.015
  normalize_observations: false  # they are small already, and rarely visited cells would be magnified
  evaluation_interval: null  # keep the last policy: an earlier one can be as safe by waiting more
  evaluation_episodes: 100
rllib:  # with --training.trainer rllib, in about the same time
  training: {num_episodes: 7040}
