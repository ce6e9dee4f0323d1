"""Fault tolerance of training, benchmarks and deployments on three real nodes without a shared folder.

These check behaviour and the documented deadlines. ``experiments/benchmarks/cluster.py`` measures speed.
Tests with their own ``machines`` come first, so that the shared ``cluster`` does not idle beside them.
"""

import json
import re
import shutil
import time

import pytest

from camac_dra.config.config_loader import build_config
from camac_dra.environment.third_party import ThirdPartyFactory
from camac_dra.models import load_policy
from camac_dra.models.checkpoints import find_checkpoint, read_checkpoint
from camac_dra.training.evaluation.episodes import evaluate
from camac_dra.training.evaluation.third_party.comparison import run_policy
from tests.cluster.depot import write_depot
from tests.cluster.jobs import (
    ON_CLUSTER,
    RUN,
    Deploy,
    Job,
    LearnersOnNodes,
    Training,
    copy_trained_run,
    train_to_deploy,
)
from tests.cluster.nodes import FORKED_PYTHON, HEAD, PROJECT, eventually
from tests.test_readme import ROOT

pytestmark = [pytest.mark.cluster, pytest.mark.heavy, pytest.mark.timeout(600)]

TINY = "--config test --training.evaluation_time_limit 0"
LITTLE_LEARNING = {"model": {"hidden_sizes": [8]}, "training": {"num_epochs": 1}}
SCRAPE = """python -c '
import sys, urllib3
print(urllib3.request("GET", "http://10.77.0.1:8080", headers={"Authorization": sys.argv[1]}).data)
' """
COUNT_GPUS = f"""
import ray
from camac_dra.cluster.ray_session import ray_session
with ray_session(0, "{HEAD}"):
    print("GPUs:", ray.cluster_resources()["GPU"])
"""
GREETING_CAR = """
from camac_dra.coordination import Agent
class Car(Agent):
    def act(self, observation):
        for neighbour in self.neighbors:
            self.send_message(neighbour, {})
        return super().act(observation)
"""
# Creates a marker file on every node that imports it. The pause frees the cores during timeouts.
REWARD_MODULE = """
import pathlib, time
(pathlib.Path.home() / "imported").touch()

def reward(agent_id, allocation, resources):
    if agent_id == "agent_0":
        time.sleep(0.0015)
    return float(allocation.sum())
"""
# Allows training on a GPU that Ray counts but torch cannot see.
NO_CUDA = """
import time
from camac_dra.training.algorithms.learner import Learner
Learner.on_gpu = False

def reward(agent_id, allocation, resources):
    time.sleep(0.0005)
    return 1.0
"""


def write_custom_problem(cluster):
    """Write a demand table and a reward module on node 1, and return a config file that uses both."""
    folder = cluster.home() / PROJECT
    rows = [f"{step},agent_{agent},cpu,{1 + (step + agent) % 5}" for step in range(300) for agent in range(3)]
    (folder / "demand.csv").write_text("\n".join(["timestamp,agent_id,resource_type,amount", *rows]))
    (folder / "mine.py").write_text(REWARD_MODULE)
    problem = {
        "num_agents": 3,
        "num_resources": 1,
        "resource_limits": {"cpu": 6},
        "max_episode_length": 50,
        "reward_fn": "mine.reward",
        "dynamics": {"kind": "replay", "replay": {"demand": "demand.csv"}},
    }
    (folder / "mine.json").write_text(json.dumps({"environment": problem, **LITTLE_LEARNING}))
    return "mine.json"


def test_package_version_mismatches_are_reported_before_training(machines):
    other = machines.home(2) / "other" / "numpy-1.0.dist-info"
    other.mkdir(parents=True)
    (other / "METADATA").write_text("Name: numpy\nVersion: 1.0\n")
    machines.start_ray({1: ""})
    machines.start_ray({2: ""}, PYTHONPATH="/root/other")
    code, output = machines.run(1, f"{RUN} {TINY} {ON_CLUSTER} --num_gpus 1")
    assert "On n2 (10.77.0.2): numpy 1.0 (the driver has " in output
    assert code == 2, output
    assert "1 GPU needed, but the cluster has 0 of 0 free. Use --num_gpus 0" in output


