"""The smart grid scenario: charging sessions with deadlines at stations."""
