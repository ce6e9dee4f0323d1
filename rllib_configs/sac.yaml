# yaml-language-server: $schema=schema.json
# The default problem with continuous requests and soft actor-critic (Haarnoja et al. 2018). Other settings keep this
# algorithm's defaults or the general ones (docs/settings.md).

model:
  type: sac
  learning_rate: 0.002

training:
  num_episodes: 800
