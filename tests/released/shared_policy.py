"""The policy mapping that RLlib's stored checkpoint names. A pickled lambda would tie it to one Python."""


def shared_policy(*_, **__):
    return "shared"
