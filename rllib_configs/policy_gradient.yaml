# yaml-language-server: $schema=schema.json
# The default problem with the plain policy gradient (Williams 1992) and a learned baseline: one pass over every train
# batch, no clipping. Other settings keep their defaults (docs/settings.md).

model:
  type: policy_gradient
training:
  num_episodes: 800
