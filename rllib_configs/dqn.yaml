# yaml-language-server: $schema=schema.json
# The default problem with Q-learning and replay (Mnih et al. 2015; double, dueling). Other settings keep this
# algorithm's defaults or the general ones (docs/settings.md).

model:
  type: dqn
  learning_rate: 0.002

training:
  num_episodes: 400
