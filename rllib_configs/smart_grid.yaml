# yaml-language-server: $schema=schema.json
# Charging stations share a site's power: a transformer, and two panels behind it. Real charging sessions from Caltech and
# the real marginal emission rate of their grid: trained on May to August 2019, tested on the same months of 2021.
# See docs/scenarios.md. Here power is short; --size full is the site as
# it was built, --size tariff has time-of-use prices as well as emissions.

about:
  problem: Charging stations share a site's power and wait for cleaner hours, while cars may leave any time.
  data: charging sessions of Caltech and their grid's emissions
  minutes: 0.5  # of training, on one core

environment:
  agent_names:  # the stations of the garage
    [
      CA-148, CA-149, CA-212, CA-213, CA-303, CA-304, CA-305, CA-306, CA-307, CA-308, CA-309,
      CA-310, CA-311, CA-312, CA-313, CA-314, CA-315, CA-316, CA-317, CA-318, CA-319, CA-320,
      CA-321, CA-322, CA-323, CA-324, CA-325, CA-326, CA-327, CA-489, CA-490, CA-491, CA-492,
      CA-493, CA-494, CA-495, CA-496, CA-497, CA-498, CA-499, CA-500, CA-501, CA-502, CA-503,
      CA-504, CA-505, CA-506, CA-507, CA-508, CA-509, CA-510, CA-511, CA-512, CA-513,
    ]
  num_resources: 1
  resource_limits:
    power: 40.0  # kW, of the transformer
  max_episode_length: 288  # a day in slots of 5 minutes
  constraints:
    agent_limits:
      power: 6.656  # kW per station: 32 A at 208 V
    groups:  # panels behind the transformer; the other stations are connected to it directly
      - name: av_pod
        agents: [CA-324, CA-325, CA-326, CA-327, CA-489, CA-490, CA-491, CA-492]
        limits: {power: 16.64}  # 80 A at 208 V
      - name: cc_pod
        agents: [CA-320, CA-321, CA-322, CA-323, CA-493, CA-494, CA-495, CA-496]
        limits: {power: 16.64}
  dynamics:
    kind: sessions
    sessions:
      sessions: builtin:ev_acn/sessions_2019.csv.gz
      price: builtin:ev_acn/emissions_2019.csv.gz
      slot_minutes: 5.0
      price_scale: 4.0
      # Each station plans to charge in the slots with the lowest forecast emissions before its announced departure,
      # and observes its plan for the current slot. Its action is the assumed probability that the car stays for
      # another slot: the lower that is, the less charging is deferred.
      plan:
        stay: 0.994  # the observed probability in 2019
        worth: 16.0
        # A narrow band around that. With a wide one (0.985 to 0.997) lost energy and saved emissions nearly
        # cancel in the reward, and each seed settles at a different point between 99.2 and 99.9 % of the energy.
        choices: [0.9935, 0.994, 0.9945, 0.995]
      shuffle_prices: true
      service_order: experience
      evaluation:
        sessions: builtin:ev_acn/sessions_2021.csv.gz
        price: builtin:ev_acn/emissions_2021.csv.gz
        capacity_range: [0.35, 0.35]  # fewer cars came: 14 kW, and 5.8 kW for each panel
  contention: 0.0
  # When power is short, the session with the least slack goes first. Announced departures are corrected by how long sessions of
  # the last two weeks stayed: longer than announced in 2019, shorter in 2021.
  mechanism: first_come
  backlog_limit: null
  # The holding cost per slot is roughly the expected loss from a sudden departure. A large penalty on
  # the loss itself has the same mean, but a variance that drowns out the savings from waiting for cleaner hours.
  holding_cost: 0.04
  loss_cost: 1.0
  credit: individual
  observation_size: 32
  action_size: 4
  max_multiple: null

model:
  type: actor_critic
  hidden_sizes: [64, 64]
  gamma: 0.999
  learning_rate: 0.002

training:
  num_episodes: 128
  total_envs: 16
  fragment_length: 96
  batch_size: 1024
  num_epochs: 2
  gae_lambda: 0.9
  entropy_coeff: 0.003
  entropy_coeff_end: 0.0
  evaluation_interval: 30
  evaluation_episodes: 60

sizes:  # these train longer: the short training above is tuned for the small transformer only
  full:
    environment:
      resource_limits: {power: 150.0}
      dynamics: {sessions: {evaluation: {capacity_range: [1.0, 1.0]}}}
    model: {learning_rate: 0.001}
    training: {num_episodes: 640, num_epochs: 4}
  tariff:  # Southern California Edison's charging tariff, June 2019, in dollars; a dollar counts as a kg of CO2
    environment:
      dynamics: {sessions: {tariff: {0: 0.13, 16: 0.5, 21: 0.13}}}
    model: {learning_rate: 0.001}
    training: {num_episodes: 640, num_epochs: 4}
