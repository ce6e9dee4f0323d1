# yaml-language-server: $schema=schema.json
# The default problem with three objectives: service, cost and fairness. Agents see how much each counts, which is
# redrawn for every episode, so that one policy learns all compromises. Other settings keep their defaults
# (docs/settings.md). Run it with experiments/pareto.py, which can also train one
# policy per compromise (--sweep) and plots the front.

environment:
  reward_function: weighted
  objective_weights: sampled
  # Fewer compromises in the middle than a uniform draw has: those near a single objective are the hardest.
  objective_concentration: 0.7
  action_type: multi_discrete  # patience and priority differ from resource to resource

model:
  gamma: 0.97
