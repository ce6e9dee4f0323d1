"""The layout of observations for agents that talk through boards, of which each resource has one.

An observation (L, F + 3) has a row for each of an agent's tasks, such as an order's operations. F features
are followed by the three columns below. Rows of zeros are padding.
"""

BOARD = -3  # the index of the task's resource
AT_STAKE = -2  # 1 in the one row that the agent is bidding for, if it is bidding
VALID = -1  # 1
NUM_MARKERS = 3
OWN_ROUTE = "own_route"  # the job shop's ``observation`` that has this layout
