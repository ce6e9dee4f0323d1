# yaml-language-server: $schema=schema.json
# The default problem by Q-learning with replay (Mnih et al. 2015; double, dueling). What is left out has the defaults of
# this algorithm; other settings keep their defaults (docs/settings.md).

model:
  type: dqn

training:
  num_episodes: 800
