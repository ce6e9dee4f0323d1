# yaml-language-server: $schema=../../rllib_configs/schema.json
# Eight traffic signals in Cologne, with learned messages. Results: docs/results.md. From the repository's root:
#   pip install libsumo==1.28.0 traci==1.28.0 sumolib==1.28.0 sumo-data==1.28.0 sumo-rl==1.4.5
#   python -m camac_dra.run --config experiments/simulators/cologne_neighbours.yaml

environment:
  factory: experiments.simulators.cologne.Cologne
  max_episode_length: 360
  own_process: true  # libsumo allows one instance per process
  competitive: false
  baselines: [experiments.simulators.signal_rules.look_ahead, experiments.simulators.signal_rules.greedy]
  metrics: {delay: last}
  score_metric: delay
  score_mode: min
  topology: edges
  topology_options:
    edges:  # signals that over ten trips pass one after the other
      - agents: ["247379907", "26110729"]
      - agents: ["26110729", "280120513"]
      - agents: ["280120513", "62426694"]
      - agents: ["280120513", "256201389"]
      - agents: ["252017285", "62426694"]
      - agents: ["252017285", "32319828"]
      - agents: ["252017285", cluster_1098574052_1098574061_247379905]
      - agents: ["247379907", cluster_1098574052_1098574061_247379905]
      - agents: ["280120513", cluster_1098574052_1098574061_247379905]

model:
  type: communication
  attention_width: 32
  num_heads: 2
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
