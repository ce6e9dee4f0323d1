# yaml-language-server: $schema=schema.json
# Two agents must take opposite actions, with default settings. Run it from the repository's root.
# Results: docs/results.md.

environment:
  factory: experiments.penalty_game.PenaltyGame
  max_episode_length: 25
