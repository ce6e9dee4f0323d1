environment:
  num_agents: 5
  agent_prefix: order
  num_resources: 1
  resource_limits: {machines: 2.0}
  max_episode_length: 12  # hours
  dynamics:
    kind: tests.environment.workshop.Workshop
    options: {longest: 3}
  mechanism: whole  # a whole machine hour or nothing, earliest due date first
  contention: 0.0
  holding_cost: 0.5  # per overdue hour of work, as a share of that hour's value
  max_multiple: null
  action_size: 2
training:
  num_episodes: 3000
  num_envs: 20
  evaluation_episodes: 100
