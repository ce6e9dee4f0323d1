# yaml-language-server: $schema=schema.json
# The default problem with three objectives: service, cost and fairness. Agents observe the weights, which are
# redrawn for every episode, so that one policy learns all trade-offs. Other settings keep their defaults
# (docs/settings.md). Run it with experiments/pareto.py, which can also train one
# policy per trade-off (--sweep) and plots the front.

environment:
  reward_function: weighted
  objective_weights: sampled
  # Fewer balanced trade-offs than in a uniform draw: those near a single objective are the hardest.
  objective_concentration: 0.7
  action_type: multi_discrete  # patience and priority differ between resources

model:
  gamma: 0.97