def test_redis_lets_agents_and_bus_survive_a_head_node_restart(machines, needs):
    shutil.copy(needs("redis-server"), machines.home(2))
    with Job(machines, "~/redis-server --bind 10.77.0.2 --port 7000 --requirepass secret", 2) as redis:
        redis.expect("Ready to accept")
        stored = {"RAY_REDIS_ADDRESS": "10.77.0.2:7000", "RAY_external_storage_namespace": "test"}
        machines.start_ray({1: "--redis-password secret"}, **stored)
        machines.start_ray({2: "--num-cpus=1", 3: "--num-cpus=1"})
        machines.install(2)
        train_to_deploy(machines, 2)
        with Deploy(machines, "--steps 100000 --interval 0.5 --coordination.message_timeout 2", 2) as deploy:
            deploy.undisturbed()
            machines.do("kill", 1)
            deploy.undisturbed(15)
            machines.run(3, "pkill -9 -f '^ray::AgentActor'")
            deploy.expect("is lost")
            so_far = len(deploy.decisions())
            eventually(lambda: len(deploy.decisions()) > so_far + 3)
            machines.restart(1)  # the new head replaces it
            deploy.expect("is back")
            deploy.undisturbed()
            deploy.signal("TERM")
            summary = deploy.summary()
    assert (summary["deaths"], summary["over_capacity"]) == (1, 0)


