"""The settings of the ``environment`` section that select a third-party environment."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from pydantic import SerializerFunctionWrapHandler, model_serializer

from camac_dra.utils.schema.base import CodePath, Section, setting
from camac_dra.utils.schema.conditions import If

FOREIGN_SETTINGS = ("factory", "factory_options", "baselines")
ALL_FOREIGN = (*FOREIGN_SETTINGS, "max_episode_length")  # the settings that apply with a factory


class ForeignProblem(Section):
    """The settings for a third-party environment.

    If ``factory`` is set, only these settings and ``max_episode_length`` apply. The other environment
    settings are then ignored and are not saved.
    """

    factory: CodePath | None = setting(
        None,
        "Give the dotted path of a function that creates a PettingZoo ParallelEnv, such as "
        "mpe2.simple_spread_v3.parallel_env. It is imported, so name only code that you trust. The only "
        "other settings in this section that then apply are factory_options, baselines and "
        "max_episode_length. If null, the built-in allocation problem is used.",
    )
    factory_options: dict[str, Any] = setting(
        dict, "These keyword arguments are passed to the factory.", If.FACTORY
    )
    baselines: list[CodePath] = setting(
        list,
        "List the dotted paths of baseline policies, which are imported and compared with the trained "
        "policy. Each is a function that takes the environment and the observations by agent, and returns "
        "the actions by agent.",
        If.FACTORY,
    )

    @model_serializer(mode="wrap")
    def _serialize_applicable(self, handler: SerializerFunctionWrapHandler) -> dict[str, Any]:
        data: dict[str, Any] = handler(self)
        return data if self.factory is None else {name: data[name] for name in ALL_FOREIGN if name in data}

    def foreign_contradictions(self) -> Iterator[tuple[str, str]]:
        """Yield (path, message) for each problem with the settings of a third-party environment.

        Each baseline policy must have a unique name. If ``factory`` is set, ``max_episode_length`` must be
        set too.
        """
        names = ["trained", "random", *(path.rpartition(".")[2] for path in self.baselines)]
        for i, name in enumerate(names[2:]):
            if name in names[: i + 2]:
                yield (
                    f"baselines.{i}",
                    f"must have a unique function name, but {name!r} is already the name of another policy",
                )
        if self.factory is not None and "max_episode_length" not in self.model_fields_set:
            yield (
                "max_episode_length",
                "is required with environment.factory. Episodes are truncated at this length, and training "
                "runs for num_episodes times this many steps",
            )
