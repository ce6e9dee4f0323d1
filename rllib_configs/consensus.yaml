# yaml-language-server: $schema=schema.json
# The default problem with agents that agree on their requests: each learns the total demand at each price,
# and requests an amount that fits. Other settings keep their defaults (docs/settings.md).

environment:
  action_type: multi_discrete  # patience and priority differ between resources

coordination:
  protocol: distributed_consensus
  objective: max_weight  # full queues first

model:
  type: actor_critic
  gamma: 0.95

training:
  factored_credit: true  # keeps the noise of other resources out of each resource's reward
  gae_lambda: 0.95
  entropy_coeff: 0.01
  entropy_coeff_end: 0.005