def test_a_run_in_s3_is_resumed_on_another_machine(machines, needs):
    shutil.copy(needs("weed"), machines.home(3))
    user = {"name": "me", "credentials": [{"accessKey": "key", "secretKey": "secret"}], "actions": ["Admin"]}
    (machines.home(3) / "s3.json").write_text(json.dumps({"identities": [user]}))
    keys = {
        "AWS_ACCESS_KEY_ID": "key",
        "AWS_SECRET_ACCESS_KEY": "secret",
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    server = "endpoint_override=10.77.0.3:8333&scheme=http&region=us-east-1"
    url = f"s3://bucket/runs?{server}"
    options = (
        "--training.num_episodes 600 --training.checkpoint_interval 5 --training.evaluation_interval 500"
    )
    train = f"{RUN} {TINY} {options} --storage '{url}'"
    opened = f"fs.FileSystem.from_uri('{url}&allow_bucket_creation=true')[0]"
    make = f"from pyarrow import fs; {opened}.create_dir('bucket')"
    listing = f"from camac_dra.training.persistence.stores import Store; print(*Store('{url}').names())"
    weed = "~/weed server -dir=/tmp -ip=10.77.0.3 -s3 -s3.config=s3.json -master.volumeSizeLimitMB=64"
    with Job(machines, weed, 3) as s3:
        eventually(lambda: s3.check() and machines.run(1, f'python -c "{make}"', **keys)[0] == 0)
        code, output = machines.run(1, train, **keys | {"AWS_SECRET_ACCESS_KEY": "wrong"})
        assert (code, "cannot be opened" in output) == (2, True), output
        machines.install(2)
        with Job(machines, train, **keys):
            eventually(lambda: "manifest.json" in machines.run(1, "ls -R runs")[1])  # cheaper to poll
            eventually(lambda: "manifest.json" in machines.run(2, f'python -c "{listing}"', **keys)[1])
            machines.do("kill", 1)
        code, output = machines.run(2, train, **keys)
        assert code == 0, output
        assert "Resuming from" in output
        stored = output.splitlines()[-2].removeprefix("Stored:").strip()
        shutil.rmtree(machines.home(2) / PROJECT / "runs")
        code, output = machines.run(2, f"{RUN} evaluate --checkpoint '{stored}' --heuristics none", **keys)
        assert code == 0, output
        s3.signal("KILL")


def test_learners_that_sample_go_on_without_a_node_that_is_cut_off_and_take_it_back(machines):
    machines.start_ray(dict.fromkeys((1, 2, 3), "--num-cpus=1"))
    with Training(machines, f"--training.trainer rllib --training.num_learners 3 {ON_CLUSTER}") as training:
        training.sampled_by(3, 300.0)
        machines.do("cut", 3)
        training.sampled_by(2, 300.0)
        machines.do("heal", 3)
        machines.do("kill", 3)  # Ray may have given the node up by now
        machines.restart(3)
        training.sampled_by(3, 300.0)
        training.signal("TERM")
        assert training.wait(60.0) == 143
    output = training.output()
    assert "Lost a learner on n3 (10.77.0.3)" in output
    assert "learning continues with 2 of 3 learners" in output
    assert "Traceback" not in output


def test_rllib_goes_on_without_the_node_of_a_learner_and_stops_while_stuck(machines):
    machines.start_ray(dict.fromkeys((1, 2, 3), "--num-cpus=1"))
    with LearnersOnNodes(machines) as training:
        training.sampled_by(1, 300.0)
        lost = training.node_of_a_learner()
        machines.do("kill", lost)
        training.continues()
        machines.do("cut", 5 - lost)  # it has the worker or the remaining learner
        training.signal("TERM")
        iterations = len(training.iterations())
        assert training.wait(60.0) == 143
    output = training.output()
    assert f"Lost a learner on n{lost} (10.77.0.{lost})" in output
    assert "learning continues with 1 of 2 learners" in output
    assert "Traceback" not in output
    assert read_checkpoint(find_checkpoint(training.folder, prefer_best=False)).iteration >= iterations


def test_training_survives_a_network_partition_and_the_loss_of_a_node(cluster):
    assert "No module named 'camac_dra'" in cluster.run(2, "python -c 'import camac_dra'")[1]
    with Training(
        cluster, f"--config {write_custom_problem(cluster)} --num_workers 4 {ON_CLUSTER}"
    ) as training:
        begun = training.sampled_by(4)
        assert all((cluster.home(node) / "imported").exists() for node in (1, 2, 3))
        cluster.do("cut", 2)
        training.sampled_by(3)
        cluster.do("heal", 2)
        training.sampled_by(4)
        cluster.do("kill", 3)
        training.sampled_by(2)
        with cluster.new_interpreters(3):  # the deadline includes their start
            cluster.restart(3)
            back = time.time()
            assert training.sampled_by(4) - back <= 60.0
        assert training.longest_pause(begun) <= 15.0
        training.signal("TERM")
        assert training.wait() == 143
    assert training.output().endswith(f"Results:     n1:/root/{PROJECT}/runs/{training.name}\n")
    assert "Traceback" not in training.output()
    assert "weights differ" not in training.output()
    # Until Ray notices the death of the former node 3, it offers that GPU to later tests.
    eventually(lambda: "GPUs: 1.0" in cluster.run(1, f"python -c '{COUNT_GPUS}'")[1])


@pytest.mark.parametrize(
    ("options", "token", "message"),
    [
        ("--num_workers 1", "0" * 64, "that RAY_AUTH_TOKEN or ~/.ray/auth_token holds the cluster's token"),
        ("--num_workers 30 --min_workers 30", None, "30 cores needed, "),
        ("--num_gpus 1", None, "on n3: training.num_gpus: is 1, but torch finds no GPU"),
    ],
    ids=["wrong token", "too few cores", "no real GPU"],
)
def test_unsatisfiable_job_is_rejected_without_creating_files(cluster, options, token, message):
    command = f"{RUN} {TINY} {ON_CLUSTER} --training.output_dir refused {options}"
    code, output = cluster.run(1, command, **({"RAY_AUTH_TOKEN": token} if token else {}))
    assert code == 2, output
    assert message in output.splitlines()[-1]
    assert not (cluster.home() / PROJECT / "refused").exists()


def test_file_outside_the_upload_that_differs_on_one_node_ends_the_run(cluster):
    for node, fee in enumerate("113", 1):
        (cluster.home(node) / "fee.txt").write_text(fee)
    write_depot(cluster.home() / "depot", agents=2, bonus=0, fee=1)
    options = "--config depot.yaml --environment.factory_options.config.fee /root/fee.txt --num_workers 1"
    code, output = cluster.run(1, f"cd ~/depot; PYTHONPATH=~/{PROJECT} {RUN} {options} {ON_CLUSTER}")
    assert code == 2, output
    assert "error: On n3 (10.77.0.3): /root/fee.txt differs from the driver's file" in output
    assert not list((cluster.home() / "depot").glob("runs/*"))


@pytest.mark.parametrize("trainer", ["own", "rllib"])
def test_node_that_plays_another_problem_ends_the_run(cluster, trainer):
    for node, bonus in enumerate("002", 1):
        (cluster.home(node) / "bonus.txt").write_text(bonus)
    write_depot(cluster.home() / "depot", agents=2, bonus="int(open('/root/bonus.txt').read())", fee=1)
    (cluster.home() / "depot" / "licence.key").write_text("invented")
    options = f"--config depot.yaml --training.trainer {trainer} --num_workers 4"
    code, output = cluster.run(1, f"cd ~/depot; PYTHONPATH=~/{PROJECT} {RUN} {options} {ON_CLUSTER}")
    assert code == 2, output
    error = output.partition("error: the worker on n3 (10.77.0.3)")[2]
    assert "rewards in step 1 is 3 there, but 1 in the main process" in error, output
    assert "licence.key" in error
    assert not list((cluster.home() / "depot").glob("runs/*"))


def test_learner_runs_on_the_gpu_node_and_reserves_the_gpu(cluster):
    (cluster.home() / PROJECT / "no_cuda.py").write_text(NO_CUDA)
    options = f"--environment.reward_fn no_cuda.reward --num_gpus 1 {ON_CLUSTER}"
    with Training(cluster, f"--environment.num_agents 2 --num_workers 1 {options}") as training:
        training.sampled_by(1)
        assert "Training on a GPU on n3" in training.output()
        code, output = cluster.run(1, f"{RUN} {TINY} {options} --wait 4")
        assert code == 2, output
        assert (
            "1 GPU needed, but the cluster has 0 of 1 free. Waiting up to 4 s; to avoid the wait, press "
            "Ctrl-C and use --num_gpus 0"
        ) in output
        training.signal("TERM")
        assert training.wait() == 143
    assert json.loads((training.folder / "metrics.json").read_text())["training"]["episode_rewards"]


def test_benchmark_runs_without_a_shared_folder(cluster):
    short_run = (
        "--training.num_episodes 8 --training.evaluation_episodes 2 --training.evaluation_time_limit 5"
    )
    for node in (2, 3):
        (cluster.home(node) / "imported").unlink(missing_ok=True)
    command = (
        f"{RUN} benchmark --scenarios {write_custom_problem(cluster)} --seeds 2 {short_run} {ON_CLUSTER}"
    )
    code, output = cluster.run(1, command)
    assert code == 0, output
    assert any((cluster.home(node) / "imported").exists() for node in (2, 3))
    runs = cluster.home() / PROJECT / "runs" / "benchmark" / "runs"
    assert len(list(runs.glob("*/result.json"))) == 3
    assert len(list(runs.glob("*_seed1/checkpoints/*/manifest.json"))) >= 1
    assert not any((cluster.home(node) / PROJECT).exists() for node in (2, 3))


def test_deployed_agents_restart_elsewhere_when_their_node_is_lost(cluster):
    train_to_deploy(cluster)
    (cluster.home() / PROJECT / "mine_plant.py").write_text(
        "from camac_dra.coordination.plant import SimulatedPlant as make"
    )
    options = "--steps 100000 --interval 0.5 --plant mine_plant.make"
    with Deploy(cluster, options) as deploy:
        deploy.undisturbed()
        assert all(cluster.run(node, "pgrep -f '^ray::AgentActor'")[0] == 0 for node in (1, 2, 3))
        with Deploy(cluster, options) as second:
            assert second.wait() == 2
        assert (
            "another deployment on this Ray cluster is already writing to the same plant" in second.output()
        )
        cluster.do("cut", 2)
        deploy.expect("on n2 is lost")
        deploy.undisturbed()
        cluster.do("heal", 2)  # the old process returns, and must not act for its agents again
        deploy.undisturbed(20)
        with_token = SCRAPE + '"Bearer $(cat ~/.ray/auth_token)"'
        eventually(lambda: "ray_camac_dra_granted{" in cluster.run(1, with_token)[1])
        assert "Forbidden" in cluster.run(1, SCRAPE + "none")[1]
        deploy.signal("TERM")
        summary = deploy.summary()
    assert summary["over_capacity"] == 0
    assert summary["deaths"] == summary["restarts"] >= 1
    assert {"dead", "agents"} in deploy.decisions()


def test_orders_on_three_nodes_exchange_their_notes(cluster):
    short_run = {"training.num_episodes": 8, "training.total_envs": 8, "training.evaluation_episodes": 1}
    config = build_config("talking_shop", short_run)
    copy_trained_run(cluster, 1, "talking", config)
    with Deploy(cluster, "--agents_per_actor 4 --steps 100000", run="talking") as deploy:
        deploy.undisturbed()
        assert all(cluster.run(node, "pgrep -f '^ray::AgentActor'")[0] == 0 for node in (1, 2, 3))
        eventually(lambda: len(deploy.decisions()) > 225)  # the first shop has that many operations
        deploy.signal("TERM")
        summary = deploy.summary()
    assert (summary["learned_messages"], summary["missed_messages"], summary["fallbacks"]) == (12, 0, {})
    agents = load_policy(cluster.home() / PROJECT / "runs" / "talking")
    assert summary["episodes"][0]["makespan"] == evaluate(agents, config.held_out(), 1, 0).means()["makespan"]


def test_cars_on_three_nodes_hear_their_moving_neighbours(cluster):
    shutil.copytree(ROOT / "examples", cluster.home() / PROJECT / "examples", dirs_exist_ok=True)
    short_run = {"training.num_episodes": 8, "training.total_envs": 4, "training.evaluation_episodes": 1}
    config = build_config(ROOT / "examples" / "junction.yaml", short_run | {"environment.message_loss": 0.1})
    copy_trained_run(cluster, 1, "junction", config)
    options = "--trust --agents_per_actor 4 --action_mode most_likely"
    with Deploy(cluster, f"{options} --steps 100000", run="junction") as deploy:
        deploy.undisturbed()
        assert all(cluster.run(node, "pgrep -f '^ray::AgentActor'")[0] == 0 for node in (1, 2, 3))
        eventually(lambda: (deploy.folder / "decisions.csv").read_text().count("\n") > 1000)
        deploy.signal("TERM")
        summary = deploy.summary()
    assert summary["fallbacks"] == {}
    assert summary["learned_messages"] > 4 * summary["missed_messages"] > 0
    cars = load_policy(cluster.home() / PROJECT / "runs" / "junction")
    cars.action_mode = "most_likely"
    expected = run_policy(cars, ThirdPartyFactory.of(config.environment), 1, config.training.evaluation_seed)
    assert summary["episodes"][0]["reward"] == pytest.approx(expected.reward[0])
    (cluster.home() / PROJECT / "my_cars.py").write_text(GREETING_CAR)
    with Deploy(cluster, f"{options} --steps 45 --agent my_cars.Car", run="junction") as deploy:
        with_agent = deploy.summary()
    assert with_agent["fallbacks"] == {}
    assert with_agent["episodes"][0]["reward"] == pytest.approx(expected.reward[0])
    assert with_agent["agent_messages"]["delivered"] > with_agent["agent_messages"]["dead"] == 0


def test_the_team_example_trains_with_a_resolver_and_deploys_its_agent(cluster):
    examples = cluster.home() / PROJECT / "examples"
    shutil.copytree(ROOT / "examples", examples, dirs_exist_ok=True)
    script = examples / "junction_team.py"
    short = '8, "training.total_envs": 4, "training.evaluation_episodes": 1, "training.num_workers": 1'
    script.write_text(script.read_text().replace("1280", short).replace("steps=200", "steps=40"))
    with Job(cluster, f"{FORKED_PYTHON} -m examples.junction_team {HEAD}") as job:
        assert job.wait() == 0, job.output()
    assert "4 environments in one worker" in job.output()
    assert re.search(r"Conflicts: +[\d.]+ % of the claims gave way\b.*\nFallbacks: +none", job.output())
    assert re.search(r"Exchanged: +[1-9]", job.output())


def test_users_agents_travel_to_three_nodes_and_message_each_other(cluster):
    folder = cluster.home() / PROJECT
    shutil.copy(ROOT / "examples" / "actors.py", folder / "my_agents.py")
    with Job(cluster, f"python my_agents.py {ON_CLUSTER}") as script:
        assert script.wait() == 0, script.output()
    assert re.search(r"Messages: +[1-9][\d,]* sent, [\d,]+ delivered, 0 dead", script.output())
    assert script.output().count("Fallbacks:   none") == 2
    short_run = {"environment.num_agents": 12, "training.num_episodes": 8, "training.evaluation_episodes": 1}
    copy_trained_run(cluster, 1, "for_agents", build_config(None, short_run))
    options = "--agent my_agents.Neighbour --agents_per_actor 3 --steps 100000"
    with Deploy(cluster, options, run="for_agents") as deploy:
        deploy.undisturbed(50)
        assert all(cluster.run(node, "pgrep -f '^ray::AgentActor'")[0] == 0 for node in (1, 2, 3))
        deploy.signal("TERM")
        messages = deploy.summary()["agent_messages"]
    assert messages["delivered"] > messages["dead"] == 0


def test_learning_agents_keep_their_state_when_a_node_is_lost(cluster):
    copy_trained_run(cluster, 1, "carbon", build_config("gpu_carbon", {"training.num_episodes": 1}))
    with Deploy(cluster, "--learn --steps 100000 --protocol centralized", run="carbon") as deploy:
        deploy.undisturbed()  # the start has its own deadline
        deploy.undisturbed(100)
        assert cluster.run(2, "pgrep -f '^ray::AgentActor'")[0] == 0
        cluster.do("cut", 2)
        deploy.expect("on n2 is lost")
        deploy.undisturbed()
        cluster.do("heal", 2)
        deploy.signal("TERM")
        summary = deploy.summary()
    assert summary["over_capacity"] == 0
    assert summary["deaths"] == summary["restarts"] >= 1
    state = read_checkpoint(find_checkpoint(deploy.folder / "learned", prefer_best=False)).state["online"]
    assert state["steps"].max() - state["steps"].min() < 100, "replacements resume from the last update"
    assert state["accepted"].any()
