# yaml-language-server: $schema=schema.json
# The default problem with continuous requests, by soft actor-critic (Haarnoja et al. 2018). What is left out has the
# defaults of this algorithm; other settings keep their defaults (docs/settings.md).

model:
  type: sac

training:
  num_episodes: 3200
