"""Deployed agents request what evaluated ones do, whatever their network and its class."""

from dataclasses import dataclass

import numpy as np
import pandas as pd
import pytest
import torch
from torch import nn

from camac_dra import models
from camac_dra.config.config_loader import build_config
from camac_dra.coordination.message_bus import MessageBus
from camac_dra.coordination.plant import SimulatedPlant
from camac_dra.deployment.runtime.deploy import Request, deploy
from camac_dra.deployment.runtime.deployment import Options
from camac_dra.environment import VectorEnvironment
from camac_dra.models import BaseModel, JointPolicy, Prepared, load_policy
from camac_dra.models.factory import make_actor
from camac_dra.models.forecasting.network import ForecastNetwork
from camac_dra.models.networks.bidding import BiddingNetwork
from camac_dra.models.networks.choice import ChoiceNetwork
from camac_dra.models.networks.slack import SlackNetwork
from camac_dra.models.policy_loading import load_policy_for
from camac_dra.models.team import PolicyMapping
from camac_dra.training.evaluation.tasks import task_for
from camac_dra.training.experiment import Experiment
from camac_dra.training.online_learning import learns_online
from camac_dra.utils.errors import ConfigurationError, ModelError
from tests.deployment.small_deployments import decide, make_hosts

SMALL = {"environment.num_agents": 4, "environment.topology": "ring", "model.hidden_sizes": [16]}
GROUPED = {**SMALL, "environment.constraints.num_groups": 2}
GRAPH = {**GROUPED, "environment.observation_type": "graph"}
USERS = {"environment.num_agents": 8, "environment.max_episode_length": 10}
CENTRAL = {"coordination.protocol": "centralized"}
TEAMS = ["vc3sl / large", "vc3sl / small", "vc6YE / large", "vc8Sj / large"]
CARBON = {
    **CENTRAL,
    "environment.agent_names": TEAMS,
    "environment.weights": [0.21] * 4,
    "environment.patience": 12,
    "environment.constraints.num_groups": 2,
    "environment.resource_limits": {"gpus": 100},
}


class Attention(models.AttentionNetwork):
    pass


class Graph(models.GraphNeuralNetwork):
    pass


class Communication(models.CommunicationNetwork):
    pass


class Choice(ChoiceNetwork):
    pass


class Q(models.QNetwork):
    pass


class Bidding(BiddingNetwork):
    pass


class Slack(SlackNetwork):
    pass


class Forecast(ForecastNetwork):
    pass


class Reversed(models.CommunicationNetwork):
    def outputs(self, observations):
        return super().outputs(observations).flip(-1)


class Chorus(BaseModel):
    """Agents that hear the sum of their neighbours' messages. It inherits from no built-in network."""

    def __init__(self, input_size, output_size):
        super().__init__(input_size, output_size)
        self.encoder = nn.Linear(input_size, 3)
        self.head = nn.Linear(input_size + 3, output_size)

    def receive(self, own, messages, mask):
        return self.head(torch.cat([own, 10.0 * (messages * mask[..., None]).sum(-2)], -1))

    def forward(self, state):
        rows = state[..., :-1]
        return self.receive(rows[..., 0, :], self.encoder(rows[..., 1:, :]), state[..., 1:, -1])

    def make_decider(self, actor):
        return ChorusDecider(self, actor)


class Negated(Chorus):
    def forward(self, state):
        return -super().forward(state)


@dataclass
class ChorusDecider:
    network: Chorus
    actor: object
    audience = "neighbours"

    def prepare(self, observations):
        own = self.actor.observation_scaler(torch.tensor(observations))[:, :, 0, :-1]
        return Prepared(own, self.network.encoder(own).numpy())

    def act(self, prepared, heard):
        messages, mask = torch.tensor(heard.messages), torch.tensor(heard.mask)
        return self.network.receive(prepared.inputs, messages, mask).numpy()


def named(kind):
    return {"model.type": f"{__name__}.{kind.__name__}"}


