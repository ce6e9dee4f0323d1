# Radio links whose graph comes from the simulator: python -m camac_dra.run --config experiments/simulators/radio.yaml
environment:
  factory: experiments.simulators.radio.Radio
  max_episode_length: 40
  topology: simulator
  max_neighbors: 6
  baselines: [experiments.simulators.radio.local_max]
  metrics: {sent: sum}
  score_metric: sent
  score_mode: max
model:
  type: communication
  hidden_sizes: [64, 64]
  activation: relu
  attention_width: 32
  learning_rate: 0.004
  gamma: 0.7
training:
  num_episodes: 6400
  total_envs: 32
  fragment_length: 40
  batch_size: 1024
  num_epochs: 2
  gae_lambda: 0.3
  entropy_coeff: 0.03
  agent_ids: true  # the links never move, so they can learn their roles
  evaluation_interval: 50
  evaluation_episodes: 50
