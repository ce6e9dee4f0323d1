# yaml-language-server: $schema=schema.json
# Level-Based Foraging with QMIX. Needs: pip install lbforaging
# Results: docs/results.md.

environment:
  factory: Foraging-8x8-2p-2f-coop-v3
  max_episode_length: 50

model:
  type: qmix
  hidden_sizes: [128, 128, 128]
  activation: relu
  gamma: 0.85
  learning_rate: 0.001

training:
  num_episodes: 40000  # 2 million steps
  learning_rate_schedule: constant
  batch_size: 512
  num_epochs: 6
  grad_clip: 10
  n_step: 4
  replay_buffer_size: 1000000
  epsilon_decay: 0.9999
  epsilon_end: 0.2
  evaluation_interval: 50
  evaluation_episodes: 100
