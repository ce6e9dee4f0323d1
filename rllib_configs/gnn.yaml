# yaml-language-server: $schema=schema.json
# The default problem where agents see a row for each neighbour and aggregate them through a graph attention network (GATv2,
# Brody et al. 2022). Its weights work for any number of agents. Other settings keep their defaults
# (docs/settings.md).

model:
  type: gnn
  hidden_sizes: [64, 64]
  aggregation: attention
