# yaml-language-server: $schema=schema.json
# Long episodes of the default problem, with DQN agents that agree on their requests by consensus.
# These are the settings that the project's specification assumes; all others keep their defaults.

model: {type: dqn}
environment: {max_episode_length: 1000}
coordination: {protocol: distributed_consensus}

training:
  num_episodes: 100
  epsilon_decay: 0.995
  epsilon_end: 0.01
  replay_buffer_size: 100000
  batch_size: 32
