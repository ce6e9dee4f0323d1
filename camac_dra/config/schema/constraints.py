"""The ``environment.constraints`` section: capacity groups and per-agent limits."""

from collections.abc import Iterator

from pydantic import Field

from camac_dra.config.schema.base import Count, NonNegative, Positive, Section, Text, Whole, setting


class GroupConfig(Section):
    """A capacity group: a set of agents that share a capacity limit for each resource."""

    name: Text = Field(description="This name identifies the group in messages and plots.")
    agents: list[Whole | Text] = Field(description="List the members by index (from 0) or by agent id.")
    limits: dict[str, NonNegative] = Field(
        description="Set the group's capacity for each resource, in that resource's unit. Resources that "
        "are not listed are unlimited."
    )
    lent: bool = setting(
        False,
        "Treat the group's limits as the quotas that its members have today. The limits are then not "
        "enforced. The baselines 'fixed_quotas' and 'quotas_lent' still use them.",
    )

    def contradictions(self) -> Iterator[tuple[str, str]]:
        """Check that the group has at least one member, unless the group has ``lent: true``."""
        if not self.agents and not self.lent:
            yield "agents", "must have at least 1 entry, got []"


class ConstraintsConfig(Section):
    """Capacity groups, per-agent limits and access to resources."""

    num_groups: Count = setting(1, "Split the agents and the pool into this many equal groups.")
    groups: list[GroupConfig] | None = setting(
        None,
        "List the capacity groups explicitly. Groups may overlap. The shared pool, whose capacity is set by "
        "resource_limits, always exists as group 0 in addition to the listed groups.",
    )
    agent_limits: dict[str, Positive] = setting(
        dict, "Limit how much of each resource one agent can use per step, in that resource's unit."
    )
    access: dict[str, list[Whole | Text]] | None = setting(
        None,
        "List the agents (by index or id) that may use each resource. Resources that are not listed are "
        "open to all agents.",
    )