# The configuration, its overrides, and the class of the torso where no setting can name one.
NETWORKS = {
    "mlp": (None, GROUPED, None),
    "recurrent": (None, {**GROUPED, "model.recurrent_size": 8}, None),
    "dqn": (None, {**GROUPED, "model.type": "dqn"}, None),
    "sac": (None, {**GROUPED, "model.type": "sac"}, None),
    "qmix": (None, {**GROUPED, "model.type": "qmix"}, None),
    "q_subclass": (None, {**GROUPED, **named(Q)}, None),
    "attention": (None, {**GRAPH, "model.type": "attention"}, None),
    "attention_subclass": (None, {**GRAPH, **named(Attention), "model.options": {"width": 16}}, None),
    "gnn": (None, {**GRAPH, "model.type": "gnn"}, None),
    "gnn_subclass": (None, {**GRAPH, **named(Graph)}, None),
    "communication": (None, {**GRAPH, "model.type": "communication"}, None),
    "communication_subclass": (None, {**GRAPH, **named(Communication)}, None),
    "communication_subclass_without_graph": (None, {**GROUPED, **named(Communication)}, None),
    "own_messages": (None, {**GRAPH, **named(Chorus)}, None),
    "own_messages_continuous": (
        None,
        {**GRAPH, **named(Chorus), "environment.action_type": "continuous"},
        None,
    ),
    "choice": ("edge", USERS, None),
    "choice_subclass": ("edge", {**USERS, **named(Choice)}, None),
    "auction": ("cloud", {}, None),
    "job_shop": ("job_shop", {"environment.dynamics.options.shapes": [[4, 3]]}, None),
    "queue": (None, {**GROUPED, **CENTRAL, "model.type": "market"}, None),
    "queue_subclass": (None, {**GROUPED, **CENTRAL, "model.type": "market"}, Bidding),
    "slack": ("gpu_carbon", {**CARBON, "model.bidding": "slack"}, None),
    "slack_subclass": ("gpu_carbon", {**CARBON, "model.bidding": "slack"}, Slack),
    "forecast": ("gpu_carbon", CARBON, None),
    "forecast_subclass": ("gpu_carbon", CARBON, Forecast),
}
SHARED_ONLY = {"communication", "qmix", "job_shop"}
ONE_GROUP = {"choice", "choice_subclass", "auction"}


def random_policy(name, policies="shared"):
    """Return a configuration, and a policy for it whose networks all differ."""
    source, overrides, torso = NETWORKS[name]
    config = build_config(source, {**overrides, "training.policies": policies})
    team = PolicyMapping.of(VectorEnvironment(config.environment), policies)
    generator = torch.Generator().manual_seed(0)
    actors = [make_actor(config, team, generator) for _ in team.policies]
    for actor in actors:
        actor.torso.__class__ = torso or type(actor.torso)
        for weight in actor.parameters():
            weight.data += 0.3 * torch.randn(weight.shape, generator=generator)
    return config, JointPolicy(actors, team, config)


@pytest.mark.slow
@pytest.mark.parametrize("policies", ["shared", "by_group", "per_agent"])
@pytest.mark.parametrize("name", NETWORKS)
def test_hosts_request_what_evaluation_requests_or_the_configuration_is_refused(name, policies):
    if (name in SHARED_ONLY and policies != "shared") or (name in ONE_GROUP and policies == "by_group"):
        with pytest.raises(
            ConfigurationError, match=r"training\.policies: (must be 'shared'|'by_group' needs)"
        ):
            random_policy(name, policies)
        return
    config, policy = random_policy(name, policies)
    plant = SimulatedPlant(config.environment, 3)
    config = config.with_value("environment", plant.env.config).with_value("coordination.protocol", "none")
    distinct = set()
    with MessageBus(backend="local") as bus:
        hosts = make_hosts(config, policy, bus, plant.env.num_agents // 2)
        for _ in range(8):
            state = plant.observe()
            expected = policy.requests(plant.env)[0]
            requests, _ = decide(hosts, plant)
            np.testing.assert_allclose(requests[state.present], expected[state.present], rtol=1e-4, atol=1e-4)
            plant.apply(plant.allocate(expected if expected.ndim == 2 else expected[:, 0]))
            distinct.add(requests.tobytes())
    assert len(distinct) > 1


@pytest.mark.parametrize(
    ("name", "policies", "audience"),
    [
        ("attention", "shared", "nobody"),
        ("communication_subclass", "shared", "neighbours"),
        ("communication_subclass", "per_agent", "nobody"),
        ("own_messages", "shared", "neighbours"),
        ("own_messages_continuous", "shared", "neighbours"),
        ("forecast_subclass", "per_agent", "everyone"),
    ],
)
def test_the_audience_follows_from_the_network_and_the_policy_mapping(name, policies, audience):
    assert random_policy(name, policies)[1].decider().audience == audience


def test_subclasses_of_bidding_networks_learn_online_like_their_bases():
    names = ("queue_subclass", "slack_subclass", "forecast_subclass")
    assert [learns_online(random_policy(name)[1]) for name in names] == [False, True, True]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "change"),
    [
        ("choice_subclass", {"environment.action_size": 4}),
        ("gnn_subclass", {"environment.topology": "fully_connected", "environment.num_agents": 6}),
    ],
)
def test_subclasses_of_networks_that_read_rows_transfer_to_other_numbers_of_rows(name, change, tmp_path):
    source, overrides, _ = NETWORKS[name]
    config = build_config(
        source, {**overrides, "training.output_dir": str(tmp_path), "training.num_episodes": 1}
    )
    with Experiment.start(config) as experiment:
        experiment.train()
        checkpoint = experiment.best_checkpoint()
    problem = build_config(source, {**overrides, **change}).environment
    env = VectorEnvironment(problem)
    env.reset(0)
    assert env.observations.shape[2:] != load_policy(checkpoint).team.observation_shape
    assert np.isfinite(load_policy_for(checkpoint, problem).requests(env)).all()


