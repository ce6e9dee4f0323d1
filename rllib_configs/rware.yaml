# yaml-language-server: $schema=schema.json
# Two robots deliver shelves in a warehouse, with default settings. Needs: pip install rware
# Results: docs/results.md.

environment:
  factory: rware-tiny-2ag-v2
  max_episode_length: 500
  competitive: false  # rewards are so rare that finding this out would take 33 episodes
