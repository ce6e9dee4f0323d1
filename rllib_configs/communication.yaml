# yaml-language-server: $schema=schema.json
# The default problem with agents that observe only themselves, and learn to send messages: eight numbers to each
# neighbour per decision. Other settings keep their defaults (docs/settings.md).

model:
  type: communication
  message_size: 8
  num_heads: 4
