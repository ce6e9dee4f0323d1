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
  hidden_sizes: [32]
  attention_width: 16
  learning_rate: 0.01
  gamma: 0.5
training:
  num_episodes: 1600
  total_envs: 16
  fragment_length: 40
  batch_size: 1024
  num_epochs: 2
  evaluation_episodes: 50
