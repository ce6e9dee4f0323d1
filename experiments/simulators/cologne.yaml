# yaml-language-server: $schema=../../rllib_configs/schema.json
# Eight traffic signals in Cologne, each on its own. Results: docs/results.md. From the repository's root:
#   pip install libsumo==1.28.0 traci==1.28.0 sumolib==1.28.0 sumo-data==1.28.0 sumo-rl==1.4.5
#   python -m camac_dra.run --config experiments/simulators/cologne.yaml

environment:
  factory: experiments.simulators.cologne.Cologne
  max_episode_length: 360
  own_process: true  # libsumo allows one instance per process
  competitive: false
  baselines: [experiments.simulators.signal_rules.look_ahead, experiments.simulators.signal_rules.greedy]
  metrics: {delay: last}
  score_metric: delay
  score_mode: min

model:
  gamma: 0.8
  learning_rate: 0.002
  hidden_sizes: [64, 64]

training:
  num_episodes: 80
  total_envs: 2
  fragment_length: 60
  batch_size: 240
  num_epochs: 6
  gae_lambda: 0.7
  evaluation_interval: 120
  evaluation_episodes: 3
