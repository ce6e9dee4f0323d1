# yaml-language-server: $schema=schema.json
# The default problem with PPO tuned for time to quality: a smaller network, shorter fragments and fewer epochs.
# Results: docs/results.md. Other settings keep their defaults (docs/settings.md).

model:
  hidden_sizes: [64, 64]
  learning_rate: 0.004

training:
  num_episodes: 192
  fragment_length: 25
  batch_size: 1024
  num_epochs: 2
  evaluation_interval: 16
