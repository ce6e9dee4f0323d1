# Blind cars that talk to the nearest cars: python -m camac_dra.run --config examples/junction.yaml --deploy
environment:
  factory: examples.junction.Junction
  max_episode_length: 40
  topology: simulator  # each car hears those in infos[car]["neighbors"]
  max_neighbors: 4
  baselines: [examples.junction.give_way]
  metrics: {safe: last, passed: last}
  score_metric: safe
  score_mode: max
model:
  type: communication
  message_size: 16
  attention_width: 32
  num_heads: 2
  hidden_sizes: [64, 64]
  activation: relu
  learning_rate: 0.004
  gamma: 0.9
training:
  num_episodes: 8000
  total_envs: 64
  fragment_length: 40
  batch_size: 1024
  num_epochs: 2
  gae_lambda: 0.8
  evaluation_episodes: 100
