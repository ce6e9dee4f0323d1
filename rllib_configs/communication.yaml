# yaml-language-server: $schema=schema.json
# The default problem with agents that see themselves only, and learn what to tell each other: eight numbers to each
# neighbour per decision. Other settings keep their defaults (docs/settings.md).

model:
  type: communication
  message_size: 8
  num_heads: 4