def test_ppo_refuses_a_network_whose_loss_would_miss_the_messages_to_everyone(monkeypatch):
    monkeypatch.setattr(ChorusDecider, "audience", "everyone")
    with pytest.raises(ConfigurationError, match="messages to everyone need a Learner"):
        random_policy("own_messages")


@pytest.mark.parametrize("network", [Reversed, Negated])
def test_a_decider_that_disagrees_with_forward_is_refused_but_its_network_is_evaluated(network, monkeypatch):
    monkeypatch.setitem(NETWORKS, "faulty", (None, {**GRAPH, **named(network)}, None))
    config, policy = random_policy("faulty")
    with pytest.raises(ModelError, match="decider and its forward give different outputs"):
        policy.decider()
    assert np.isfinite(task_for(config).score(policy, 1, 0)[1])


def test_an_unknown_audience_is_refused(monkeypatch):
    monkeypatch.setattr(ChorusDecider, "audience", "neighbors")
    with pytest.raises(ModelError, match="must be one of neighbours, everyone, got 'neighbors'"):
        random_policy("own_messages")[1].decider()


@pytest.mark.parametrize("message", [None, np.zeros((4, 3)), np.zeros((1, 2, 3))])
def test_a_message_of_the_wrong_shape_is_refused(monkeypatch, message):
    monkeypatch.setattr(ChorusDecider, "prepare", lambda *_: Prepared(None, message))
    _, policy = random_policy("own_messages")
    with pytest.raises(ModelError, match=r"must have the shape \(environments, agents, size\)"):
        policy.decider()


def test_a_users_network_exchanges_messages_between_ray_actors(ray_cluster, tmp_path):
    training = {"num_episodes": 16, "evaluation_episodes": 1, "output_dir": str(tmp_path)}
    settings = {**GRAPH, **named(Chorus), "environment.max_episode_length": 12, "training": training}
    config = build_config(None, {**settings, "coordination.message_timeout": 60.0})
    with Experiment.start(config) as experiment:
        experiment.train()
        checkpoint = experiment.best_checkpoint()
    log = tmp_path / "log"
    request = Request(checkpoint, options=Options(agents_per_actor=2), action_mode="most_likely", log_dir=log)
    deployed = deploy(config, request)

    policy = load_policy(checkpoint, trust=True)
    policy.action_mode = "most_likely"
    env = VectorEnvironment(config.environment)
    env.reset(config.training.evaluation_seed)
    grants = [env.step(policy.actions(env.observations)).info["grants"][0].copy() for _ in range(12)]
    np.testing.assert_allclose(
        pd.read_csv(log / "decisions.csv")["granted"], np.ravel(grants), rtol=1e-3, atol=1e-3
    )
    assert deployed.summary.learned_messages == 4  # the links between the two actors
