# yaml-language-server: $schema=schema.json
# Two paddles keep a ball in play, from pictures, which are black without a render mode.
# Needs: pip install pygame-ce. Results: docs/results.md.

environment:
  factory: pettingzoo.make
  factory_options: {env_type: parallel, id: butterfly/cooperative_pong-v6, render_mode: rgb_array}
  max_episode_length: 125

training:
  num_episodes: 256
  total_envs: 8
  fragment_length: 64
  batch_size: 256
