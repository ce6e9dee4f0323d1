"""Reads the edges of a GraphML file, and matches its nodes to the agents."""

from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from xml.etree.ElementTree import ParseError

import networkx as nx

from camac_dra.utils.errors import TopologyError, check_amount, did_you_mean
from camac_dra.utils.names import Names
from camac_dra.utils.upload.local_files import local_copy

type Matching = dict[str, str | None]  # the agent of each node, if it has one


def read_graphml(
    file: str | None, agents: list[str], by_index: bool = True
) -> tuple[list[tuple[str, str, float]], bool]:
    """Return the edges (source, target, weight) of a GraphML file, and whether they are directed.

    A node is the agent that its id names, or else its ``label`` or ``name``. Failing that, with ``by_index``,
    a node such as ``3`` or ``n3`` is the agent with that index. Of parallel edges, the shortest counts. An
    edge from a node to itself is left out.

    Raises:
        TopologyError: the file is unreadable or not GraphML, its nodes do not match ``agents``, two matches
            disagree, or a weight is invalid.
    """
    if file is None:
        raise TopologyError("topology 'graphml' requires topology_options.file to be set")
    try:
        graph = nx.read_graphml(Path(local_copy(file)))
    except (OSError, ParseError, nx.NetworkXError, KeyError, ValueError) as error:
        raise TopologyError(f"topology_options.file {file!r} cannot be read as GraphML: {error}") from error
    try:
        agent_of = _match_nodes(dict(graph.nodes(data=True)), agents, by_index)
    except TopologyError as error:
        raise TopologyError(f"topology_options.file {file!r} {error}") from None
    default_weight = graph.graph.get("edge_default", {}).get("weight", 1.0)
    shortest: dict[tuple[str, str], float] = {}
    for source, target, value in graph.edges(data="weight", default=default_weight):
        a, b = str(agent_of[source]), str(agent_of[target])
        weight = check_amount(f"the weight of the edge between {a!r} and {b!r}", value, TopologyError)
        if a != b:
            shortest[a, b] = min(weight, shortest.get((a, b), weight))
    return [(a, b, weight) for (a, b), weight in shortest.items()], graph.is_directed()


def _match_nodes(nodes: Mapping[str, Mapping[str, Any]], agents: list[str], by_index: bool) -> Matching:
    """Return a different agent for each node. The errors are sentences without the file as their subject."""
    names = Names(agents)
    labels = {node: _label_of(node, attributes, names) for node, attributes in nodes.items()}
    by_id = {node: names.find(node) for node in nodes}
    by_label = {node: names.find(label) for node, label in labels.items()}
    if _is_complete(by_id, agents) and _is_complete(by_label, agents) and by_id != by_label:
        node = next(node for node in nodes if by_id[node] != by_label[node])
        raise TopologyError(
            f"names two agents for one node: its id is {node!r}, and its label is {labels[node]!r}. Remove "
            "the labels, or make them agree with the ids"
        )
    # Some ids may name agents by chance, as those from 0 do if the agents are numbered from 1.
    for matching in (by_id, by_label):
        if _is_complete(matching, agents):
            return matching

    _check_spelling(labels, agents)
    uses = Counter(by_label.values())  # a label that several nodes share identifies none of them
    by_name = {node: by_id[node] or (agent if uses[agent] == 1 else None) for node, agent in by_label.items()}
    numbered = {str(index): agent for index, agent in enumerate(agents)} if by_index else {}
    for numbers in (labels, {node: node for node in nodes}):  # an editor sets ids, and its user sets labels
        matching = {node: by_name[node] or numbered.get(numbers[node].removeprefix("n")) for node in nodes}
        if _is_complete(matching, agents):
            return matching
    raise TopologyError(_describe_mismatch(matching, labels, agents, by_index))


def _check_spelling(labels: Mapping[str, str], agents: list[str]) -> None:
    """Raise `TopologyError` if a label is an agent's name in another case, which no number may overrule."""
    by_spelling = {agent.casefold(): agent for agent in agents}
    for label in labels.values():
        if label not in agents and (agent := by_spelling.get(label.strip().casefold())) is not None:
            raise TopologyError(f"has the unknown node {label!r}. Did you mean {agent!r}?")


def _label_of(node: str, attributes: Mapping[str, Any], names: Names) -> str:
    """Return a node's ``label`` or ``name``, preferably one that names an agent, or else its id."""
    texts = [str(attributes[key]) for key in ("label", "name") if key in attributes] or [node]
    return next((text for text in texts if names.find(text) is not None), texts[0])


def _is_complete(matching: Matching, agents: list[str]) -> bool:
    return len(matching) == len(agents) and set(matching.values()) == set(agents)


def _describe_mismatch(
    matching: Matching, labels: Mapping[str, str], agents: list[str], by_index: bool
) -> str:
    """Return why a ``matching`` is incomplete, with the remedy."""

    def shown(node: str) -> str:
        return repr(node) if labels[node] == node else f"{node!r} ({labels[node]})"

    hint = ""
    if unknown := [node for node, agent in matching.items() if agent is None]:
        problem = f"the unknown node {shown(unknown[0])}"
        hint = did_you_mean(labels[unknown[0]], agents)
    elif len(matching) != len(agents):
        problem = f"{len(matching)} nodes"
    else:
        ((agent, _),) = Counter(matching.values()).most_common(1)
        first, second, *_ = (node for node in matching if matching[node] == agent)
        problem = f"two nodes for {agent!r}: {shown(first)} and {shown(second)}"
    remedy = f"Name the nodes after the agents (such as {agents[0]!r})"
    if by_index:
        remedy += f", or number them from 0 to {len(agents) - 1}"
    return f"has {problem}. It needs one node for each of the {len(agents)} agents. {remedy}.{hint}"


def check_two_way(file: str | None, agents: list[str]) -> None:
    """Raise `TopologyError` if a GraphML file has a directed edge without its reverse."""
    edges, is_directed = read_graphml(file, agents)
    pairs = {(source, target) for source, target, _ in edges}
    for source, target, _ in edges if is_directed else ():
        if (target, source) not in pairs:
            raise TopologyError(
                f"environment.topology_options.file: {file!r} has a one-way link from {source!r} to "
                f"{target!r}, but the links of the built-in problems carry messages in both directions. Save "
                'the graph with edgedefault="undirected"'
            )
