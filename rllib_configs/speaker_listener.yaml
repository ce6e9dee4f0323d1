# yaml-language-server: $schema=schema.json
# A speaker tells a listener which landmark to approach. Needs: pip install 'mpe2>=1.2,<1.3'
# Results: docs/results.md.

environment:
  factory: mpe2.simple_speaker_listener_v4.parallel_env
  max_episode_length: 25

model:
  hidden_sizes: [64, 64]
  learning_rate: 0.003

training:
  num_episodes: 16000  # 400,000 steps
  critic: centralized  # the speaker's own observation says nothing about the return
  batch_size: 512
  evaluation_interval: 50
  evaluation_episodes: 200
