# yaml-language-server: $schema=../../rllib_configs/schema.json
# Five phones choose among three cells, which send each other learned messages. Results: docs/results.md. From the repository's root:
#   pip install mobile-env==2.1.0
#   python -m camac_dra.run --config experiments/simulators/cells_neighbours.yaml

environment:
  factory: experiments.simulators.cells.Cells
  max_episode_length: 100
  competitive: false
  baselines: [experiments.simulators.cell_rules.spare_cells, experiments.simulators.cell_rules.strongest_cell]
  metrics: {mean utility: mean}
  score_metric: mean utility
  score_mode: max

model:
  type: communication
  attention_width: 32
  num_heads: 2
  gamma: 0.3
  learning_rate: 0.005
  hidden_sizes: [64, 64]
  activation: relu

training:
  num_episodes: 320
  total_envs: 16
  fragment_length: 25
  batch_size: 400
  num_epochs: 8
  gae_lambda: 0.3
  agent_ids: false
  evaluation_interval: null
