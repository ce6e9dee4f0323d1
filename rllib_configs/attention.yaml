# yaml-language-server: $schema=schema.json
# The default problem where agents see a row for each neighbour and attend to them (Vaswani et al. 2017). Other settings keep their
# defaults (docs/settings.md).

model:
  type: attention
  num_heads: 4
  attention_width: 64
