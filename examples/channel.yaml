# Trains the stations of channel.py: python -m camac_dra.run --config examples/channel.yaml

environment:
  factory: examples.channel.Channel
  factory_options: {config: {days: [0, 300]}}  # RLlib's env_config
  validation_options: {config: {days: [300, 330]}}  # these days choose the best checkpoint
  test_options: {config: {days: [330, 365]}}  # and these give the verdict
  max_episode_length: 50
  baselines: [examples.channel.take_turns, examples.channel.longest_queue]
  metrics: {delay: last}  # from infos
  score_metric: delay  # decides instead of the return
  score_mode: min
  topology: ring  # the neighbour graph
model:
  type: communication  # neighbours send each other learned messages
  hidden_sizes: [32]
  attention_width: 16
  learning_rate: 0.01
  gamma: 0.8
training:
  num_episodes: 480
  total_envs: 8
  batch_size: 600
  num_epochs: 2
  evaluation_interval: 20
  evaluation_episodes: 100
  agent_ids: false  # the stations are alike
