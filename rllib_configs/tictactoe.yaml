# yaml-language-server: $schema=schema.json
# Tic-tac-toe by self-play. Needs: pip install pygame-ce
# Results: docs/results.md.

environment:
  factory: pettingzoo.make
  factory_options: {env_type: aec, id: classic/tictactoe-v3}
  max_episode_length: 9

model:
  type: dqn
  activation: relu

training:
  num_episodes: 30000
  epsilon_end: 0.4  # self-play alone would not visit the positions that weak opponents reach
  batch_size: 256
  num_epochs: 4
  evaluation_interval: 20  # each validation lets the policy challenge the best one so far
  evaluation_episodes: 200
